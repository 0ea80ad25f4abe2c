//! Prefix caches.

use kvstore_client::{ErrorKind, Field, Result};

use crate::proxy::{Mode, Proxy};
use crate::{eventually, kind, setup};

#[tokio::test]
async fn cache_serves_its_last_state_during_an_outage_and_catches_up() -> Result<()> {
    let ((client, prefix), proxy) = (setup(), Proxy::start().await);
    let [a, b, c] = ["a", "b", "c"].map(|name| format!("{prefix}{name}"));
    client.batch_put([(&a, 1), (&b, 2), (&c, 0)]).await?;
    let cache = proxy.client.cache(&prefix).filter(Field::at("").greater(&0)).await?;
    assert_eq!(cache.len()?, 2);
    assert_eq!(kind(cache.get("other")), ErrorKind::InvalidArgument);

    proxy.set(Mode::Reject);
    client.delete(&a).await?;
    client.batch_put([(&b, 0), (&c, 3)]).await?;
    assert_eq!(cache.get_json(&a)?, Some(1));
    proxy.set(Mode::Forward);
    eventually(async || Ok(cache.entries()?.iter().map(|entry| entry.key()).eq([&c]))).await;

    cache.clone().close();
    assert_eq!(kind(cache.get(&c)), ErrorKind::Closed);
    Ok(())
}

#[tokio::test]
async fn exceeding_a_limit_fails_the_cache() -> Result<()> {
    let (client, key) = setup();
    client.put(&key, &1).await?;
    let error = client.cache(&key).max_bytes(key.len()).await.expect_err("one byte too many");
    assert_eq!(error.reason(), "CACHE_TOO_LARGE");

    let cache = client.cache(&key).max_keys(1).max_bytes(key.len() + 1).await?;
    client.put(&key, &2).await?;
    eventually(async || Ok(cache.get_json(&key)? == Some(2))).await;
    client.put(format!("{key}b"), &1).await?;
    eventually(async || Ok(cache.len().is_err_and(|e| e.message().contains("max_keys is 1"))))
        .await;
    Ok(())
}
