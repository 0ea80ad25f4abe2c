//! Leases, locks and elections.

use std::time::Duration;

use futures::future::try_join_all;
use kvstore_client::{Client, ErrorKind, Result};

use crate::proxy::{Mode, Proxy};
use crate::{eventually, in_time, kind, next, node, setup};

/// Longer than any test, so that only a revocation can end the lease.
const LONG_TTL: Duration = Duration::from_mins(10);

async fn count_leases(client: &Client, ttl: Duration) -> Result<usize> {
    let (mut leases, mut count) = (client.list_leases().stream(), 0);
    while let Some(lease) = leases.try_next().await? {
        count += usize::from(lease.granted_ttl == ttl);
    }
    Ok(count)
}

#[tokio::test]
async fn lease_outlives_its_ttl_although_its_endpoint_freezes() -> Result<()> {
    let ((direct, timer), proxy) = (setup(), Proxy::start().await);
    let endpoints = [proxy.endpoint.clone(), node::endpoint()];
    let client = Client::builder().endpoints(endpoints).routing(false).build()?;
    let lease = client.lease(Duration::from_secs(9)).await?;
    proxy.set(Mode::DropResponses);
    direct.put(&timer, &()).ttl(Duration::from_secs(10)).await?;
    eventually(async || Ok(direct.get(&timer).await?.is_none())).await;
    assert!(!lease.is_lost());
    assert!(direct.revoke_lease(lease.id()).await?);
    in_time(lease.lost()).await;
    Ok(())
}

#[tokio::test]
async fn lease_is_lost_when_renewals_fail_or_the_process_pauses() -> Result<()> {
    let proxy = Proxy::start().await;
    let paused = proxy.client.lease(Duration::from_secs(1)).await?;
    // This blocks the runtime's only thread, and therefore the renewals.
    std::thread::sleep(paused.ttl());
    assert!(paused.is_lost());

    let partitioned = proxy.client.lease(Duration::from_secs(1)).await?;
    proxy.set(Mode::DropResponses);
    in_time(partitioned.lost()).await;
    Ok(())
}

