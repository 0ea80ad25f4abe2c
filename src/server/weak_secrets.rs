//! Supplies the alarm `weak_secret` with the secrets and keys outside the security directory.

use std::path::Path;
use std::sync::Arc;

use kvstore_config::NodeSettings;
use kvstore_encryption::{PLAINTEXT, key_file_weakness};
use kvstore_net::tls::weakness;

use super::secret_file::SecretFile;
use crate::monitoring::monitor::SignalSource;

/// Checks the keys and the configured cluster secret, and logs each weakness. `secret_file` checks
/// its own secrets. Performs blocking I/O.
pub(super) fn check(settings: &NodeSettings, secret_file: Option<Arc<SecretFile>>) -> SignalSource {
    let config = &settings.config;
    let data_keys = config.storage.encryption_key_files.iter().filter(|file| *file != PLAINTEXT);
    let key_files = data_keys.map(Path::new).chain(config.backup.key_file.as_deref());
    let mut defects: Vec<_> = key_files.filter_map(key_file_weakness).collect();

    // A node that requires TLS authenticates with the secret in its security directory.
    let secret = &config.cluster.secret;
    if secret_file.is_none() && !secret.is_empty() && !config.security.keeps_out() {
        defects.extend(weakness(secret).map(|defect| format!("kvstore.cluster.secret {defect}")));
    }

    for defect in &defects {
        tracing::warn!("{defect}");
    }
    Box::new(move |signals| {
        signals.weak_secrets.extend_from_slice(&defects);
        if let Some(file) = &secret_file {
            file.describe(signals);
        }
    })
}
