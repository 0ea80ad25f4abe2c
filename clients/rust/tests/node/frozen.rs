//! Every streaming call against a first endpoint that freezes before the call or in mid-stream.

use std::time::Duration;

use futures::TryStreamExt as _;
use futures::future::try_join_all;
use kvstore_client::{ChangeKind, Client, ErrorKind, Field, Result};

use crate::proxy::{Mode, Proxy};
use crate::{eventually, in_time, kind, next, node, setup};

#[derive(Clone, Copy, PartialEq)]
enum Moment {
    BeforeConnecting,
    /// After an earlier call has connected.
    BeforeCall,
    MidStream,
}

struct Case {
    /// Has the default timeout, and the endpoints `proxy` and the node.
    client: Client,
    direct: Client,
    key: String,
    proxy: Proxy,
    moment: Moment,
}

impl Case {
    /// Freezes the first endpoint, unless it is already frozen.
    fn freeze(&self) {
        self.proxy.set(Mode::Freeze);
    }
}

/// Runs `test` for all moments concurrently.
async fn at_each_moment(test: impl AsyncFn(&Case) -> Result<()>) -> Result<()> {
    let test = &test;
    let moments = [Moment::BeforeConnecting, Moment::BeforeCall, Moment::MidStream];
    let cases = moments.map(|moment| async move {
        let (direct, key) = setup();
        let proxy = Proxy::start().await;
        let endpoints = [proxy.endpoint.clone(), node::endpoint()];
        let client = Client::builder().endpoints(endpoints).routing(false).build()?;

        if moment == Moment::BeforeCall {
            client.count().prefix(&key).await?;
        }
        if moment != Moment::MidStream {
            proxy.set(Mode::Freeze);
        }
        test(&Case { client, direct, key, proxy, moment }).await
    });

    in_time(try_join_all(cases)).await.map(drop)
}

#[tokio::test]
async fn watch_fails_over() -> Result<()> {
    at_each_moment(async |case| {
        let mut changes = case.client.watch().key(&case.key).await?;
        case.freeze();
        case.direct.put(&case.key, &1).await?;
        assert!(matches!(next(&mut changes).await.kind, ChangeKind::Put(_)));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn cache_fails_over_within_its_own_timeout() -> Result<()> {
    at_each_moment(async |case| {
        let client = case.client.with_timeout(node::TIMEOUT);
        let cache = client.cache(&case.key).timeout(Duration::from_secs(8)).await?;
        case.freeze();
        case.direct.put(&case.key, &1).await?;
        eventually(async || Ok(cache.len()? == 1)).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn first_filtered_scan_skips_a_frozen_endpoint() -> Result<()> {
    let (direct, key) = setup();
    direct.put_text(&key, r#"{"age":7}"#).await?;
    let proxy = Proxy::start().await;
    proxy.set(Mode::Freeze);
    let endpoints = [proxy.endpoint.clone(), node::endpoint()];
    let client = Client::builder().endpoints(endpoints).routing(false).build()?;

    let mut scan = client.scan().prefix(&key).filter(Field::at("/age").less(&18)).stream();
    assert_eq!(next(&mut scan).await.key(), key);
    Ok(())
}

#[tokio::test]
async fn scan_resumes_on_the_next_endpoint() -> Result<()> {
    let (direct, prefix) = setup();
    let keys: Vec<_> = (10..30).map(|number| format!("{prefix}{number}")).collect();
    // The data exceeds a page, so the endpoint freezes within the scan.
    try_join_all(keys.iter().map(|key| direct.put_raw(key, vec![0; 400_000]).into_future()))
        .await?;

    at_each_moment(async |case| {
        let mut scan = case.client.scan().prefix(&prefix).stream();
        assert_eq!(next(&mut scan).await.key(), keys[0]);
        case.freeze();
        let rest: Vec<_> = scan.map_ok(|entry| entry.key().to_owned()).try_collect().await?;
        assert_eq!(rest, keys[1..]);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn session_fails_and_the_next_session_uses_another_endpoint() -> Result<()> {
    at_each_moment(async |case| {
        let put = async || {
            let session = case.client.session().await?;
            case.freeze();
            session.send(case.client.put(&case.key, &1)).await?.await
        };

        let expected = if case.moment == Moment::MidStream {
            ErrorKind::OutcomeUnknown
        } else {
            ErrorKind::DeadlineExceeded
        };
        assert_eq!(kind(put().await), expected);
        put().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn lock_is_acquired_and_released() -> Result<()> {
    at_each_moment(async |case| {
        let lock = case.client.lock(&case.key).ttl(Duration::from_mins(10)).await?;
        case.freeze();
        lock.release().await?;
        assert_eq!(case.direct.get(&case.key).await?, None);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn waiting_candidate_takes_over() -> Result<()> {
    at_each_moment(async |case| {
        let leader = case.direct.election(&case.key).campaign("a").await?;
        let candidate = tokio::spawn(case.client.election(&case.key).campaign("b").into_future());
        if case.moment == Moment::MidStream {
            // The candidate's watch opens a second connection.
            eventually(async || Ok(case.proxy.connections() >= 2)).await;
        }

        case.freeze();
        leader.resign().await?;
        candidate.await.expect("no panic")?.resign().await
    })
    .await
}

#[tokio::test]
async fn observer_fails_over() -> Result<()> {
    at_each_moment(async |case| {
        let mut leaders = case.client.election(&case.key).observe().await?;
        assert_eq!(next(&mut leaders).await, None);
        case.freeze();

        let leader = case.direct.election(&case.key).campaign("a").await?;
        assert_eq!(next(&mut leaders).await.expect("a leader").version(), leader.token());
        leader.resign().await
    })
    .await
}

#[tokio::test]
async fn calls_fail_if_all_endpoints_are_frozen() -> Result<()> {
    let proxy = Proxy::start().await;
    proxy.set(Mode::Freeze);
    let client = Client::builder().endpoints([&proxy.endpoint, &proxy.endpoint]);
    let client = client.timeout(Duration::from_millis(300)).build()?;

    assert!(in_time(client.lock("l")).await.is_err());
    assert!(in_time(client.watch()).await.is_err());
    assert!(in_time(client.scan().stream().try_next()).await.is_err());
    Ok(())
}
