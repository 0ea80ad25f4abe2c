//! The background task that converts a node's files to the active key, at a limited rate.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvstore_config::NodeSettings;
use kvstore_core::telemetry::Metrics;
use kvstore_db::tasks::{spawn, spawn_blocking};
use kvstore_encryption::Converter;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::report::{Progress, Reporter, without_keys};
use crate::cluster::Cluster;

/// The pause after a failed step.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The minimum time between two logged failures.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Starts the conversion and the reports on key usage, if the node has keys.
pub(crate) fn start(
    converter: Option<Converter>,
    settings: &NodeSettings,
    cluster: &Arc<Cluster>,
    metrics: &Metrics,
    stopping: &CancellationToken,
) -> Vec<JoinHandle<()>> {
    let observer = cluster.observer();
    let Some(converter) = converter else {
        observer.note_encryption(without_keys(settings));
        return Vec::new();
    };

    let (progress, updates) = watch::channel(Progress::Converting);
    let reporter = Reporter::new(converter.fs().keyring().clone(), settings, observer, metrics);
    let reporting = stopping.clone().run_until_cancelled_owned(reporter.run(updates));

    vec![
        spawn(convert(
            converter,
            Arc::clone(cluster),
            settings.config.storage.encryption_rate,
            progress,
            stopping.clone(),
        )),
        spawn(async move { reporting.await.unwrap_or_default() }),
    ]
}

async fn convert(
    mut converter: Converter,
    cluster: Arc<Cluster>,
    bytes_per_second: u64,
    progress: watch::Sender<Progress>,
    stopping: CancellationToken,
) {
    let mut converted_bytes = 0;
    let mut next_log = Instant::now();

    while !stopping.is_cancelled() {
        // A step is never abandoned, because it must end before the data directory is unlocked.
        let started = Instant::now();
        let step = spawn_blocking(move || (converter.step(), converter));
        let Ok((outcome, returned)) = step.await else { return };
        converter = returned;

        let pause = match outcome {
            Ok(None) => {
                tracing::info!(converted_bytes, "all data files match the encryption settings");
                progress.send_replace(Progress::Finished);
                return;
            }
            Ok(Some(0)) => Duration::ZERO,
            Ok(Some(bytes)) => {
                converted_bytes += bytes;
                progress.send_replace(Progress::Converting);
                Duration::from_micros(bytes * 1_000_000 / bytes_per_second)
            }
            Err(error) => {
                if started >= next_log {
                    tracing::warn!(%error, "converting files to the active key failed; retrying");
                    next_log = started + LOG_INTERVAL;

                    // A file with an unreadable sector blocks the conversion until it is replaced.
                    let is_suspect = error.kind() != io::ErrorKind::StorageFull;
                    if let Some(node) = cluster.node().filter(|_| is_suspect) {
                        node.corruption.suspect_corruption(&|_| true);
                    }
                }
                progress.send_replace(Progress::Failing(error.to_string()));
                RETRY_DELAY
            }
        };
        stopping.run_until_cancelled(sleep_until(started + pause)).await;
    }
}
