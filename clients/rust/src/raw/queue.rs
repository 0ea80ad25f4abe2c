//! The calls of `QueueService`, and the worker loop.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Fuse, FusedFuture as _};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::long_poll::{LOOP_WAIT, outlasting};
use super::{Channel, Client, Failure, RESPONSE_BYTES_MAX, service_calls};
use crate::proto::v1 as pb;
use crate::proto::v1::queue_service_client::QueueServiceClient;

pub(super) const CLAIM_LOST: &str = "CLAIM_LOST";

/// The most jobs that a node hands out in one call.
const CLAIM_JOBS_MAX: usize = 100;

/// The settings of [`Client::work`].
#[derive(Debug, Clone)]
pub struct WorkOptions {
    /// The queue's name.
    pub queue: String,
    /// The most handlers that run at once, at least 1.
    pub concurrency: usize,
    /// Seconds after which the claim of a dead worker ends.
    pub ttl: u32,
}

/// What a handler has done with its job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobOutcome {
    /// The job is done, and the loop must finish it.
    Done,
    /// The handler has finished the job in a transaction, or has lost its claim.
    Ended,
    /// The job has failed.
    Failed {
        /// The cause.
        error: String,
        /// True if another delivery cannot succeed.
        permanent: bool,
    },
}

impl Client {
    service_calls! {
        queues;
        /// Extends claims. Idempotent.
        pub fn renew_claims: renew_claims(RenewClaimsRequest) -> RenewClaimsResponse, hedged_write;
        /// Ends a claim without finishing its job. A retry may fail with `CLAIM_LOST`.
        pub fn fail_job: fail_job(FailJobRequest) -> FailJobResponse, write;
        /// Enqueues one page of dead letters again. After a retry, `retried` may be too low.
        pub fn retry_dead_jobs: retry_dead_jobs(RetryDeadJobsRequest) -> RetryDeadJobsResponse, write;
        /// Counts the jobs of one queue, or of one page of all queues.
        pub fn list_queues: list_queues(ListQueuesRequest) -> ListQueuesResponse, read;
    }

    /// Claims due jobs, and waits if there are none.
    pub async fn claim_jobs(&self, request: pb::ClaimJobsRequest) -> Result<Vec<pb::Job>, Failure> {
        let claim = |channel, request| async move { queues(channel).claim_jobs(request).await };
        Ok(self.call(self.long_poll_policy(request.wait), &request, claim).await?.jobs)
    }

    /// Enqueues the dead letters with these `ids` again, or all if there are no ids. Returns their number.
    pub async fn retry_all_dead_jobs(
        &self,
        queue: String,
        ids: Vec<String>,
    ) -> Result<u64, Failure> {
        let mut request = pb::RetryDeadJobsRequest { queue, ids, page_token: String::new() };
        let mut retried = 0;
        loop {
            let page = self.retry_dead_jobs(request.clone()).await?;
            retried += u64::from(page.retried);
            if page.next_page_token.is_empty() {
                return Ok(retried);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Counts the jobs of `queue`, or of all queues if it is empty.
    pub async fn list_all_queues(&self, queue: String) -> Result<Vec<pb::Queue>, Failure> {
        let mut request = pb::ListQueuesRequest { queue, page_token: String::new() };
        let mut queues = Vec::new();
        loop {
            let page = self.list_queues(request.clone()).await?;
            queues.extend(page.queues);
            if page.next_page_token.is_empty() {
                return Ok(queues);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Runs `handler` for each job of a queue until `stop` completes, and then waits for the running
    /// handlers. A handler's token is cancelled when its claim ends. Handlers must not block their thread,
    /// because the renewals run in the same task.
    pub async fn work<F: Future<Output = JobOutcome>>(
        &self,
        options: &WorkOptions,
        mut handler: impl FnMut(pb::Job, CancellationToken) -> F,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        assert!(options.concurrency > 0, "a worker needs a handler");
        let claim = |idle: usize| {
            let request = pb::ClaimJobsRequest {
                queue: options.queue.clone(),
                limit: u32::try_from(idle.min(CLAIM_JOBS_MAX)).ok(),
                ttl: Some(options.ttl),
                wait: Some(LOOP_WAIT),
            };
            outlasting(move || self.claim_jobs(request.clone())).fuse()
        };

        let mut stop = pin!(stop);
        let mut claiming = pin!(Fuse::terminated());
        let mut running = FuturesUnordered::new();
        let result = loop {
            if claiming.is_terminated() && running.len() < options.concurrency {
                claiming.set(claim(options.concurrency - running.len()));
            }

            tokio::select! {
                biased;
                () = &mut stop => break Ok(()),
                Some(()) = running.next() => {}
                claimed = &mut claiming => match claimed {
                    Ok(jobs) => running.extend(jobs.into_iter().map(|job| {
                        let (claim, lost) = (job.claim.clone(), CancellationToken::new());
                        self.run_job(claim, options.ttl, handler(job, lost.clone()), lost)
                    })),
                    Err(failure) => break Err(failure),
                },
            }
        };

        claiming.set(Fuse::terminated());
        while running.next().await.is_some() {}
        result
    }

    async fn run_job(
        &self,
        claim: String,
        ttl: u32,
        handled: impl Future<Output = JobOutcome>,
        lost: CancellationToken,
    ) {
        let mut handled = pin!(handled);
        let outcome = tokio::select! {
            biased;
            outcome = &mut handled => outcome,
            () = self.keep_claim(&claim, ttl) => {
                lost.cancel();
                handled.await
            }
        };

        let ended = match outcome {
            JobOutcome::Ended => return,
            JobOutcome::Done => {
                let finish =
                    pb::operation::Kind::Finish(pb::FinishOperation { claim: claim.clone() });
                let operations = vec![pb::Operation { kind: Some(finish) }];
                self.txn(pb::TxnRequest { operations, ..Default::default() }).await.map(drop)
            }
            JobOutcome::Failed { error, permanent } => {
                tracing::warn!(claim, error, "a job has failed");
                let request = pb::FailJobRequest { claim: claim.clone(), error, permanent };
                self.fail_job(request).await.map(drop)
            }
        };
        if let Err(failure) = ended {
            tracing::warn!(claim, %failure, "cannot end the claim on a job");
        }
    }

    /// Renews `claim` until it is lost.
    async fn keep_claim(&self, claim: &str, ttl: u32) {
        let request = pb::RenewClaimsRequest { claims: vec![claim.to_owned()], ttl: Some(ttl) };
        loop {
            sleep(Duration::from_secs(ttl.into()) / 3).await;
            let renewed = outlasting(|| self.renew_claims(request.clone())).await;
            if renewed.is_ok_and(|response| !response.lost.is_empty()) {
                return;
            }
        }
    }
}

fn queues(channel: Channel) -> QueueServiceClient<Channel> {
    QueueServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
