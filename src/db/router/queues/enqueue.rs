//! Runs transactions that enqueue jobs.
//!
//! A job's key contains the current time, so each attempt of a request has other keys. A retry must
//! nevertheless find the record of its request id. A transaction therefore arrives with a **placeholder**
//! for each job, whose key has the time 0 and an id that is derived from the request id:
//!
//! * The fingerprint is computed from the placeholders.
//! * Each job gets a time with which its key hashes to its placeholder's shard. All attempts thus have the
//!   same primary shard, which has the record.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use kvstore_core::command::{Operation, Txn, TxnOutcome};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, RequestId};
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use super::Queues;
use super::job::{Folder, JobDocument, JobId, JobKey, NANOS_PER_MILLI};
use crate::injected_bugs::{self, Bug};
use crate::raft::types::random_id;
use crate::router::Name;
use crate::router::shard_map::ShardMap;
use crate::state_machine::Fingerprint;

/// A job that a transaction enqueues, without its value.
#[derive(Debug, Clone)]
pub struct NewJob {
    pub queue: Name,
    pub id: JobId,
    /// Seconds until the job is due.
    pub delay: u32,
    pub max_deliveries: u32,
    /// The first backoff, in seconds.
    pub backoff: u32,
}

impl JobId {
    /// Returns the id of the job `number` of a request. It depends on `value`, so that a request id
    /// that is reused after its record has expired does not give two different jobs the same id.
    pub fn new(request_id: Option<&RequestId>, number: usize, value: &[u8]) -> Self {
        let mut hash = Xxh3::with_seed(number as u64);
        match request_id {
            Some(id) => hash.update(id.as_bytes()),
            None => hash.update(random_id().as_bytes()),
        }
        hash.update(&[0]);
        hash.update(value);
        Self(hash.digest128())
    }
}

impl NewJob {
    /// Returns the key under which a transaction puts the job's value.
    pub fn placeholder(&self) -> Key {
        Folder::Jobs.key(&self.queue, JobKey { time_ns: 0, id: self.id })
    }
}

impl Queues<'_> {
    /// As [`Transactions::txn`](crate::router::Transactions::txn), for a transaction that puts the
    /// value of each of the `jobs` under its placeholder, which is its key in the map.
    pub fn txn_with_jobs(
        self,
        txn: Txn,
        jobs: BTreeMap<Key, NewJob>,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<TxnOutcome>> {
        self.router.sample_write(txn.keys());
        let options = jobs.values().flat_map(|job| [job.delay, job.max_deliveries, job.backoff]);
        let options: Vec<_> = options.flat_map(u32::to_le_bytes).collect();
        let fingerprint = Fingerprint::of_txn_with_jobs(&txn, &options);

        let router = self.router.clone();
        Box::pin(async move {
            router.claim_id(request_id.as_ref(), || fingerprint)?;
            loop {
                let slices = router.slices();
                let attempt = async {
                    let mut txn = router.queues().place_jobs(txn.clone(), &jobs, slices)?;
                    router.leases().verify_leases(slices, &mut txn, deadline).await?;
                    let (transactions, id) = (router.transactions(), request_id.clone());
                    transactions.coordinate_in(slices, txn, fingerprint, id, deadline).await
                };
                match attempt.await {
                    Err(error) if router.was_rejected_by_switch(slices, &error) => {}
                    outcome => return outcome,
                }
            }
        })
    }

    /// Replaces the placeholders in `txn` with the keys and documents of the jobs.
    fn place_jobs(
        self,
        mut txn: Txn,
        jobs: &BTreeMap<Key, NewJob>,
        slices: ShardMap,
    ) -> Result<Txn> {
        let now_ms = self.router.now_ms()?;
        for operation in txn.operations.iter_mut().chain(&mut txn.otherwise) {
            let Operation::Put { key, value, .. } = operation else { continue };
            let Some(job) = jobs.get(key) else { continue };

            // This takes as many tries as there are shards. If a key group rule ignores the time, the
            // first try matches.
            let shard = slices.shard_of(key.as_bytes());
            let time_ms = loop {
                let placed = self.job_key(job.id, now_ms, job.delay.into());
                *key = Folder::Jobs.key(&job.queue, placed);
                if slices.shard_of(key.as_bytes()) == shard || injected_bugs::is(Bug::MovedRetry) {
                    break placed.time_ms();
                }
            };

            let document = JobDocument {
                deliveries: 0,
                visible_at: time_ms,
                max_deliveries: job.max_deliveries,
                backoff: job.backoff,
                enqueued_at: time_ms - u64::from(job.delay) * 1_000,
                last_error: String::new(),
                value: serde_json::from_slice(value.bytes())
                    .expect("the API has validated the job"),
            };
            *value = document.encode();
        }
        Ok(txn)
    }

    /// Returns the key of a job that is due in `delay` seconds. The jobs of one node get increasing
    /// times, so they keep their order within a millisecond.
    pub(super) fn job_key(self, id: JobId, now_ms: u64, delay: u64) -> JobKey {
        // After a clock was corrected backwards, later jobs must not wait for the wrong time.
        let now_ns = now_ms * NANOS_PER_MILLI;
        let is_current = |last: u64| (now_ns..now_ns + 1_000 * NANOS_PER_MILLI).contains(&last);
        let next = |last: u64| if is_current(last) { last + 1 } else { now_ns };

        let last = self.state.last_stamp_ns.update(Ordering::Relaxed, Ordering::Relaxed, next);
        JobKey { time_ns: next(last) + delay * 1_000 * NANOS_PER_MILLI, id }
    }
}
