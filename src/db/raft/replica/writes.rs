//! The leader's write path, which proposes a batch of commands as one log entry.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::command::encode_proposal_with;
use kvstore_core::telemetry::EntryTimings;
use kvstore_storage::util::time::Timestamp;
use openraft::errors::ClientWriteError;
use tokio::time::Instant;

use super::Replica;
use crate::raft::queued::QueuedCommands;
use crate::raft::responder::{EntryResult, Responder};
use crate::raft::types::Outcomes;

/// The reason why proposing a log entry returned no command outcomes.
pub(crate) enum AppendFailure {
    /// The entry is definitely not in the log.
    NotAppended,
    /// The entry may be in the log.
    Lost(String),
}

impl Replica {
    /// Lets a new commit index wait that much longer for an entry to carry it (`commits.rs`).
    pub(crate) fn expect_next_entry_within(&self, interval: Duration) {
        self.commit_wanted.set_entry_interval(interval);
    }

    /// Proposes `commands` as one entry. Entries are appended in call order. The returned future
    /// resolves to the outcomes and the entry's stage timings. Commands that do not fit on the disk
    /// are rejected, and removed from `commands`.
    pub(crate) async fn submit(
        &self,
        commands: &mut Vec<QueuedCommands>,
    ) -> impl Future<Output = Result<(Outcomes, EntryTimings), AppendFailure>> + Send + use<> {
        self.wake_leader().await;
        let is_ready = self.wait_for_clock().await
            && self.led_term().is_some_and(|term| self.clock_is_ready(term));

        let proposed = if is_ready && let Some((stamp, reservation)) = self.admit(commands).await {
            let in_flight = Arc::clone(&self.proposing).read_owned().await;
            Some((self.propose(stamp, commands).await, reservation, in_flight))
        } else {
            None
        };

        async move {
            let (outcome, _reservation, _in_flight) = proposed.ok_or(AppendFailure::NotAppended)?;
            outcome.await
        }
    }

    /// As [`Self::submit`], for a leader that is awake and has determined the group's time.
    pub(super) async fn propose(
        &self,
        stamp: Timestamp,
        commands: &[QueuedCommands],
    ) -> impl Future<Output = Result<(Outcomes, EntryTimings), AppendFailure>> + Send + use<> {
        let taken = Instant::now();
        let all = commands.iter().flat_map(QueuedCommands::commands);
        let proposal = encode_proposal_with(stamp, self.state.rules(), all);

        let (responder, outcome) = Responder::new();
        let submitted = match self.raft() {
            Ok(raft) => raft.client_write_ff(proposal, Some(responder)).await.is_ok(),
            // This replica is standalone, so its commands must go through a committer.
            Err(_) => false,
        };

        let log = self.log.clone();
        async move {
            if !submitted {
                // openraft's task had ended and never saw the entry.
                return Err(AppendFailure::NotAppended);
            }
            let Ok(EntryResult { result, committed, ended }) = outcome.await else {
                return Err(AppendFailure::Lost(
                    "the shard's replica stopped on this node".to_owned(),
                ));
            };

            match result {
                Ok(response) => {
                    let (index, committed) = committed.unwrap_or((response.log_id.index, ended));
                    let durable = log.durable_since(index).unwrap_or(committed);
                    Ok((response.data, EntryTimings::new(taken, durable, committed, ended)))
                }
                Err(ClientWriteError::ForwardToLeader(_)) => Err(AppendFailure::NotAppended),
                Err(error) => Err(AppendFailure::Lost(error.to_string())),
            }
        }
    }
}