#[tokio::test]
async fn holders_exclude_each_other_and_tokens_increase() -> Result<()> {
    let (client, name) = setup();
    let counter = format!("{name}counter");
    let holders = (0..8).map(|_| async {
        let lock = client.lock(&name).ttl(LONG_TTL).await?;
        let mut tokens: Vec<u64> = client.get(&counter).json().await?.unwrap_or_default();
        tokens.push(lock.token());
        client.put(&counter, &tokens).await?;
        lock.release().await
    });
    in_time(try_join_all(holders)).await?;
    let tokens: Vec<u64> = client.get(&counter).json().await?.unwrap_or_default();
    assert!(tokens.len() == 8 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    Ok(())
}

#[tokio::test]
async fn evicted_holder_is_fenced_and_dropped_holder_releases() -> Result<()> {
    let (client, name) = setup();
    let old = client.lock(&name).await?;
    client.revoke_lease(old.lease().id()).await?;
    let new = in_time(client.lock(&name).ttl(LONG_TTL)).await?;
    assert!(!client.txn().when(old.guard()).await?.succeeded);
    old.release().await?;
    assert!(client.txn().when(new.guard()).await?.succeeded);
    drop(new);
    eventually(async || Ok(client.get(&name).await?.is_none())).await;
    Ok(())
}

#[tokio::test]
async fn unsuccessful_acquisitions_revoke_their_leases() -> Result<()> {
    let ((client, name), proxy) = (setup(), Proxy::start().await);
    let _held = client.lock(&name).ttl(LONG_TTL).await?;
    // This TTL identifies the test's leases.
    let ttl = LONG_TTL + Duration::from_secs(1);
    let waiter = tokio::spawn(proxy.client.lock(&name).ttl(ttl).into_future());
    // The waiter's watch opens a second connection.
    eventually(async || Ok(proxy.connections() >= 2)).await;
    assert_eq!(count_leases(&client, ttl).await?, 1);
    waiter.abort();
    assert!(client.try_lock(&name).ttl(ttl).await?.is_none());
    eventually(async || Ok(count_leases(&client, ttl).await? == 0)).await;

    let late = client.lock(&name).timeout(Duration::from_millis(100));
    assert_eq!(kind(in_time(late).await), ErrorKind::DeadlineExceeded);
    Ok(())
}

#[tokio::test]
async fn waiter_outlasts_an_outage_that_ends_its_lease() -> Result<()> {
    let ((client, name), proxy) = (setup(), Proxy::start().await);
    let (held, ttl) = (client.lock(&name).ttl(LONG_TTL).await?, Duration::from_secs(3));
    let waiter = tokio::spawn(proxy.client.lock(&name).ttl(ttl).into_future());
    eventually(async || Ok(proxy.connections() >= 2)).await;
    proxy.set(Mode::Reject);
    eventually(async || Ok(count_leases(&client, ttl).await? == 0)).await;
    held.release().await?;
    proxy.set(Mode::Forward);
    in_time(waiter).await.expect("no panic")?.release().await?;
    Ok(())
}

#[tokio::test]
async fn observer_sees_each_leader_once() -> Result<()> {
    let (client, name) = setup();
    let election = client.election(name);
    let mut leaders = election.observe().await?;
    assert_eq!(next(&mut leaders).await, None);
    for host in ["a", "b"] {
        election.campaign(host).await?.resign().await?;
    }
    for host in ["a", "b"] {
        assert_eq!(next(&mut leaders).await.expect("a leader").json::<&str>()?, host);
        assert_eq!(next(&mut leaders).await, None);
    }
    Ok(())
}

#[tokio::test]
async fn revocation_is_signalled_long_before_the_next_renewal() -> Result<()> {
    let (client, name) = setup();
    for is_watching in [false, true] {
        let proxy = Proxy::start().await;
        let lock = proxy.client.lock(&name).ttl(LONG_TTL).await?;
        eventually(async || Ok(!is_watching || proxy.connections() >= 2)).await;

        client.revoke_lease(lock.lease().id()).await?;
        in_time(lock.lease().lost()).await;
    }
    Ok(())
}

#[tokio::test]
async fn deleting_the_key_signals_no_loss() -> Result<()> {
    let (client, name) = setup();
    let lock = client.lock(&name).ttl(LONG_TTL).await?;
    client.delete(&name).await?;

    client.put(&name, &()).ttl(Duration::from_secs(1)).await?;
    eventually(async || Ok(client.get(&name).await?.is_none())).await;
    assert!(!lock.lease().is_lost());
    lock.release().await
}

#[tokio::test]
async fn hold_and_transact_fail_once_the_lock_is_lost() -> Result<()> {
    let (client, name) = &setup();
    let key = &format!("{name}report");
    let lock = client.lock(name).ttl(LONG_TTL).await?;
    lock.hold(async |lock| lock.transact(|t| async move { t.put(key, &1) }).await).await?;

    // A delete sends no loss signal, so only the guard and the release can detect it.
    let lock = client.lock(name).ttl(LONG_TTL).await?;
    let unnoticed = lock.hold(async |lock| -> Result<()> {
        client.delete(name).await?;
        let write = lock.transact(|t| async move { t.put(key, &2) }).await;
        let read = lock.transact(|t| async move { t.get(key).await }).await;
        assert_eq!([kind(write), kind(read)], [ErrorKind::LockLost; 2]);
        Ok(())
    });
    assert_eq!(kind(unnoticed.await), ErrorKind::LockLost);
    assert_eq!(client.get(key).json().await?, Some(1));

    let lock = client.lock(name).ttl(LONG_TTL).await?;
    let evicted = lock.hold(async |lock| -> Result<()> {
        client.revoke_lease(lock.lease().id()).await?;
        std::future::pending().await
    });
    assert_eq!(kind(in_time(evicted).await), ErrorKind::LockLost);
    Ok(())
}
