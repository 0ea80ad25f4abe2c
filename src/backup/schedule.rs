//! Runs scheduled backups and prunes old ones.
//!
//! The meta group's leader runs the backups and writes them to its own `kvstore.backup.url`. The
//! schedule, the time of the latest backup and the last failure are in the replicated cluster
//! state, so every node can report them and a new leader continues the schedule. Two leaders may
//! overlap briefly and create one extra backup.
//!
//! If a backup runs past further scheduled times, the backups due at those times are skipped.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::agent::Agent;
use super::cipher::Key;
use super::create::{Consistency, create_from};
use super::prune::prune;
use super::source::Source;
use super::target::BackupTarget;
use super::target_check::TargetSettings;
use super::{BackupError, BackupSummary};
use crate::cluster::{BackupPlan, CompletedBackup, RetentionPolicy};
use crate::error::{Error, Reason, Result};
use crate::util::time::{Clock as _, SystemClock};

/// Interval between checks of the schedule.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before a failed scheduled backup is retried.
const RETRY_AFTER: Duration = Duration::from_mins(5);

/// The background task that runs scheduled backups while this node leads the meta group.
pub struct Scheduler {
    /// The node's backup agent.
    pub agent: Agent,
    /// The name of the node's storage engine.
    pub engine: String,
    /// The backup target: `kvstore.backup.url`.
    pub place: Option<String>,
    /// The encryption key file: `kvstore.backup.key-file`.
    pub key_file: Option<PathBuf>,
}

impl Scheduler {
    /// Runs until `stopping` is cancelled.
    pub async fn run(self, stopping: CancellationToken) {
        let target = TargetSettings { url: self.place.clone(), key_file: self.key_file.clone() };
        self.agent.target().get_or_init(|| target);
        let scheduler = Arc::new(self);
        let mut failed: Option<Instant> = None;
        while stopping.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_some() {
            let Some(due) = scheduler.due() else { continue };
            if failed.is_some_and(|failed| failed.elapsed() < RETRY_AFTER) {
                continue;
            }
            let begun = SystemClock.now();
            let made = Arc::clone(&scheduler).run_on_thread(due.keep, stopping.clone()).await;
            let Some((added_bytes, trouble)) = made else { return };
            let took = SystemClock.now().saturating_since(begun);
            let made = added_bytes.map(|added_bytes| CompletedBackup {
                begun_ms: begun.as_millis(),
                took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
                added_bytes,
            });
            failed = made.is_none().then(Instant::now);
            if let Some(trouble) = &trouble {
                tracing::error!("the scheduled backup failed: {trouble}");
            }
            let noted = scheduler.note(made, trouble);
            if let Some(Err(error)) = stopping.run_until_cancelled(noted).await {
                tracing::warn!(%error, "cannot record the backup result in the cluster state");
            }
        }
    }

    /// Returns the schedule if this node has to make a backup now.
    fn due(&self) -> Option<BackupPlan> {
        let meta = self.agent.node().ok()?.meta();
        let backups = meta.state().filter(|_| meta.is_led_here())?.backups.clone()?;
        backups.is_due(SystemClock.now().as_millis()).then_some(backups)
    }

    /// Runs a backup on a dedicated thread, because it blocks on disks and encryption. Returns the
    /// bytes added, if a backup was created, and any error. Returns `None` if the node is stopping.
    async fn run_on_thread(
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
            // Release this thread's references to the node before signalling completion.
            drop(self);
            let _ = done.send(made);
        };
        match std::thread::Builder::new().name("backup".to_owned()).spawn(work) {
            Ok(_) => made
                .await
                .unwrap_or_else(|_| Some((None, Some("the backup thread panicked".to_owned())))),
            Err(error) => Some((None, Some(format!("cannot start the backup thread: {error}")))),
        }
    }

    /// Creates a backup, and then prunes old backups. A failed prune is reported, but the backup
    /// still counts as successful and is not retried early.
    async fn make_and_prune(&self, keep: RetentionPolicy) -> (Option<u64>, Option<String>) {
        let (place, added) = match self.make().await {
            Ok(made) => made,
            Err(trouble) => return (None, Some(trouble.to_string())),
        };
        tracing::info!(
            name = added.name,
            keys = added.contents.keys(),
            new_bytes = added.new_bytes,
            "created a scheduled backup"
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
        let added = create_from(&source, &place, None, Consistency::Required, &()).await?;
        Ok((place, added))
    }

    /// Records the result of a scheduled backup in the cluster state.
    async fn note(&self, made: Option<CompletedBackup>, trouble: Option<String>) -> Result<()> {
        let meta = self.agent.node()?.meta();
        meta.change(|state| {
            state.note_backup(made, trouble.clone());
            Ok(())
        })
        .await
    }
}
