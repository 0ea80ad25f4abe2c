//! Makes the backups that the cluster's schedule asks for, and removes old ones.
//!
//! The leader of the meta group does it, into its `kvstore.backup.url`. The cluster's state has the
//! schedule, the time of the newest backup and the last failure. So every node can tell them, and
//! the next leader goes on. Two leaders may overlap for a moment, and make one backup too many.
//!
//! A backup that takes longer than the interval is not followed by those that it has missed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::agent::Agent;
use super::cipher::Key;
use super::create::create_from;
use super::prune::prune;
use super::source::Source;
use super::target::BackupTarget;
use super::{BackupError, BackupSummary};
use crate::cluster::{BackupPlan, CompletedBackup, RetentionPolicy};
use crate::error::{Error, Reason, Result};
use crate::util::time::{Clock as _, SystemClock};

/// Pause between two looks at the schedule.
const LOOK_AFTER: Duration = Duration::from_secs(1);

/// Pause after a failure.
const RETRY_AFTER: Duration = Duration::from_mins(5);

/// See the [module](self).
pub struct Scheduler {
    /// The node's part in backups.
    pub agent: Agent,
    /// The kind of its engines.
    pub engine: String,
    /// The place: `kvstore.backup.url`.
    pub place: Option<String>,
    /// The file with the key that encrypts them: `kvstore.backup.key-file`.
    pub key_file: Option<PathBuf>,
}

impl Scheduler {
    /// Works until `stopping`.
    pub async fn run(self, stopping: CancellationToken) {
        let scheduler = Arc::new(self);
        let mut failed: Option<Instant> = None;
        while stopping.run_until_cancelled(sleep(LOOK_AFTER)).await.is_some() {
            let Some(due) = scheduler.due() else { continue };
            if failed.is_some_and(|failed| failed.elapsed() < RETRY_AFTER) {
                continue;
            }
            let begun = SystemClock.now();
            let made = Arc::clone(&scheduler).make_apart(due.keep, stopping.clone()).await;
            let Some((added_bytes, trouble)) = made else { return };
            let took = SystemClock.now().saturating_since(begun);
            let made = added_bytes.map(|added_bytes| CompletedBackup {
                begun_ms: begun.as_millis(),
                took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
                added_bytes,
            });
            failed = made.is_none().then(Instant::now);
            if let Some(trouble) = &trouble {
                tracing::error!("the backup by the schedule failed: {trouble}");
            }
            let noted = scheduler.note(made, trouble);
            if let Some(Err(error)) = stopping.run_until_cancelled(noted).await {
                tracing::warn!(%error, "the cluster was not told of the last backup");
            }
        }
    }

    /// Returns the schedule if this node has to make a backup now.
    fn due(&self) -> Option<BackupPlan> {
        let meta = self.agent.node().ok()?.meta();
        let backups = meta.state().filter(|_| meta.is_led_here())?.backups.clone()?;
        backups.is_due(SystemClock.now().as_millis()).then_some(backups)
    }

    /// Makes a backup on a thread of its own: it waits for disks, and encrypts. Returns the bytes
    /// that it added, if there is a new backup, and what went wrong; `None` when the node stops.
    async fn make_apart(
        self: Arc<Self>,
        keep: RetentionPolicy,
        stopping: CancellationToken,
    ) -> Option<(Option<u64>, Option<String>)> {
        let (done, made) = oneshot::channel();
        let work = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let made = match runtime {
                Ok(runtime) => {
                    runtime.block_on(stopping.run_until_cancelled(self.make_and_prune(keep)))
                }
                Err(error) => Some((None, Some(error.to_string()))),
            };
            // The node must be free of this thread when it hears of its end.
            drop(self);
            let _ = done.send(made);
        };
        match std::thread::Builder::new().name("backup".to_owned()).spawn(work) {
            Ok(_) => made.await.unwrap_or_else(|_| Some((None, Some("it panicked".to_owned())))),
            Err(error) => Some((None, Some(format!("no thread for it: {error}")))),
        }
    }

    /// Old backups that stay are no reason to make another one at once.
    async fn make_and_prune(&self, keep: RetentionPolicy) -> (Option<u64>, Option<String>) {
        let (place, added) = match self.make().await {
            Ok(made) => made,
            Err(trouble) => return (None, Some(trouble.to_string())),
        };
        tracing::info!(
            name = added.name,
            keys = added.contents.keys(),
            new_bytes = added.new_bytes,
            "made a backup by the schedule"
        );
        let added_bytes = Some(added.new_bytes);
        if keep == RetentionPolicy::default() {
            return (added_bytes, None);
        }
        let pruned = prune(&place, keep, false).await;
        let trouble = pruned.err().map(|error| format!("old backups were not removed: {error}"));
        (added_bytes, trouble)
    }

    async fn make(&self) -> Result<(BackupTarget, BackupSummary), BackupError> {
        let Some(place) = &self.place else {
            let message = format!("kvstore.backup.url is not set on {}", self.agent.node()?.name());
            return Err(Error::new(Reason::FailedPrecondition, message).into());
        };
        let key = self.key_file.as_deref().map(Key::read).transpose()?;
        let place = BackupTarget::open(place, key).await?;
        let source = Source::Node(&self.agent, &self.engine);
        let added = create_from(&source, &place, None, &()).await?;
        Ok((place, added))
    }

    /// Tells the cluster how it went.
    async fn note(&self, made: Option<CompletedBackup>, trouble: Option<String>) -> Result<()> {
        let meta = self.agent.node()?.meta();
        meta.change(|state| {
            state.note_backup(made, trouble.clone());
            Ok(())
        })
        .await
    }
}
