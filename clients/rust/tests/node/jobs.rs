//! The worker loop and the consumer loop.

use std::future::pending;
use std::time::Duration;

use kvstore_client::{Error, ErrorKind, FeedBatch, Job, JobError, Op, Result};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{eventually, in_time, kind, setup};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test]
async fn slow_handler_keeps_its_job_and_delays_the_stop() -> Result<()> {
    let (client, prefix) = setup();
    let (queue, timer) = (prefix.trim_end_matches('/'), format!("{prefix}timer"));
    client.enqueue(queue, &1).await?;

    let stop = Notify::new();
    let handler = async |job: Job| {
        stop.notify_one();
        client.put(&timer, &()).ttl(4 * SECOND).await?;
        eventually(async || Ok(client.get(&timer).await?.is_none())).await;

        assert!(client.claim_jobs(queue).wait(SECOND).await?.is_empty());
        let transaction = async |t: kvstore_client::Transaction| {
            t.finish(&job)?;
            t.put(format!("{prefix}done"), &job.deliveries())
        };
        Ok(client.transact(transaction).await?)
    };
    in_time(client.work(queue).ttl(3 * SECOND).run(handler, stop.notified())).await?;

    assert_eq!(client.get(format!("{prefix}done")).json().await?, Some(1));
    assert_eq!(client.queue(queue).await?.claimed, 0);
    Ok(())
}

#[tokio::test]
async fn lost_claim_cancels_the_handler_and_its_effects() -> Result<()> {
    let (client, prefix) = setup();
    let queue = prefix.trim_end_matches('/');
    client.enqueue(queue, &1).await?;

    let (stop, claim) = (Notify::new(), Mutex::new(String::new()));
    let handler = async |job: Job| {
        job.claim().clone_into(&mut claim.lock());
        client.fail_job(job.claim(), JobError::permanent("taken away")).await?;
        stop.notify_one();
        pending().await
    };
    in_time(client.work(queue).ttl(SECOND).run(handler, stop.notified())).await?;

    let late = client.txn().then(Op::finish_claim(claim.into_inner())).then(Op::put(&prefix, &1));
    assert_eq!(kind(late.await), ErrorKind::ClaimLost);
    assert_eq!(client.get(&prefix).await?, None);
    Ok(())
}

#[tokio::test]
async fn batch_returns_after_a_lost_lease_and_after_an_error() -> Result<()> {
    let (client, prefix) = setup();
    let name = prefix.trim_end_matches('/');
    client.create_feed(name, &prefix).await?;
    client.put(&prefix, &1).await?;

    let holders = Mutex::new(Vec::new());
    let handler = async |batch: FeedBatch| -> Result<(), Error> {
        assert_eq!(batch.changes.len(), 1);
        let feeds = client.list_feeds().await?;
        let lease = feeds
            .iter()
            .find(|it| it.name == name)
            .and_then(|it| it.lease)
            .expect("the feed is listed");
        holders.lock().push(lease);

        if holders.lock().len() == 1 {
            return client.revoke_lease(lease).await.map(drop);
        }
        client.get("").await.map(drop)
    };
    assert_eq!(
        kind(in_time(client.consume(name).run(handler, pending())).await),
        ErrorKind::InvalidArgument
    );

    assert!(matches!(holders.into_inner()[..], [first, second] if first != second));
    let feed = client
        .list_feeds()
        .await?
        .into_iter()
        .find(|it| it.name == name)
        .expect("the feed is listed");
    assert!(feed.lag_bytes > 0 && feed.lease.is_none(), "{feed:?}");
    client.delete_feed(name).await.map(drop)
}
