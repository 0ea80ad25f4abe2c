//! Arguments, decoding, timeouts and closing.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore_client::{Client, ErrorKind, Field, Op, Result};

use crate::proxy::{Mode, Proxy};
use crate::{in_time, kind, setup};

#[tokio::test]
async fn invalid_arguments_fail_before_anything_is_sent() -> Result<()> {
    let proxy = Proxy::start().await;
    let (client, not_json) = (&proxy.client, BTreeMap::from([((1, 2), 3)]));
    let kinds = [
        kind(client.put("k", &not_json).await),
        kind(client.put("k", &1).ttl(Duration::MAX).await),
        kind(client.batch_put([("k", &not_json)]).await),
        kind(client.txn().then(Op::put("k", &not_json)).await),
        kind(client.scan().filter(Field::at("").equal(&not_json)).stream().try_next().await),
        kind(client.lock("k").value(&not_json).await),
        kind(client.cache("k").max_keys(0).await),
        kind(client.session().window(0).await),
        kind(Client::builder().endpoints(Vec::<String>::new()).build()),
    ];
    assert_eq!(kinds, [ErrorKind::InvalidArgument; 9]);
    assert_eq!(proxy.connections(), 0);
    Ok(())
}

#[tokio::test]
async fn decode_errors_name_the_key() -> Result<()> {
    let (client, key) = setup();
    client.put(&key, "text").timeout(Duration::MAX).await?;
    let error = client.get(&key).json::<u32>().await.expect_err("not a number");
    assert_eq!(error.kind(), ErrorKind::Decode);
    assert!(error.message().contains(&key));

    assert_eq!(client.batch_get([&key]).json().await?, [(key.clone(), "text".to_owned())]);
    let error = client.batch_get([&key]).json::<u32>().await.expect_err("not a number");
    assert!(error.message().contains(&key));

    client.put_raw(&key, "1").await?;
    assert_eq!(kind(client.get(&key).json::<u32>().await), ErrorKind::Decode);
    Ok(())
}

#[tokio::test]
async fn per_call_timeout_leaves_a_write_unknown() -> Result<()> {
    let ((_, key), proxy) = (setup(), Proxy::start().await);
    proxy.client.put(&key, &1).await?;
    proxy.set(Mode::DropResponses);
    let client = proxy.client.with_timeout(Duration::MAX);
    let put = client.put(&key, &2).timeout(Duration::from_secs(1));
    assert_eq!(kind(in_time(put).await), ErrorKind::OutcomeUnknown);
    Ok(())
}

#[tokio::test]
async fn closing_a_clone_ends_calls_watches_caches_and_leases() -> Result<()> {
    let (client, key) = setup();
    let mut watch = client.watch().key(&key).await?;
    let (cache, lease) = (client.cache(&key).await?, client.lease(Duration::from_mins(10)).await?);
    client.clone().close();
    assert!(lease.is_lost());
    assert_eq!(kind(cache.get(&key)), ErrorKind::Closed);
    assert_eq!(kind(client.get(&key).await), ErrorKind::Closed);
    assert_eq!(kind(in_time(watch.try_next()).await), ErrorKind::Closed);
    assert_eq!(watch.try_next().await?, None);
    in_time(lease.lost()).await;
    Ok(())
}
