//! The operations of `QueueService`. `job_operations.rs` has those of transactions.

use std::collections::BTreeSet;

use kvstore_core::access::{Caller, Grant, Permission, allow};
use kvstore_core::cluster::Capability;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::beyond_prefix;
use kvstore_db::router::{Claim, JobId, Name, Offer, QUEUES_ROOT, Router, queue_prefix};
use kvstore_net::proto::v1::{
    ClaimJobsRequest, ClaimJobsResponse, FailJobRequest, FailJobResponse, ListQueuesRequest,
    ListQueuesResponse, RenewClaimsRequest, RenewClaimsResponse, RetryDeadJobsRequest,
    RetryDeadJobsResponse,
};
use kvstore_storage::engine::KeyRange;

use super::validate::{self, number};
use crate::{Api, call::Call};

/// The most jobs of a claim or a renewal.
const JOBS_MAX: u32 = 100;

/// The jobs of a claim fit into this size, unless the first is larger.
const CLAIM_BYTES: usize = 1 << 20;

/// The memory of a call that reads a page of jobs and writes it again.
const PAGE_COPIES_BYTES: usize = 2 << 20;

impl Api {
    /// Claims due jobs, and waits if there are none.
    pub async fn claim_jobs(
        &self,
        request: ClaimJobsRequest,
        call: Call,
    ) -> Result<ClaimJobsResponse> {
        self.observed(Rpc::ClaimJobs, call.subject(&request.queue), async {
            let queue = Name::new(&request.queue, "queue")?;
            let mut caller = call.caller.clone();
            let router = self.router_for_queue(&queue, &caller)?;

            let limit = number("limit", request.limit.unwrap_or(1), 1..=JOBS_MAX)? as usize;
            let ttl = claim_ttl(request.ttl)?;
            // A dispatcher learns of a job shortly after its commit, so a claim always waits a little.
            let wait = request.wait.map(|wait| number("wait", wait, 1..=u32::MAX)).transpose()?;

            let poll = self.long_poll(wait, &call)?;
            loop {
                let offers = router.queues().offers(&queue, (limit, CLAIM_BYTES), poll.until);
                let offers = poll.wait(offers).await?;
                if caller.name().is_some() {
                    self.renew(&mut caller)?;
                }
                let router = self.router_for_queue(&queue, &caller)?;

                let mut jobs = Vec::new();
                if !offers.is_empty() {
                    let bytes = offers.iter().map(Offer::bytes).sum::<usize>();
                    call.memory.reserve_response(2 * bytes, poll.deadline()).await?;
                    let router = router.attributed(self.attribution(&caller)?);
                    jobs = router.queues().claim(&queue, offers, ttl, poll.deadline()).await?;
                }

                let response = call.memory.settle(ClaimJobsResponse { jobs });
                if !response.jobs.is_empty() || poll.is_over() {
                    return Ok(response);
                }
            }
        })
        .await
    }

    /// Extends claims.
    pub async fn renew_claims(
        &self,
        request: RenewClaimsRequest,
        call: Call,
    ) -> Result<RenewClaimsResponse> {
        let first = request.claims.first().map(String::as_str);
        self.observed(Rpc::RenewClaims, call.subject_of_many(first, request.claims.len()), async {
            let mut router = self.router(allow(&call.caller, Permission::Known)?);
            let ttl = claim_ttl(request.ttl)?;
            number("claims", request.claims.len(), 0..=JOBS_MAX as usize)?;

            let claims = request.claims.iter().map(|claim| Claim::parse(claim));
            let claims = claims.collect::<Result<Vec<_>>>()?;
            for claim in &claims {
                router = self.router_for_queue(claim.queue(), &call.caller)?;
            }

            let router = router.attributed(self.attribution(&call.caller)?);
            let lost = router.queues().renew(claims, ttl, self.limits().value_bytes, call.deadline);
            Ok(RenewClaimsResponse { lost: lost.await?.iter().map(Claim::to_string).collect() })
        })
        .await
    }

    /// Ends a claim without finishing its job.
    pub async fn fail_job(&self, request: FailJobRequest, call: Call) -> Result<FailJobResponse> {
        self.observed(Rpc::FailJob, call.subject(&request.claim), async {
            let claim = Claim::parse(&request.claim)?;
            let router = self.router_for_queue(claim.queue(), &call.caller)?;
            call.memory.reserve_response(2 * self.limits().value_bytes, call.deadline).await?;

            let router = router.attributed(self.attribution(&call.caller)?);
            let dead =
                router.queues().fail(&claim, &request.error, request.permanent, call.deadline);
            Ok(call.memory.settle(FailJobResponse { dead: dead.await? }))
        })
        .await
    }

