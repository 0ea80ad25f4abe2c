//! Reports how many bytes each key protects, and whether the node still needs the key.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use kvstore_backup::{is_copy, is_unfinished_copy};
use kvstore_config::NodeSettings;
use kvstore_core::telemetry::Metrics;
use kvstore_core::telemetry::registration::int_gauges;
use kvstore_db::tasks::spawn_blocking;
use kvstore_encryption::{Inventory, KeyId, Keyring, PLAINTEXT};
use kvstore_net::proto::admin::{KeyUsage, NodeEncryption};
use kvstore_storage::util::fs::{FileSystem as _, RealFileSystem};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::encrypted_paths;
use crate::admin::Observer;
use crate::cluster::{STAGING_DIRECTORIES, snapshots};

/// The minimum time between two scans, while an operator is probably waiting for a change.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum time between two scans if all files use the only key.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The pause after a scan, as a multiple of its duration. It limits the cost with many files.
const PAUSE_FACTOR: u32 = 50;

/// The maximum time between two scans.
const INTERVAL_MAX: Duration = Duration::from_mins(5);

/// The state of the conversion to the active key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    Converting,
    Failing(String),
    Finished,
}

/// Returns the report of a node that has no keys.
pub(super) fn without_keys(settings: &NodeSettings) -> NodeEncryption {
    let backup = &settings.config.backup;
    NodeEncryption {
        tls_required: settings.config.security.keeps_out(),
        has_unencrypted_backup_target: backup.url.is_some() && backup.key_file.is_none(),
        ..Default::default()
    }
}

/// Scans the file headers periodically, and publishes the result to the API and the metrics.
pub(super) struct Reporter {
    keyring: Keyring,
    data_paths: Vec<PathBuf>,
    backup_directory: Option<PathBuf>,
    observer: Observer,
    latest: Arc<ArcSwap<NodeEncryption>>,
}

impl Reporter {
    pub(super) fn new(
        keyring: Keyring,
        settings: &NodeSettings,
        observer: Observer,
        metrics: &Metrics,
    ) -> Arc<Self> {
        // A staged checkpoint keeps its tables in the old key until its transfer ends.
        let data = &settings.config.storage.data_dir;
        let mut data_paths = encrypted_paths(data);
        data_paths.extend(STAGING_DIRECTORIES.map(|name| snapshots(data, name)));

        let reporter = Self {
            keyring,
            data_paths,
            backup_directory: settings.config.backup.dir.clone(),
            observer,
            latest: Arc::new(ArcSwap::from_pointee(without_keys(settings))),
        };

        reporter.publish(&Progress::Converting, &Inventory::default(), &Inventory::default());
        expose(Arc::clone(&reporter.latest), metrics);
        Arc::new(reporter)
    }

    pub(super) async fn run(self: Arc<Self>, mut updates: watch::Receiver<Progress>) {
        loop {
            let progress = updates.borrow().clone();
            let is_finished = progress == Progress::Finished;
            let started = Instant::now();
            let reporter = Arc::clone(&self);
            if spawn_blocking(move || reporter.scan(&progress)).await.is_err() {
                return;
            }

            let is_idle = is_finished && self.latest.load().keys.len() == 1;
            let interval = if is_idle { IDLE_INTERVAL } else { BUSY_INTERVAL };
            let finishing =
                async { updates.wait_for(|it| *it == Progress::Finished).await.is_ok() };
            tokio::select! {
                () = sleep((started.elapsed() * PAUSE_FACTOR).clamp(interval, INTERVAL_MAX)) => {}
                true = finishing, if !is_finished => {}
            }
        }
    }

    fn scan(&self, progress: &Progress) {
        let data = Inventory::scan(&RealFileSystem, &self.data_paths);
        let copies = self.backup_directory.as_deref().map_or_default(scan_copies);
        self.publish(progress, &data, &copies);
    }

    fn publish(&self, progress: &Progress, data: &Inventory, copies: &Inventory) {
        let error = match progress {
            Progress::Failing(cause) => Some(cause.clone()),
            _ => data.error.as_ref().or(copies.error.as_ref()).map(io::Error::to_string),
        };
        let is_conclusive = *progress == Progress::Finished && error.is_none();

        let data = data.bytes_by_key();
        let copies = copies.bytes_by_key();
        let files: BTreeMap<_, _> =
            self.keyring.files().map(|(id, file)| (Some(id), file)).collect();
        let active = self.keyring.active();
        let mut others: BTreeSet<_> =
            files.keys().chain(data.keys()).chain(copies.keys()).collect();
        others.remove(&active);

        let describe = |key: &Option<KeyId>| {
            let mut usage = KeyUsage::default();
            usage.id = key.map_or(PLAINTEXT.to_owned(), |id| id.to_string());
            usage.file = files.get(key).map_or_default(ToString::to_string);
            usage.active = *key == active;
            usage.data_bytes = data.get(key).copied().unwrap_or(0);
            usage.copy_bytes = copies.get(key).copied().unwrap_or(0);
            usage.removable =
                is_conclusive && !usage.active && usage.data_bytes + usage.copy_bytes == 0;
            usage
        };

        let mut report = NodeEncryption::clone(&self.latest.load());
        report.keys = std::iter::once(&active).chain(others).map(describe).collect();
        report.converting = *progress != Progress::Finished;
        report.conversion_error = error.unwrap_or_default();

        self.observer.note_encryption(report.clone());
        self.latest.store(Arc::new(report));
    }
}

/// Scans the node copies in `directory`, including unfinished ones.
fn scan_copies(directory: &Path) -> Inventory {
    let names = RealFileSystem.list(directory);
    let paths = names.iter().flatten().map(|name| directory.join(name));
    let copies: Vec<_> = paths.filter(|path| is_copy(path) || is_unfinished_copy(path)).collect();

    let mut inventory = Inventory::scan(&RealFileSystem, &copies);
    if let Err(error) = names
        && error.kind() != io::ErrorKind::NotFound
    {
        let message = format!("cannot list the node copies in {}: {error}", directory.display());
        inventory.error = Some(io::Error::other(message));
    }
    inventory
}

fn expose(latest: Arc<ArcSwap<NodeEncryption>>, metrics: &Metrics) {
    let help = "Size of the files by encryption key id, or plaintext, in the data directory (data) and in node copies (copies)";
    let bytes = int_gauges(metrics, "kvstore_encryption_bytes", help, &["key", "location"]);
    let help = "1 if this node does not need a configured encryption key, otherwise 0";
    let removable = int_gauges(metrics, "kvstore_encryption_key_removable", help, &["key"]);

    metrics.on_scrape(Box::new(move || {
        bytes.reset();
        for key in &latest.load().keys {
            bytes.with_label_values(&[key.id.as_str(), "data"]).set(key.data_bytes.cast_signed());
            bytes.with_label_values(&[key.id.as_str(), "copies"]).set(key.copy_bytes.cast_signed());
            if !key.file.is_empty() {
                removable.with_label_values(&[&key.id]).set(key.removable.into());
            }
        }
    }));
}
