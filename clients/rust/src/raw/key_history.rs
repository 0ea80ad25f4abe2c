//! The calls of `HistoryService` and `PastStateService`.

use tokio::time::{Instant, sleep_until};
use tonic::Code;

use super::query::{POLL_INTERVAL_FIRST, POLL_INTERVAL_MAX, failed_precondition};
use super::{Channel, Client, Failure, RESPONSE_BYTES_MAX, request_id, service_calls};
use crate::proto::v1 as pb;
use crate::proto::v1::history_service_client::HistoryServiceClient;
use crate::proto::v1::past_state_service_client::PastStateServiceClient;

impl Client {
    service_calls! {
        history;
        /// Returns the history policies.
        pub fn list_history_policies: list_history_policies(ListHistoryPoliciesRequest) -> ListHistoryPoliciesResponse, read;
        /// Reads one page of the versions of a key or a prefix.
        pub fn list_versions: list_versions(ListVersionsRequest) -> ListVersionsResponse, read;
        pub(super) fn plan_rollback_page: plan_rollback(PlanRollbackRequest) -> PlanRollbackResponse, read;
        fn send_get_version: get_version(GetVersionRequest) -> GetVersionResponse, read;
        fn send_rollback: rollback(RollbackRequest) -> RollbackResponse, hedged_write;
        /// Creates or changes a history policy, which may not be ready yet. Idempotent.
        pub fn enable_history:  enable_history(EnableHistoryRequest) -> EnableHistoryResponse, write;
        /// Removes a policy and its history. Idempotent, but `disabled` may be false after a retry.
        pub fn disable_history: disable_history(DisableHistoryRequest) -> DisableHistoryResponse, write;
        /// Deletes the past versions of a key. `purged` may be too low after a retry.
        pub fn purge_history: purge_history(PurgeHistoryRequest) -> PurgeHistoryResponse, write;
    }

    service_calls! {
        past_states;
        /// Reads a key, or one page of a prefix, as it was at a past time.
        pub fn read_at: read_at(ReadAtRequest) -> ReadAtResponse, read;
        /// Counts one page of the versions that a purge or lower limits would delete.
        pub fn count_versions: count_versions(CountVersionsRequest) -> CountVersionsResponse, read;
    }

    /// Deletes the past versions of all keys with `prefix`, page by page, and returns their number.
    pub async fn purge_history_prefix(&self, prefix: String) -> Result<u64, Failure> {
        let mut request = pb::PurgeHistoryRequest { prefix: Some(prefix), ..Default::default() };
        let mut purged = 0;
        loop {
            let page = self.purge_history(request.clone()).await?;
            purged += u64::from(page.purged);
            if page.next_page_token.is_empty() {
                return Ok(purged);
            }
            request.page_token = page.next_page_token;
        }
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
                    let mut policies = list.policies.into_iter();
                    let found = policies
                        .find(|it| it.prefix == policy.prefix && it.pattern == policy.pattern);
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

fn past_states(channel: Channel) -> PastStateServiceClient<Channel> {
    PastStateServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn not_ready(prefix: &str) -> Failure {
    let message = format!("the history of {prefix:?} is not ready yet; its backfill continues");
    Failure::new(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", message, false)
}

fn disabled(prefix: &str) -> Failure {
    failed_precondition(format!("the history of {prefix:?} was disabled before it was ready"))
}
