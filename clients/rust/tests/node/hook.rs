//! The call hook, and the README's example of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::try_join_all;
use futures::{FutureExt as _, TryStreamExt as _};
use kvstore_client::{CallTrace, Client, Code, Error, Result};
use parking_lot::Mutex;

use crate::{node, setup};

mod example {
    include!("../support/hook.rs");
}

/// The method and the error code of each call that has ended.
type Ends = Arc<Mutex<Vec<(&'static str, Option<Code>)>>>;

fn observed() -> Result<(Client, Ends)> {
    let ends = Ends::default();
    let recorded = Arc::clone(&ends);
    let builder = Client::builder().endpoints([node::endpoint()]).timeout(node::TIMEOUT);
    let builder = builder.call_hook(move |method| {
        let ends = Arc::clone(&recorded);
        CallTrace::new().on_end(move |error| ends.lock().push((method, error.map(Error::code))))
    });
    Ok((builder.build()?, ends))
}

#[tokio::test]
async fn hook_observes_each_call_once() -> Result<()> {
    let ((_, key), (client, ends)) = (setup(), observed()?);
    let take = || std::mem::take(&mut *ends.lock());

    try_join_all((0..50).map(|number| client.put(format!("{key}{number}"), &1).into_future()))
        .await?;
    assert_eq!(take(), [("Put", None); 50]);

    client.get(&key).await?;
    client.put(&key, &1).if_version(7).await.expect_err("a mismatch");
    assert!(client.delete(&key).into_future().now_or_never().is_none());
    let expected = [("Get", None), ("Put", Some(Code::Aborted)), ("Delete", Some(Code::Cancelled))];
    assert_eq!(take(), expected);

    client.range().prefix(&key).page_size(20).stream().try_collect::<Vec<_>>().await?;
    assert_eq!(take(), [("Range", None); 3]);

    let session = client.session().await?;
    session.send(client.batch_put([(&key, 1)])).await?.await?;
    session.send(client.put(&key, &1).if_absent()).await?.await.expect_err("a mismatch");
    assert_eq!(take(), [("BatchPut", None), ("Put", Some(Code::Aborted))]);
    Ok(())
}

#[tokio::test]
async fn example_in_the_readme_works() -> Result<()> {
    static SPANS: AtomicU64 = AtomicU64::new(0);
    assert!(include_str!("../../README.md").contains(include_str!("../support/hook.rs")));

    let traceparent = |_: &tracing::Span| {
        format!("00-{:032x}-{:016x}-01", 1, SPANS.fetch_add(1, Ordering::Relaxed) + 1)
    };
    let client = example::traced(traceparent).endpoints([node::endpoint()]).build()?;
    let (_, key) = setup();
    try_join_all((0..50).map(|_| client.get(&key).into_future())).await?;
    assert_eq!(SPANS.load(Ordering::Relaxed), 50);
    Ok(())
}
