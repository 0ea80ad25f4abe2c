//! Rewrites a transaction's enqueues and finishes as puts, deletes and conditions, and their results back.

use std::collections::BTreeMap;

use kvstore_core::command::Txn;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, RequestId, RequestLimits};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::router::{Claim, ENVELOPE_BYTES, JobId, Name, NewJob};
use kvstore_net::proto::v1::{
    self, DeleteOperation, EnqueueOperation, EnqueueResult, FinishResult, PutOperation,
    TxnResponse, operation, operation_result, put_operation,
};

use super::txn::{OPERATIONS, OTHERWISE, within};
use super::validate::{self, number};

const DAY: u32 = 24 * 3_600;

/// The size of a new job's document without its value.
const NEW_JOB_BYTES: usize = 128;

/// The job operations of one transaction.
#[derive(Default)]
pub(super) struct JobOperations {
    /// The jobs to enqueue, by their placeholders.
    new_jobs: BTreeMap<Key, NewJob>,
    claims: Vec<Claim>,
    /// The number of the request's own conditions, which those of the claims follow.
    conditions: usize,
    /// The results of the rewritten operations, with their positions in each branch.
    results: [Vec<(usize, operation_result::Kind)>; 2],
}

impl JobOperations {
    /// Rewrites the job operations in both branches of a transaction.
    pub(super) fn rewrite(
        branches: [&mut [v1::Operation]; 2],
        request_id: Option<&RequestId>,
        limits: &RequestLimits,
    ) -> Result<Self> {
        let mut jobs = Self::default();
        for (branch, operations) in branches.into_iter().enumerate() {
            for (position, operation) in (0..).zip(operations) {
                let result = jobs.rewrite_one(&mut operation.kind, branch, request_id, limits);
                let list = [OPERATIONS, OTHERWISE][branch];
                if let Some(result) = result.map_err(|error| within(list, position, &error))? {
                    jobs.results[branch].push((position as usize, result));
                }
            }
        }
        Ok(jobs)
    }

    /// Returns the result of `kind` if it is a job operation.
    fn rewrite_one(
        &mut self,
        kind: &mut Option<operation::Kind>,
        branch: usize,
        request_id: Option<&RequestId>,
        limits: &RequestLimits,
    ) -> Result<Option<operation_result::Kind>> {
        // A lost claim is a failed condition, which selects the second branch.
        let is_write = !matches!(kind, Some(operation::Kind::Get(_)));
        let is_finish = matches!(kind, Some(operation::Kind::Finish(_)));
        if branch == 1 && (is_finish || (is_write && !self.claims.is_empty())) {
            let message = "a finish belongs in operations, and otherwise may then only read";
            return Err(Error::new(Reason::InvalidRequest, message));
        }

        let (rewritten, result) = match kind {
            Some(operation::Kind::Enqueue(enqueue)) => {
                let id = JobId::new(request_id, self.new_jobs.len(), enqueue.value.as_bytes());
                let job = checked_job(enqueue, id, limits)?;
                let put = PutOperation {
                    key: job.placeholder().into_string(),
                    content: Some(put_operation::Content::Value(std::mem::take(
                        &mut enqueue.value,
                    ))),
                    ..PutOperation::default()
                };

                self.new_jobs.insert(job.placeholder(), job);
                let result = EnqueueResult { id: id.to_string() };
                (operation::Kind::Put(put), operation_result::Kind::Enqueue(result))
            }
            Some(operation::Kind::Finish(finish)) => {
                let claim = Claim::parse(&finish.claim)?;
                let delete = DeleteOperation { key: claim.key().into_string() };

                self.claims.push(claim);
                (operation::Kind::Delete(delete), operation_result::Kind::Finish(FinishResult {}))
            }
            _ => return Ok(None),
        };
        *kind = Some(rewritten);
        Ok(Some(result))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.results.iter().all(Vec::is_empty)
    }

    /// Returns the bytes that the documents of the new jobs add to their values.
    pub(super) fn added_bytes(&self) -> usize {
        self.new_jobs.len() * NEW_JOB_BYTES
    }

    /// Makes `txn` conditional on the claims, and returns the jobs to enqueue.
    pub(super) fn attach_to(&mut self, txn: &mut Txn) -> BTreeMap<Key, NewJob> {
        self.conditions = txn.conditions.len();
        if !injected_bugs::is(Bug::UncheckedClaim) {
            txn.conditions.extend(self.claims.iter().map(Claim::condition));
        }
        std::mem::take(&mut self.new_jobs)
    }

    /// Converts the response of the rewritten transaction.
    pub(super) fn restore(self, mut response: TxnResponse) -> Result<TxnResponse> {
        let claim_of = |failed: &u32| (*failed as usize).checked_sub(self.conditions);
        if let Some(lost) = response.failed_conditions.iter().find_map(claim_of) {
            return Err(self.claims[lost].lost());
        }

        let [of_operations, of_otherwise] = self.results;
        for (position, result) in if response.succeeded { of_operations } else { of_otherwise } {
            response.results[position].kind = Some(result);
        }
        Ok(response)
    }
}

fn checked_job(request: &EnqueueOperation, id: JobId, limits: &RequestLimits) -> Result<NewJob> {
    let (bytes, bytes_max) =
        (request.value.len(), limits.value_bytes.saturating_sub(ENVELOPE_BYTES));
    if bytes > bytes_max {
        return Err(Error::limit(
            "kvstore.limits.value-size",
            "the job",
            bytes_max,
            bytes,
            "bytes",
        ));
    }
    validate::embeddable(&request.value)?;

    Ok(NewJob {
        queue: Name::new(&request.queue, "queue")?,
        id,
        delay: number("delay", request.delay, 0..=366 * DAY)?,
        max_deliveries: number("max_deliveries", request.max_deliveries.unwrap_or(10), 1..=1_000)?,
        backoff: number("backoff", request.backoff.unwrap_or(5), 0..=DAY)?,
    })
}
