//! Proposes the steps that copy rows into a shard during a resharding or a backup restore.

use std::time::Duration;

use kvstore_core::command::{Change, Command, Outcome, Split};
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::{Instant, sleep, timeout_at};

use super::ShardRoute;
use crate::raft::replica::RETRY_PAUSE;

/// The pause before resending rows to an overloaded leader or a full disk. Leaders query their free
/// space this often.
const RESEND_PAUSE: Duration = Duration::from_millis(100);

/// The lowest expected throughput. A link of 1 Mbit/s can carry each byte seven times at this rate,
/// which covers forwarding and replication.
const BYTES_PER_SECOND_MIN: u32 = 16 << 10;

/// How often a resharding sends a step. The timeout doubles each time.
const PERSISTENT_TRIES: u32 = 3;

impl ShardRoute {
    /// Commits one step of a split or restore to the shard's log. Steps are idempotent, so a failed
    /// proposal is retried until the timeout `patience` expires. A step that is queued or in flight
    /// gets additional time for its size.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if a later attempt to copy rows has begun; the errors of
    /// [`ShardRoute::propose_command`].
    pub async fn take_step(&self, step: Split, patience: Duration) -> Result<()> {
        self.commit_step(Change::Split(step).into(), patience).await
    }

    /// Like [`Self::take_step`], but outlasts several elections, because a failure restarts a
    /// resharding. `total_bytes` is the size of all steps that share the links with this step.
    pub(crate) async fn commit_persistently(
        &self,
        step: Change,
        patience: Duration,
        total_bytes: usize,
    ) -> Result<()> {
        check_accepted(&self.persistent_outcome(step, patience, total_bytes).await?)
    }

    /// Like [`Self::commit_persistently`], but returns any outcome.
    pub(crate) async fn persistent_outcome(
        &self,
        step: Change,
        mut patience: Duration,
        total_bytes: usize,
    ) -> Result<Outcome> {
        let command = Command::from(step);
        let mut tries = 1;
        loop {
            let error = match self.commit_with_retries(command.clone(), patience, total_bytes).await
            {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            if tries == PERSISTENT_TRIES || error.reason() == Reason::DiskFull {
                return Err(error);
            }

            tries += 1;
            patience *= 2;
        }
    }

    /// Proposes the command again only after the previous proposal has failed, because a second copy
    /// would compete with the first for bandwidth.
    async fn commit_with_retries(
        &self,
        command: Command,
        patience: Duration,
        total_bytes: usize,
    ) -> Result<Outcome> {
        let transfer_time = Self::transfer_time(total_bytes.max(command.change.size_bytes()));
        let deadline = Instant::now() + patience + transfer_time;

        // Retries are timed from the first failure, so that a slow step survives an election.
        let mut first_failure = None;
        let mut may_retry = || {
            let now = Instant::now();
            now < deadline.min(*first_failure.get_or_insert(now) + patience)
        };

        let mut disk_full = None;
        loop {
            let answer = match self.propose_command(command.clone()) {
                Ok(ticket) => timeout_at(deadline, ticket).await.unwrap_or_else(|_| {
                    Err(Error::new(Reason::NoLeader, "a shard did not answer in time"))
                }),
                Err(error) => Err(error),
            };

            match answer {
                Ok(outcome) => return Ok(outcome),
                Err(error) if self.was_split() => return Err(error),
                Err(error) if error.reason() == Reason::Overloaded && Instant::now() < deadline => {
                    sleep(RESEND_PAUSE).await;
                }
                // The last try may time out, which must not hide a full disk.
                Err(error) if !may_retry() => return Err(disk_full.unwrap_or(error)),
                Err(error) if error.reason() == Reason::DiskFull => {
                    disk_full = Some(error);
                    sleep(RESEND_PAUSE).await;
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
}

fn check_accepted(outcome: &Outcome) -> Result<()> {
    if matches!(outcome, Outcome::Split { done: true } | Outcome::Done | Outcome::HistoryTime(_)) {
        return Ok(());
    }

    let message = "this attempt to copy records into the shard was superseded by a newer attempt";
    Err(Error::new(Reason::FailedPrecondition, message))
}

impl ShardRoute {
    /// Like [`ShardRoute::take_step`], for any idempotent command.
    ///
    /// # Errors
    ///
    /// As [`ShardRoute::take_step`].
    pub async fn commit_step(&self, command: Command, patience: Duration) -> Result<()> {
        check_accepted(&self.commit_with_retries(command, patience, 0).await?)
    }

    /// Returns how long the narrowest supported link needs for `bytes`. Timeouts grow by this much
    /// where progress is not observable, for example because another node replicates the data.
    pub fn transfer_time(bytes: usize) -> Duration {
        Duration::from_secs(bytes as u64) / BYTES_PER_SECOND_MIN
    }
}
