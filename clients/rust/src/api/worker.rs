//! The worker loop of a queue.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::request::{Call, seconds};
use super::{Client, Error, Job, Result};
use crate::raw::{JobOutcome, WorkOptions};

impl Client {
    /// Returns a worker, which runs a handler for each job of `queue`.
    ///
    /// ```
    /// # use kvstore_client::{JobError, Op};
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// # let shutdown = tokio::sync::Notify::new();
    /// client.enqueue("receipts", "ada@example.com").await?;
    /// let handler = async |job: kvstore_client::Job| -> Result<(), JobError> {
    ///     println!("sending a receipt to {}", job.json::<String>()?);
    ///     client.txn().then(Op::finish(&job)).then(Op::add("receipts-sent", 1)).await?;
    /// #   shutdown.notify_one();
    ///     Ok(())
    /// };
    /// client.work("receipts").concurrency(8).run(handler, shutdown.notified()).await?;
    /// # Ok(()) });
    /// ```
    pub fn work(&self, queue: impl Into<String>) -> Worker {
        let options = WorkOptions { queue: queue.into(), concurrency: 1, ttl: 30 };
        Worker { call: self.call(), options }
    }
}

/// The builder of [`Client::work`].
#[derive(Debug, Clone)]
#[must_use = "a worker does nothing until it is run"]
pub struct Worker {
    call: Call,
    options: WorkOptions,
}

impl Worker {
    /// Runs up to this many handlers at once. The default is 1.
    pub fn concurrency(mut self, handlers: usize) -> Self {
        let invalid = || Error::invalid("INVALID_REQUEST", "the concurrency must be at least 1");
        self.call.check((handlers > 0).then_some(()).ok_or_else(invalid));
        self.options.concurrency = handlers;
        self
    }

    /// Sets the time after which the jobs of a dead worker are delivered again. The default is 30 seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = self.call.check(seconds(ttl)).unwrap_or_default();
        self
    }

    /// Handles jobs until `stop` completes, and then waits for the running handlers.
    ///
    /// The worker finishes a job when its handler succeeds, unless the handler has done that with
    /// [`Op::finish`](crate::Op::finish). It drops a handler whose claim is lost. Handlers run in the
    /// caller's task together with the renewals, so they must not block.
    pub async fn run<F: Future<Output = Result<(), JobError>>>(
        self,
        mut handler: impl FnMut(Job) -> F,
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        let handle = |job, lost: CancellationToken| {
            let job = Job::new(job);
            let progress = Arc::clone(&job.progress);
            let handled = handler(job);

            async move {
                // The handler's own finish also ends the claim, which must not cancel the handler.
                let cancelled = async {
                    lost.cancelled().await;
                    if progress.is_finishing.load(Ordering::Acquire) {
                        pending::<()>().await;
                    }
                };
                let result = tokio::select! {
                    biased;
                    result = handled => result,
                    () = cancelled => return JobOutcome::Ended,
                };

                match result {
                    Ok(()) if progress.is_finished.load(Ordering::Acquire) => JobOutcome::Ended,
                    Ok(()) => JobOutcome::Done,
                    Err(JobError { message, is_permanent }) => {
                        JobOutcome::Failed { error: message, permanent: is_permanent }
                    }
                }
            }
        };
        Ok(self.call.client()?.work(&self.options, handle, stop).await?)
    }
}

/// Why a job has failed. `?` converts any error into one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobError {
    pub(super) message: String,
    pub(super) is_permanent: bool,
}

impl JobError {
    /// Returns an error after which the job is delivered again, if it has deliveries left.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_permanent: false }
    }

    /// Returns an error that makes the job a dead letter at once.
    pub fn permanent(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_permanent: true }
    }
}

impl<E: std::error::Error> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::new(error.to_string())
    }
}
