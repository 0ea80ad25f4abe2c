//! The steps of queues and feeds.

use std::time::{Duration, UNIX_EPOCH};

use kvstore_client::builders::EnqueueOp;
use kvstore_client::{ChangeKind, Client, FeedBatch, FeedChange, Job, JobError, Op, Result};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::fields::{Fields, with};
use crate::steps::{entry, missing};

pub(crate) async fn run(client: &Client, op: &str, step: &mut Fields) -> Result<Value> {
    Ok(match op {
        "enqueue" => {
            let enqueue = client.enqueue_text(step.text("queue"), step.text("value"));
            let enqueue =
                with!(step, enqueue; delay: seconds, backoff: seconds, max_deliveries: u32);
            json!({"id": enqueue.await?})
        }
        "claim_jobs" => {
            let claim = client.claim_jobs(step.text("queue"));
            jobs(&with!(step, claim; limit: u32, ttl, wait: seconds).await?)
        }
        "renew_claims" => {
            let ttl = step.ttl().unwrap_or(Duration::from_secs(30));
            json!({"lost": client.renew_claims(step.required::<Vec<String>>("claims"), ttl).await?})
        }
        "fail_job" => {
            let error = JobError::new(step.text("message"));
            json!({"dead": client.fail_job(step.text("claim"), error).await?})
        }
        "retry_dead_jobs" => {
            let ids: Vec<String> = step.required("ids");
            json!({"retried": client.retry_dead_jobs(step.text("queue"), ids).await?})
        }
        "list_queues" => {
            let it = client.queue(step.text("queue")).await?;
            json!({"due": it.due, "claimed": it.claimed, "delayed": it.delayed, "dead": it.dead})
        }
        "work" => work(client, step).await?,
        "create_feed" => {
            let create = client.create_feed(step.text("name"), step.text("prefix"));
            json!({"created": with!(step, create; keep: seconds, max_bytes: u64, state: bool).await?})
        }
        "delete_feed" => json!({"deleted": client.delete_feed(step.text("name")).await?}),
        "list_feeds" => {
            let name = step.text("name");
            let found = client.list_feeds().await?.into_iter().find(|feed| feed.name == name);
            found.map_or_else(missing, |it| {
                json!({"prefix": it.prefix, "keep": it.keep, "lease": it.lease, "lag_bytes": it.lag_bytes})
            })
        }
        "read_feed" => {
            let wait = Duration::from_secs(step.optional("wait").unwrap_or(30));
            let batch = client.read_feed(step.text("name"), step.required("lease"), wait).await?;
            let FeedBatch { reset, changes, partial, token, busy, .. } = batch;
            json!({"count": changes.len(), "items": sorted(changes), "reset": reset,
                "partial": partial, "token": token, "busy": busy})
        }
        "acknowledge_feed" => {
            client
                .acknowledge_feed(step.text("name"), step.required("lease"), step.text("token"))
                .await?;
            json!({})
        }
        "consume" => consume(client, step).await?,
        other => crate::programs::run(client, other, step).await?,
    })
}

pub(crate) fn enqueue_operation(step: &mut Fields) -> EnqueueOp {
    let enqueue = Op::enqueue_text(step.text("queue"), step.text("value"));
    with!(step, enqueue; delay: seconds, backoff: seconds, max_deliveries: u32)
}

async fn work(client: &Client, step: &mut Fields) -> Result<Value> {
    let (calls, failures): (usize, u32) = (step.required("calls"), step.required("failures"));
    let fail =
        if step.optional("permanent") == Some(true) { JobError::permanent } else { JobError::new };
    let counter: Option<String> = step.optional("counter");
    let (seen, stop) = (Mutex::new(Vec::new()), Notify::new());

    let handler = async |job: Job| {
        seen.lock().push(job.clone());
        if seen.lock().len() == calls {
            stop.notify_one();
        }
        if job.deliveries() <= failures {
            return Err(fail("failed"));
        }
        if let Some(counter) = &counter {
            client.txn().then(Op::finish(&job)).then(Op::add(counter, 1)).await?;
        }
        Ok(())
    };
    client.work(step.text("queue")).run(handler, stop.notified()).await?;
    Ok(jobs(&seen.into_inner()))
}

async fn consume(client: &Client, step: &mut Fields) -> Result<Value> {
    let wanted: usize = step.required("changes");
    let (seen, stop) = (Mutex::new((Vec::new(), 0)), Notify::new());

    let handler = async |batch: FeedBatch| -> Result<()> {
        let (changes, resets) = &mut *seen.lock();
        changes.extend(batch.changes);
        *resets += u32::from(batch.reset);
        if changes.len() >= wanted && !batch.partial {
            stop.notify_one();
        }
        Ok(())
    };
    client.consume(step.text("name")).run(handler, stop.notified()).await?;

    let (changes, resets) = seen.into_inner();
    Ok(json!({"items": sorted(changes), "resets": resets}))
}

fn jobs(jobs: &[Job]) -> Value {
    let items = jobs.iter().map(|job| {
        json!({"id": job.id(), "value": job.text(), "claim": job.claim(), "deliveries": job.deliveries(),
            "max_deliveries": job.max_deliveries(), "last_error": job.last_error()})
    });
    json!({"items": items.collect::<Value>()})
}

fn sorted(changes: Vec<FeedChange>) -> Vec<Value> {
    let mut items: Vec<_> = changes.into_iter().map(change).collect();
    items.sort_by_key(|item| item["key"].to_string());
    items
}

fn change(change: FeedChange) -> Value {
    let (kind, mut item) = match change.kind {
        ChangeKind::Put(changed) => ("put", entry(changed)),
        ChangeKind::Deleted(changed) => ("deleted", entry(changed)),
        ChangeKind::Expired(changed) => ("expired", entry(changed)),
        unknown => panic!("unknown change {unknown:?}"),
    };
    let time = change.time.map(|time| time.duration_since(UNIX_EPOCH).expect("after 1970"));
    item["kind"] = kind.into();
    item["time_ms"] = json!(time.unwrap_or_default().as_millis());
    item
}
