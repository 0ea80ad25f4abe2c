//! Scans, watches and sessions, with broken connections.

use std::time::Duration;

use futures::TryStreamExt as _;
use futures::future::try_join_all;
use kvstore_client::{Change, ChangeKind, Consistency, ErrorKind, Result};

use crate::proxy::{Mode, Proxy};
use crate::{eventually, in_time, kind, next, setup};

fn value(change: &Change) -> Result<u32> {
    let ChangeKind::Put(entry) = &change.kind else { panic!("expected a put, got {change:?}") };
    entry.json()
}

#[tokio::test]
async fn scans_resume_without_gaps_or_duplicates() -> Result<()> {
    let ((client, prefix), proxy) = (setup(), Proxy::start().await);
    let keys: Vec<_> = (10..70).map(|number| format!("{prefix}{number}")).collect();
    // The data exceeds a page, so the connection breaks within the scan.
    try_join_all(keys.iter().map(|key| client.put_raw(key, vec![0; 400_000]).into_future()))
        .await?;
    for level in [Consistency::Linearizable, Consistency::Snapshot] {
        let mut scan = proxy.client.scan().prefix(&prefix).consistency(level).limit(55).stream();
        assert_eq!(next(&mut scan).await.key(), keys[0]);
        let connections = proxy.connections();
        proxy.set(Mode::Forward);
        let rest: Vec<_> = scan.map_ok(|entry| entry.key().to_owned()).try_collect().await?;
        assert_eq!(rest, keys[1..55]);
        assert!(proxy.connections() > connections);
    }
    Ok(())
}

#[tokio::test]
async fn slowly_consumed_scan_reads_and_renews_one_snapshot() -> Result<()> {
    let ((client, prefix), proxy) = (setup(), Proxy::start().await);
    let keys: Vec<_> = (0..1_002).map(|number| format!("{prefix}{number:04}")).collect();
    for keys in keys.chunks(1_000) {
        client.batch_put(keys.iter().map(|key| (key, 1))).await?;
    }
    let mut scan = proxy.client.scan().prefix(&prefix).stream();
    next(&mut scan).await;
    client.put(&keys[1_000], &2).await?;

    // The second entry is buffered, so only the renewal can open another connection.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(20)).await;
    tokio::time::resume();
    let connections = proxy.connections();
    proxy.set(Mode::Forward);
    next(&mut scan).await;
    assert!(proxy.connections() > connections);

    let rest: Vec<(String, u32)> = scan.json().try_collect().await?;
    assert_eq!(rest, keys[2..].iter().map(|key| (key.clone(), 1)).collect::<Vec<_>>());
    Ok(())
}

#[tokio::test]
async fn scan_timeout_includes_the_time_between_polls() -> Result<()> {
    let (client, key) = setup();
    client.put(&key, &1).await?;
    let mut scan = client.scan().prefix(&key).timeout(Duration::from_millis(200)).stream();
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(kind(scan.try_next().await), ErrorKind::DeadlineExceeded);
    Ok(())
}

#[tokio::test]
async fn folder_items_are_merged_in_key_order() -> Result<()> {
    let (client, prefix) = setup();
    client.batch_put(["a", "b/1", "b/2", "c"].map(|name| (format!("{prefix}{name}"), 1))).await?;
    let items = client.list_folder(&prefix, "/").reverse().limit(u64::MAX).stream();
    let names: Vec<_> = items.map_ok(|item| item.name().replace(&prefix, "")).try_collect().await?;
    assert_eq!(names, ["c", "b/", "a"]);
    Ok(())
}

