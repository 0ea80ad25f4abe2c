//! Reloads `kvstore.cluster.secret-file`, so that a cluster without TLS can rotate its secret online.
//!
//! The file has the same format as `cluster-secret` in a security directory. Open connections are not
//! affected by a reload.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::telemetry::alarms::AlarmSignals;
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::peers::{LocalPeer, set_plaintext_secrets};
use kvstore_net::tls::{ClusterSecrets, weakness};
use kvstore_storage::util::fs::{RealFileSystem, read_file};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

const FILE_BYTES_MAX: u64 = 64 << 10;

/// A secret file, and the outcome of its last reload.
pub(super) struct SecretFile {
    path: PathBuf,
    local: Arc<LocalPeer>,
    state: Mutex<State>,
}

struct State {
    /// The accepted secrets, of which there is at least one.
    in_use: Vec<String>,
    defects: Vec<String>,
    error: Option<String>,
    /// True if two reloads in a row have failed. One can fail while the file is being written.
    is_failing: bool,
}

impl SecretFile {
    /// Loads the file at `path`, from which the configuration has read the secret `initial`, and
    /// passes its secrets to `local`. Returns `None` for a pipe, which can be read only once.
    pub(super) fn open(path: PathBuf, initial: String, local: Arc<LocalPeer>) -> Option<Arc<Self>> {
        let state =
            State { in_use: vec![initial], defects: Vec::new(), error: None, is_failing: false };
        let file = path.is_file().then(|| Self { path, local, state: Mutex::new(state) })?;
        file.reload();
        Some(Arc::new(file))
    }

    /// Reloads the file periodically, until `stopping` is cancelled.
    pub(super) async fn watch(self: Arc<Self>, stopping: CancellationToken) {
        while stopping.run_until_cancelled(sleep(RELOAD_INTERVAL)).await.is_some() {
            let file = Arc::clone(&self);
            if spawn_blocking(move || file.reload()).await.is_err() {
                return;
            }
        }
    }

    pub(super) fn describe(&self, signals: &mut AlarmSignals) {
        let state = self.state.lock();
        signals.weak_secrets.extend_from_slice(&state.defects);
        if state.is_failing && signals.security_reload_error.is_none() {
            signals.security_reload_error.clone_from(&state.error);
        }
    }

    /// Performs blocking I/O.
    fn reload(&self) {
        let in_use = self.state.lock().in_use.clone();
        let loaded = self.read(&in_use);
        let path = self.path.display().to_string();

        let mut state = self.state.lock();
        state.is_failing = loaded.is_err() && state.error.is_some();
        let secrets = match loaded {
            Ok(secrets) => secrets,
            Err(why) => {
                let error = format!("cannot reload {path}: {why}");
                if state.error.as_ref() != Some(&error) {
                    tracing::warn!("{error}; the node keeps using the previous cluster secrets");
                }
                state.error = Some(error);
                return;
            }
        };

        set_plaintext_secrets(&self.local, &secrets);
        if secrets.accepted != in_use {
            let accepted = secrets.accepted.len();
            tracing::info!(accepted, "new connections use the cluster secrets in {path}");
        }

        let defects = secrets.defects(&path);
        for defect in defects.iter().filter(|defect| !state.defects.contains(defect)) {
            tracing::warn!("{defect}");
        }
        *state = State { in_use: secrets.accepted, defects, error: None, is_failing: false };
    }

    fn read(&self, in_use: &[String]) -> Result<ClusterSecrets, String> {
        let bytes = read_file(&RealFileSystem, &self.path, FILE_BYTES_MAX);
        let bytes = bytes.map_err(|error| error.to_string())?;

        let secrets = ClusterSecrets::parse(&bytes, in_use)?.ok_or("is empty")?;
        secrets.check_successor(in_use, weakness(&in_use[0]).is_none())?;
        Ok(secrets)
    }
}
