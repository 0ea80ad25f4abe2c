//! Prefix caches.

use kvstore_client::{Entry, ErrorKind, Field, Result};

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

#[tokio::test]
async fn callback_receives_applied_changes_and_may_close_the_cache() -> Result<()> {
    let (client, key) = setup();
    client.put(&key, &1).await?;

    let (sender, calls) = std::sync::mpsc::sync_channel(8);
    let cache = client.cache(&key).filter(Field::at("").greater(&0));
    let cache = cache.on_change(move |cache, change| {
        let previous = change.previous.as_deref().map(Entry::json::<u32>).transpose()?;
        let current = change.current.as_deref().map(Entry::json::<u32>).transpose()?;
        sender.try_send((previous, current))?;

        if current == Some(3) {
            cache.close();
        }
        Ok(())
    });
    let cache = cache.await?;

    for value in [2, 0, 0, 3, 4] {
        client.put(&key, &value).await?;
    }
    eventually(async || Ok(cache.len().is_err())).await;
    assert_eq!(kind(cache.len()), ErrorKind::Closed);
    assert_eq!(
        calls.try_iter().collect::<Vec<_>>(),
        [(Some(1), Some(2)), (Some(2), None), (None, Some(3))]
    );
    Ok(())
}

#[tokio::test]
async fn failing_callback_fails_the_cache() -> Result<()> {
    let (client, key) = setup();
    let failing = client.cache(&key).on_change(|_, _| Err("no space".into())).await?;
    let panicking = client.cache(&key).on_change(|_, _| panic!("on purpose")).await?;
    client.put(&key, &1).await?;

    for (cache, cause) in [(failing, "no space"), (panicking, "panicked")] {
        eventually(async || Ok(cache.len().is_err())).await;
        let error = cache.len().expect_err("the error is final");
        assert_eq!(error.reason(), "CALLBACK_FAILED");
        assert!(error.message().contains(&key) && error.message().contains(cause), "{error}");
    }
    Ok(())
}
