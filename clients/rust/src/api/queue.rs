//! The calls of job queues.

use std::time::Duration;

use serde::Serialize;

use super::job::EnqueueOp;
use super::request::{Call, awaitable, seconds};
use super::txn::Txn;
use super::{Client, Error, Job, JobError, Op, OpResult, Queue, Result};
use crate::proto::v1 as pb;

impl Client {
    /// Adds `value` as a job to a queue, and returns the job's id. To enqueue a job together with its
    /// cause, use [`Op::enqueue`] in a transaction.
    pub fn enqueue(&self, queue: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Enqueue {
        Enqueue { txn: self.txn(), operation: Op::enqueue(queue, value) }
    }

    /// Like [`Self::enqueue`], for JSON text.
    pub fn enqueue_text(&self, queue: impl Into<String>, json: impl Into<String>) -> Enqueue {
        Enqueue { txn: self.txn(), operation: Op::enqueue_text(queue, json) }
    }

    /// Claims due jobs, and waits if there are none. Most programs use [`Self::work`] instead.
    pub fn claim_jobs(&self, queue: impl Into<String>) -> ClaimJobs {
        let message = pb::ClaimJobsRequest { queue: queue.into(), ..Default::default() };
        ClaimJobs { call: self.call(), message }
    }

    /// Makes `claims` end after `ttl`, and returns those that have already ended.
    pub async fn renew_claims(
        &self,
        claims: impl IntoIterator<Item = impl Into<String>>,
        ttl: Duration,
    ) -> Result<Vec<String>> {
        let claims = claims.into_iter().map(Into::into).collect();
        let request = pb::RenewClaimsRequest { claims, ttl: Some(seconds(ttl)?) };
        Ok(self.raw.renew_claims(request).await?.lost)
    }

    /// Ends a claim without finishing its job. Returns true if the job has become a dead letter.
    pub async fn fail_job(&self, claim: impl Into<String>, error: JobError) -> Result<bool> {
        let JobError { message, is_permanent } = error;
        let request =
            pb::FailJobRequest { claim: claim.into(), error: message, permanent: is_permanent };
        Ok(self.raw.fail_job(request).await?.dead)
    }

    /// Enqueues the dead letters with these `ids` again, and returns their number.
    pub async fn retry_dead_jobs(
        &self,
        queue: impl Into<String>,
        ids: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<u64> {
        let ids: Vec<_> = ids.into_iter().map(Into::into).collect();
        if ids.is_empty() {
            return Ok(0);
        }
        Ok(self.raw.retry_all_dead_jobs(queue.into(), ids).await?)
    }

    /// Enqueues all dead letters of a queue again, and returns their number.
    pub async fn retry_all_dead_jobs(&self, queue: impl Into<String>) -> Result<u64> {
        Ok(self.raw.retry_all_dead_jobs(queue.into(), Vec::new()).await?)
    }

    /// Counts the jobs of all queues.
    pub async fn list_queues(&self) -> Result<Vec<Queue>> {
        Ok(self.raw.list_all_queues(String::new()).await?)
    }

    /// Counts the jobs of one queue.
    pub async fn queue(&self, name: impl Into<String>) -> Result<Queue> {
        let name = name.into();
        if name.is_empty() {
            return Err(Error::invalid("INVALID_REQUEST", "the queue's name is empty"));
        }
        self.raw.list_all_queues(name).await?.pop().ok_or_else(|| Error::unexpected("empty list"))
    }
}

/// The builder of [`Client::enqueue`]. [`EnqueueOp`] describes the options of the job.
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Enqueue {
    txn: Txn,
    operation: EnqueueOp,
}

awaitable!(Enqueue => String);

impl Enqueue {
    /// Makes the job due after this time.
    pub fn delay(self, delay: Duration) -> Self {
        Self { operation: self.operation.delay(delay), ..self }
    }

    /// Sets the number of deliveries after which a failed job becomes a dead letter.
    pub fn max_deliveries(self, deliveries: u32) -> Self {
        Self { operation: self.operation.max_deliveries(deliveries), ..self }
    }

    /// Sets the time until the job returns after its first failure.
    pub fn backoff(self, backoff: Duration) -> Self {
        Self { operation: self.operation.backoff(backoff), ..self }
    }

    /// Replaces the generated idempotency key.
    pub fn request_id(self, id: impl Into<String>) -> Self {
        Self { txn: self.txn.request_id(id), ..self }
    }

    /// Overrides the client's timeout.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { txn: self.txn.timeout(timeout), ..self }
    }

    async fn send(self) -> Result<String> {
        match self.txn.then(self.operation).await?.results.pop() {
            Some(OpResult::JobId(id)) => Ok(id),
            _ => Err(Error::unexpected("operation result")),
        }
    }
}

/// The builder of [`Client::claim_jobs`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ClaimJobs {
    call: Call,
    message: pb::ClaimJobsRequest,
}

awaitable!(ClaimJobs => Vec<Job>);

impl ClaimJobs {
    /// Claims up to this many jobs, at most 100. The default is 1.
    pub fn limit(mut self, jobs: u32) -> Self {
        self.message.limit = Some(jobs);
        self
    }

    /// Sets the time after which the claims end unless they are renewed. The default is 30 seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.message.ttl = self.call.check(seconds(ttl));
        self
    }

    /// Sets how long to wait for a job. The default is 30 seconds.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.message.wait = self.call.check(seconds(wait));
        self
    }

    async fn send(self) -> Result<Vec<Job>> {
        let jobs = self.call.client()?.claim_jobs(self.message).await?;
        Ok(jobs.into_iter().map(Job::new).collect())
    }
}
