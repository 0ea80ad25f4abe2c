//! A claimed job, and the operations that enqueue and finish jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::request::{ArgumentError, encode, seconds};
use super::{Entry, Op, Result};
use crate::proto::v1 as pb;
use crate::proto::v1::operation::Kind;

/// One delivery of a job.
#[derive(Debug, Clone)]
pub struct Job {
    message: pb::Job,
    /// The value, under the job's id.
    entry: Entry,
    pub(super) progress: Arc<Progress>,
}

/// How far a handler has come in finishing its job.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Set before the transaction is sent, because a renewal may see its commit first.
    pub(super) is_finishing: AtomicBool,
    pub(super) is_finished: AtomicBool,
}

impl Job {
    pub(super) fn new(mut message: pb::Job) -> Self {
        let content = Some(pb::item::Content::Value(std::mem::take(&mut message.value)));
        let entry = Entry::new(pb::Item { key: message.id.clone(), content, ..Default::default() });
        Self { message, entry, progress: Arc::default() }
    }

    /// Returns the id, which is the same in all deliveries and so suits as an idempotency key.
    pub fn id(&self) -> &str {
        &self.message.id
    }

    /// Returns the value as JSON text.
    pub fn text(&self) -> &str {
        self.entry.text().expect("a job is JSON text")
    }

    /// Deserializes the value, or fails with [`Decode`](crate::ErrorKind::Decode).
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        self.entry.json()
    }

    /// Returns the text that identifies this delivery.
    pub fn claim(&self) -> &str {
        &self.message.claim
    }

    /// Returns the number of this delivery, from 1.
    pub fn deliveries(&self) -> u32 {
        self.message.deliveries
    }

    /// Returns the number of the last delivery.
    pub fn max_deliveries(&self) -> u32 {
        self.message.max_deliveries
    }

    /// Returns when the job was enqueued.
    pub fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.message.time_ms)
    }

    /// Returns the error of the last failed delivery, which is empty if there was none.
    pub fn last_error(&self) -> &str {
        &self.message.last_error
    }
}

impl Op {
    /// Adds `value` as a job to a queue. The result is the job's id.
    pub fn enqueue(queue: impl Into<String>, value: &(impl Serialize + ?Sized)) -> EnqueueOp {
        EnqueueOp::new(queue.into(), encode(value))
    }

    /// Adds JSON text as a job to a queue.
    pub fn enqueue_text(queue: impl Into<String>, json: impl Into<String>) -> EnqueueOp {
        EnqueueOp::new(queue.into(), Ok(json.into()))
    }

    /// Removes a claimed job. If the claim has ended, the transaction fails with
    /// [`ClaimLost`](crate::ErrorKind::ClaimLost).
    pub fn finish(job: &Job) -> Self {
        job.progress.is_finishing.store(true, Ordering::Release);
        Self { finishes: Some(Arc::clone(&job.progress)), ..Self::finish_claim(job.claim()) }
    }

    /// Like [`Self::finish`], for a claim that another process has passed on.
    pub fn finish_claim(claim: impl Into<String>) -> Self {
        Self::of(Ok(Kind::Finish(pb::FinishOperation { claim: claim.into() })))
    }
}

/// The builder of [`Op::enqueue`].
#[derive(Debug, Clone)]
#[must_use]
pub struct EnqueueOp {
    error: ArgumentError,
    message: pb::EnqueueOperation,
}

impl From<EnqueueOp> for Op {
    fn from(operation: EnqueueOp) -> Self {
        Self::of(operation.error.or(Kind::Enqueue(operation.message)))
    }
}

impl EnqueueOp {
    fn new(queue: String, value: Result<String>) -> Self {
        let mut error = ArgumentError::default();
        let value = error.check(value).unwrap_or_default();
        Self { error, message: pb::EnqueueOperation { queue, value, ..Default::default() } }
    }

    /// Makes the job due after this time, which is rounded up to whole seconds.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.message.delay = self.error.check(seconds(delay)).unwrap_or_default();
        self
    }

    /// Sets the number of deliveries after which a failed job becomes a dead letter. The default is 10.
    pub fn max_deliveries(mut self, deliveries: u32) -> Self {
        self.message.max_deliveries = Some(deliveries);
        self
    }

    /// Sets the time until the job returns after its first failure. The default is 5 seconds.
    pub fn backoff(mut self, backoff: Duration) -> Self {
        self.message.backoff = self.error.check(seconds(backoff));
        self
    }
}