#[tokio::test]
async fn established_watch_outlasts_the_retry_limit_and_resumes() -> Result<()> {
    let ((client, key), proxy) = (setup(), Proxy::start().await);
    let mut watch = proxy.client.watch().key(&key).await?;
    client.put(&key, &1).await?;
    let first = next(&mut watch).await;
    proxy.set(Mode::Reject);
    client.put(&key, &2).await?;
    assert_eq!(kind(in_time(proxy.client.watch().key(&key)).await), ErrorKind::Unavailable);

    tokio::time::pause();
    let outage = tokio::time::timeout(Duration::from_mins(10), watch.try_next()).await;
    assert!(outage.is_err(), "the watch ended: {outage:?}");
    tokio::time::resume();
    proxy.set(Mode::Forward);
    assert_eq!(value(&next(&mut watch).await)?, 2);

    let mut resumed = client.watch().key(&key).token(first.token().expect("a token")).await?;
    while value(&next(&mut resumed).await)? != 2 {}
    Ok(())
}

#[tokio::test]
async fn session_keeps_the_order_and_survives_a_failed_operation() -> Result<()> {
    let (client, key) = setup();
    let session = client.session().window(4).await?;
    assert_eq!(session.send(client.get(&key)).await?.await?, None);
    let mut puts = vec![session.send(client.put(&key, &0)).await?];
    for number in 1..50 {
        puts.push(session.send(client.put(&key, &number).keep_ttl()).await?);
    }
    let conflict = session.send(client.put(&key, &0).if_absent()).await?;
    let last = session.send(client.get(&key)).await?;
    session.close().await?;
    assert!(try_join_all(puts).await?.is_sorted());
    assert_eq!(kind(conflict.await), ErrorKind::VersionMismatch);
    assert_eq!(last.await?.expect("an entry").text(), Some("49"));
    Ok(())
}

#[tokio::test]
async fn broken_session_leaves_only_sent_writes_unknown() -> Result<()> {
    let ((client, key), proxy) = (setup(), Proxy::start().await);
    let session = proxy.client.session().window(2).await?;
    proxy.set(Mode::DropResponses);
    let put = session.send(client.put(&key, &1)).await?;
    let get = session.send(client.get(&key)).await?;
    let beyond_window = client.put(&key, &2).timeout(Duration::from_millis(50));
    assert_eq!(kind(session.send(beyond_window).await), ErrorKind::DeadlineExceeded);
    eventually(async || Ok(client.get(&key).json().await? == Some(1))).await;
    proxy.set(Mode::Forward);
    assert_eq!(kind(put.await), ErrorKind::OutcomeUnknown);
    assert_eq!(kind(get.await), ErrorKind::Unavailable);
    assert_eq!(kind(session.send(client.put(&key, &3)).await), ErrorKind::Unavailable);
    Ok(())
}

#[tokio::test]
async fn resume_starts_with_the_state_or_after_its_token() -> Result<()> {
    let (client, key) = setup();
    let first = client.put(&key, &1).await?;
    let mut changes = client.watch().key(&key).resume(None).progress().await?;
    assert!(matches!(next(&mut changes).await.kind, ChangeKind::Put(it) if it.version() == first));
    let saved = next(&mut changes).await.token().map(str::to_owned);

    let second = client.put(&key, &2).await?;
    client.put(&key, &3).await?;
    let mut changes = client.watch().key(&key).resume(saved.as_deref()).await?;
    assert!(matches!(next(&mut changes).await.kind, ChangeKind::Put(it) if it.version() == second));
    assert!(client.watch().key(&key).resume(None).state().await.is_err());
    Ok(())
}

#[tokio::test]
async fn range_scan_and_count_take_membership_tests() -> Result<()> {
    let (client, prefix) = setup();
    client.batch_put((1..=4).map(|number| (format!("{prefix}{number}"), number))).await?;
    let test = || kvstore_client::Field::at("").one_of([2, 3]);

    assert_eq!(client.count().prefix(&prefix).filter(test()).await?, 2);
    let mut scan = client.scan().prefix(&prefix).filter(test()).stream();
    assert_eq!(next(&mut scan).await.text(), Some("2"));
    let mut range = client.range().prefix(&prefix).filter(test()).reverse().page_size(1).stream();
    for expected in [Some("3"), Some("2"), None] {
        assert_eq!(range.try_next().await?.as_ref().and_then(|it| it.text()), expected);
    }
    Ok(())
}
