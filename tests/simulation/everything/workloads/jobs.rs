//! Producers enqueue jobs together with their causes, and workers finish them together with their effects.
//! Workers also stall, fail and abandon jobs. In every snapshot, each cause has either its one job or its
//! one effect.

use std::collections::BTreeMap;

use kvstore_core::cluster::Capability;
use kvstore_core::error::Reason;
use kvstore_net::proto::v1::{
    ClaimJobsRequest, EnqueueOperation, FailJobRequest, FinishOperation, Job, ListQueuesRequest,
    Operation, RenewClaimsRequest, RetryDeadJobsRequest, TxnRequest, operation,
};
use tokio::time::Instant;

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::super::world::{Snapshot, World};
use super::requests::{add, txn};
use super::{Profile, Step, Workload};

const QUEUE: &str = "jobs";
const CAUSES: &str = "jobs/causes/";
const EFFECTS: &str = "jobs/effects/";

/// The other clients are workers.
const PRODUCERS: u32 = 2;

pub(super) struct Jobs {
    pub(super) think_ms: u64,
}

async fn produce(client: &Client<'_>) -> Check {
    let (world, number) = (client.world, client.world.unique());
    let job = EnqueueOperation {
        queue: QUEUE.to_owned(),
        value: number.to_string(),
        delay: world.pick(&[0, 0, 2]),
        max_deliveries: Some(3),
        backoff: Some(1),
    };
    let enqueue = Operation { kind: Some(operation::Kind::Enqueue(job)) };
    let request = txn([add(&format!("{CAUSES}{number}"), 1), enqueue]);
    let request = TxnRequest { request_id: Some(world.request_id()), ..request };

    // A client repeats a request whose response is lost, which must not add a second job.
    for _ in 0..world.random(1..=2) {
        if client.send_with_retries(request.clone(), 3).await.is_ok() {
            world.count("job: enqueued");
        }
    }
    Ok(())
}

async fn claim(client: &Client<'_>, ttl: u32) -> Vec<Job> {
    let limit = Some(client.world.random(1..=4));
    let request =
        ClaimJobsRequest { queue: QUEUE.to_owned(), limit, ttl: Some(ttl), wait: Some(1) };
    client.send(request).await.map_or_default(|response| response.jobs)
}

async fn finish(client: &Client<'_>, job: Job) {
    let finish =
        Operation { kind: Some(operation::Kind::Finish(FinishOperation { claim: job.claim })) };
    let request = txn([finish, add(&format!("{EFFECTS}{}", job.value), 1)]);
    let request = TxnRequest { request_id: Some(client.world.request_id()), ..request };

    match client.send_with_retries(request, 3).await {
        Ok(_) => client.world.count("job: finished"),
        Err(error) if error.reason() == Reason::ClaimLost => client.world.count("job: claim lost"),
        Err(_) => {}
    }
}

async fn work(client: &Client<'_>) -> Check {
    let world = client.world;
    for job in claim(client, 1).await {
        if job.deliveries > job.max_deliveries {
            return Err(format!("a job was delivered too often: {job:?}"));
        }

        match world.random(0..8) {
            0 => continue,
            1 => {
                let request = FailJobRequest { claim: job.claim, ..FailJobRequest::default() };
                let _ = client.send(request).await;
                continue;
            }
            2 => world.sleep_ms(1_000..4_000).await,
            3 => drop(
                client
                    .send(RenewClaimsRequest { claims: vec![job.claim.clone()], ttl: Some(2) })
                    .await,
            ),
            _ => {}
        }
        finish(client, job).await;
    }

    if world.one_in(10) {
        let _ = client.send(retry_dead_letters()).await;
    }
    Ok(())
}

fn retry_dead_letters() -> RetryDeadJobsRequest {
    RetryDeadJobsRequest { queue: QUEUE.to_owned(), ..RetryDeadJobsRequest::default() }
}

impl Workload for Jobs {
    fn profile(&self) -> Profile {
        Profile {
            clients: 6,
            think_ms: self.think_ms,
            required: &["job: enqueued", "job: finished"],
        }
    }

    fn capability(&self) -> Option<Capability> {
        Some(Capability::Queues)
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        if client.number < PRODUCERS { Box::pin(produce(client)) } else { Box::pin(work(client)) }
    }

    fn check_snapshot(&self, _: &World, snapshot: &Snapshot) -> Check {
        // The causes, jobs and effects of each number.
        let mut counts = BTreeMap::<String, [i64; 3]>::new();
        for (key, entry) in &snapshot.entries {
            if let Some(number) = key.strip_prefix(CAUSES) {
                counts.entry(number.to_owned()).or_default()[0] += entry.number();
            } else if let Some(number) = key.strip_prefix(EFFECTS) {
                counts.entry(number.to_owned()).or_default()[2] += entry.number();
            } else if key.starts_with(".queues/") {
                let job: serde_json::Value = serde_json::from_str(&entry.value).expect("a job");
                counts.entry(job["value"].to_string()).or_default()[1] += 1;
            }
        }

        match counts.iter().find(|(_, counts)| !matches!(counts, [1, 1, 0] | [1, 0, 1])) {
            Some((number, [causes, jobs, effects])) => {
                Err(format!("job {number} has {causes} causes, {jobs} keys and {effects} effects"))
            }
            None => Ok(()),
        }
    }

    /// Drains the queue, so that a job which no dispatcher offers is a violation.
    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if !client.world.events().contains_key("job: enqueued") {
                return Ok(());
            }

            let mut deadline = Instant::now() + TIMEOUT;
            loop {
                let listing = ListQueuesRequest::default();
                let Some(queue) = client.send_until_ok(listing).await?.queues.pop() else { break };
                if Instant::now() > deadline {
                    return Err(format!("jobs are never delivered: {queue:?}"));
                }

                client.send_until_ok(retry_dead_letters()).await?;
                for job in claim(client, 10).await {
                    finish(client, job).await;
                    deadline = Instant::now() + TIMEOUT;
                }
            }
            self.check_snapshot(client.world, &client.read_all().await?)
        })
    }
}
