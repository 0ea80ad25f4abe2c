//! The calls of `HistoryService`.

use tokio::time::{Instant, sleep_until};
use tonic::Code;

use super::query::{POLL_INTERVAL_FIRST, POLL_INTERVAL_MAX, failed_precondition};
use super::version::{KEY_HISTORY_VERSION, versioned_calls};
use super::{Channel, Client, Failure, RESPONSE_BYTES_MAX, request_id};
use crate::proto::working::v1 as pb;
use crate::proto::working::v1::history_service_client::HistoryServiceClient;

impl Client {
    versioned_calls! {
        history, KEY_HISTORY_VERSION;
        /// Creates or changes a history policy, which may not be ready yet. Idempotent.
        pub fn enable_history: enable_history(EnableHistoryRequest) -> EnableHistoryResponse, write;
        /// Removes a policy and its history. Idempotent, but `disabled` may be false after a retry.
        pub fn disable_history: disable_history(DisableHistoryRequest) -> DisableHistoryResponse, write;
        /// Returns the history policies.
        pub fn list_history_policies: list_history_policies(ListHistoryPoliciesRequest) -> ListHistoryPoliciesResponse, read;
        /// Reads one page of the versions of a key or a prefix.
        pub fn list_versions: list_versions(ListVersionsRequest) -> ListVersionsResponse, read;
        /// Deletes the past versions of a key. `purged` may be too low after a retry.
        pub fn purge_history: purge_history(PurgeHistoryRequest) -> PurgeHistoryResponse, write;
        pub(super) fn plan_rollback_page: plan_rollback(PlanRollbackRequest) -> PlanRollbackResponse, read;
        fn send_get_version: get_version(GetVersionRequest) -> GetVersionResponse, read;
        fn send_rollback: rollback(RollbackRequest) -> RollbackResponse, write;
    }

    /// Reads one version of a key. Returns `None` if the history does not have that version.
    pub async fn get_version(
        &self,
        request: pb::GetVersionRequest,
    ) -> Result<Option<pb::KeyVersion>, Failure> {
        match self.send_get_version(request).await {
            Err(failure) if failure.reason == "KEY_NOT_FOUND" => Ok(None),
            other => other.map(|response| response.version),
        }
    }

    /// Writes past versions again, atomically. Adds a `request_id` if there is none.
    pub async fn rollback(
        &self,
        mut request: pb::RollbackRequest,
    ) -> Result<pb::RollbackResponse, Failure> {
        request.request_id.get_or_insert_with(request_id);
        self.send_rollback(request).await
    }

    /// Polls until `policy` is ready, and returns its final state. `report` receives the transient
    /// failures.
    ///
    /// The wait outlasts elections and restarts. It ends early only after a final error, if the
    /// policy is removed, or at the deadline of [`Self::with_deadline`].
    pub async fn wait_for_history(
        &self,
        mut policy: pb::HistoryPolicy,
        mut report: impl FnMut(&Failure),
    ) -> Result<pb::HistoryPolicy, Failure> {
        let mut interval = POLL_INTERVAL_FIRST;
        while !policy.ready {
            let next_poll = Instant::now() + interval;
            if let Some(deadline) = self.deadline.filter(|deadline| *deadline <= next_poll) {
                self.shared.closed.run_until_cancelled(sleep_until(deadline)).await;
                return Err(not_ready(&policy.prefix));
            }
            self.shared.closed.run_until_cancelled(sleep_until(next_poll)).await;
            interval = POLL_INTERVAL_MAX.min(interval * 2);

            match self.list_history_policies(pb::ListHistoryPoliciesRequest::default()).await {
                Ok(list) => {
                    let found = list.policies.into_iter().find(|it| it.prefix == policy.prefix);
                    policy = found.ok_or_else(|| disabled(&policy.prefix))?;
                }
                Err(failure) if failure.is_transient() || failure.is_timeout() => report(&failure),
                Err(failure) => return Err(failure),
            }
        }
        Ok(policy)
    }
}

fn history(channel: Channel) -> HistoryServiceClient<Channel> {
    HistoryServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn not_ready(prefix: &str) -> Failure {
    let message = format!("the history of {prefix:?} is not ready yet; its backfill continues");
    Failure::new(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", message, false)
}

fn disabled(prefix: &str) -> Failure {
    failed_precondition(format!("the history of {prefix:?} was disabled before it was ready"))
}
