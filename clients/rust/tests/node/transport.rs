//! Faults that must affect only the calls that meet them.

use std::time::Duration;

use futures::future::{join, join_all, try_join_all};
use kvstore_client::{Client, ErrorKind, Result};

use crate::proxy::{Mode, Proxy};
use crate::{eventually, kind, node, setup};

const SHORT: Duration = Duration::from_millis(500);

#[tokio::test]
async fn oversized_put_fails_alone() -> Result<()> {
    let (client, key) = setup();
    let neighbors = || try_join_all((0..20).map(|number| client.put(&key, &number).into_future()));
    neighbors().await?;

    let oversized = client.put_raw(&key, vec![0; 20_000_000]).into_future();
    let (oversized, concurrent) = join(oversized, neighbors()).await;
    assert_eq!(kind(oversized), ErrorKind::InvalidArgument);
    concurrent.and(neighbors().await).map(drop)
}

#[tokio::test]
async fn frozen_connection_is_closed_with_its_buffers_and_replaced() -> Result<()> {
    let ((_, key), proxy) = (setup(), Proxy::start().await);
    proxy.client.put(&key, &1).await?;
    proxy.forget_connections();

    let put = |_| proxy.client.put_raw(&key, vec![0; 900_000]).timeout(SHORT).into_future();
    for result in join_all((0..30).map(put)).await {
        assert_eq!(kind(result), ErrorKind::OutcomeUnknown);
    }
    proxy.client.put(&key, &2).await?;

    // The two remaining tasks are the proxy's listener and its frozen relay.
    proxy.client.close();
    let metrics = tokio::runtime::Handle::current().metrics();
    eventually(async || Ok(metrics.num_alive_tasks() <= 2)).await;
    Ok(())
}

#[tokio::test]
async fn only_one_call_fails_after_a_gateway_forgets_the_connection() -> Result<()> {
    let ((_, key), proxy) = (setup(), Proxy::start().await);
    for pipelining in [true, false] {
        let client = Client::builder().endpoints([&proxy.endpoint]).routing(false);
        let client = client.pipelining(pipelining).timeout(node::TIMEOUT).build()?;
        client.put(&key, &1).await?;

        proxy.forget_connections();
        assert_eq!(kind(client.get(&key).timeout(SHORT).await), ErrorKind::DeadlineExceeded);
        client.get(&key).await?;

        proxy.forget_connections();
        tokio::time::timeout(SHORT, client.get(&key)).await.expect_err("no response");
        client.get(&key).await?;
    }
    Ok(())
}

#[tokio::test]
async fn only_one_session_fails_after_a_gateway_forgets_the_connection() -> Result<()> {
    let ((_, key), proxy) = (setup(), Proxy::start().await);
    let session = proxy.client.session().await?;
    proxy.forget_connections();
    let get = session.send(proxy.client.get(&key).timeout(SHORT)).await?;
    assert_eq!(kind(get.await), ErrorKind::DeadlineExceeded);
    proxy.client.session().await.map(drop)
}

#[tokio::test]
async fn first_call_survives_a_blocked_runtime() -> Result<()> {
    // With a host name, connecting takes several steps of the runtime.
    let endpoint = node::endpoint().replace("127.0.0.1", "localhost");
    let client = Client::builder().endpoints([endpoint]).timeout(node::TIMEOUT).build()?;
    let block = async { std::thread::sleep(Duration::from_secs(2)) };
    join(client.get("k").into_future(), block).await.0.map(drop)
}

#[tokio::test]
async fn first_call_survives_a_slow_handshake() -> Result<()> {
    let ((_, key), proxy) = (setup(), Proxy::start().await);
    proxy.set(Mode::Delay(Duration::from_millis(1_500)));
    proxy.client.put(&key, &1).await.map(drop)
}
