//! Proposes the steps that copy rows into a shard during a split or a backup restore.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::ShardRoute;
use crate::command::{Change, Command, Outcome, Split};
use crate::error::{Error, Reason, Result};
use crate::raft::replica::RETRY_PAUSE;

/// The pause before resending rows to a full disk. Leaders query their free space this often.
const DISK_FULL_PAUSE: Duration = Duration::from_millis(100);

impl ShardRoute {
    /// Commits one step of a split or restore to the shard's log. Steps are idempotent, so a failed
    /// proposal is retried until the timeout `patience` expires.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if a later attempt to copy rows has begun; the errors of
    /// [`Self::propose`].
    pub async fn take_step(&self, step: Split, patience: Duration) -> Result<()> {
        if self.commit_idempotent(Change::Split(step).into(), patience).await?
            == (Outcome::Split { done: true })
        {
            return Ok(());
        }

        let message =
            "this attempt to copy records into the shard was superseded by a newer attempt";
        Err(Error::new(Reason::FailedPrecondition, message))
    }

    /// Proposes an idempotent command until it is committed, or until the timeout `patience` expires.
    pub(crate) async fn commit_idempotent(
        &self,
        command: Command,
        patience: Duration,
    ) -> Result<Outcome> {
        let deadline = Instant::now() + patience;
        let mut disk_full = None;
        loop {
            let answer = match self.propose(command.clone()) {
                Ok(ticket) => timeout_at(deadline, ticket).await.unwrap_or_else(|_| {
                    Err(Error::new(Reason::NoLeader, "a shard did not answer in time"))
                }),
                Err(error) => Err(error),
            };

            match answer {
                Ok(outcome) => return Ok(outcome),
                // The last try usually times out, which must not hide a full disk.
                Err(error) if Instant::now() >= deadline => return Err(disk_full.unwrap_or(error)),
                Err(error) if error.reason() == Reason::DiskFull => {
                    disk_full = Some(error);
                    sleep(DISK_FULL_PAUSE).await;
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
}