    /// Enqueues one page of dead letters again.
    pub async fn retry_dead_jobs(
        &self,
        request: RetryDeadJobsRequest,
        call: Call,
    ) -> Result<RetryDeadJobsResponse> {
        self.observed(Rpc::RetryDeadJobs, call.subject(&request.queue), async {
            let queue = Name::new(&request.queue, "queue")?;
            let router = self.router_for_queue(&queue, &call.caller)?;
            validate::batch_entries(request.ids.len(), self.limits().batch_entries)?;
            validate::bound(&request.page_token, "page_token", self.limits())?;
            let ids = request.ids.iter().map(|id| job_id(id)).collect::<Result<BTreeSet<_>>>()?;
            call.memory.reserve_response(PAGE_COPIES_BYTES, call.deadline).await?;

            let router = router.attributed(self.attribution(&call.caller)?);
            let (retried, next_page_token) = router
                .queues()
                .retry_dead(&queue, &ids, &request.page_token, call.deadline)
                .await?;
            let retried = u32::try_from(retried).expect("a page is short");
            Ok(call.memory.settle(RetryDeadJobsResponse { retried, next_page_token }))
        })
        .await
    }

    /// Counts the jobs of one queue, or of a page of all queues. A page token is a queue's name.
    pub async fn list_queues(
        &self,
        request: ListQueuesRequest,
        call: Call,
    ) -> Result<ListQueuesResponse> {
        self.observed(Rpc::ListQueues, call.subject(&request.queue), async {
            let name =
                |text: &str, field| (!text.is_empty()).then(|| Name::new(text, field)).transpose();
            let (only, after) =
                (name(&request.queue, "queue")?, name(&request.page_token, "page_token")?);
            if only.is_some() && after.is_some() {
                return Err(Error::new(
                    Reason::InvalidPageToken,
                    "a single queue has only one page",
                ));
            }

            let prefix = only.as_ref().map_or_else(|| QUEUES_ROOT.to_owned(), queue_prefix);
            let granted = allow(&call.caller, Permission::Observe)
                .or_else(|_| allow_reading(&call.caller, &prefix))?;
            let router = self.router(granted);
            self.require_capability(Capability::Queues, "queues")?;
            call.memory.reserve_response(CLAIM_BYTES, call.deadline).await?;

            let (queues, has_more) = match &only {
                Some(queue) => (vec![router.queues().count(queue, call.deadline).await?], false),
                None => router.queues().list(after.as_ref(), call.deadline).await?,
            };
            let last = queues.last().filter(|_| has_more);
            let next_page_token = last.map_or_default(|queue| queue.name.clone());
            Ok(call.memory.settle(ListQueuesResponse { queues, next_page_token }))
        })
        .await
    }

    /// Returns the router if `caller` may read and write the keys of `queue`.
    fn router_for_queue(&self, queue: &Name, caller: &Caller) -> Result<&Router> {
        let prefix = queue_prefix(queue);
        let end = beyond_prefix(prefix.as_bytes());
        let keys = KeyRange::new(prefix.as_bytes(), end.as_deref());
        allow(caller, Permission::ReadRange(keys)).map(drop)?;
        let granted = allow(caller, Permission::WriteRange(keys))?;

        self.require_capability(Capability::Queues, "queues")?;
        Ok(self.router(granted))
    }
}

/// Authorizes reading all keys with `prefix`.
pub(super) fn allow_reading(caller: &Caller, prefix: &str) -> Result<Grant> {
    let end = beyond_prefix(prefix.as_bytes());
    allow(caller, Permission::ReadRange(KeyRange::new(prefix.as_bytes(), end.as_deref())))
}

fn claim_ttl(ttl: Option<u32>) -> Result<u32> {
    number("ttl", ttl.unwrap_or(30), 1..=12 * 3_600)
}

fn job_id(text: &str) -> Result<JobId> {
    JobId::parse(text).ok_or_else(|| {
        let message = "a job's id is malformed; it has 32 lowercase hexadecimal digits";
        Error::new(Reason::InvalidRequest, message).with("field", "ids")
    })
}
