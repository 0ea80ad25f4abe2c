//! Finds encryption keys on this machine that other users, or a copy of the data, would reveal.

use std::path::Path;

use kvstore_encryption::PLAINTEXT;

use super::modes::exposed_mode;
use crate::findings::Finding;

/// Checks the items of `kvstore.storage.encryption.key-files`. `data` is the canonical data directory.
pub(super) fn check(key_files: &[String], data: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in key_files.iter().filter(|file| *file != PLAINTEXT) {
        // Resolve symbolic links, through which Kubernetes mounts the keys of a Secret.
        let path = match Path::new(file).canonicalize() {
            Ok(path) => path,
            Err(error) => {
                let text = format!("cannot check key file {file}: {error}");
                let remedy = "restore the file before the node restarts, or run doctor as the user that runs the node";
                findings.push(Finding::warn("key_unreadable", &[], text, remedy));
                continue;
            }
        };

        if let Some(mode) = exposed_mode(&path) {
            let text = format!("other users can access key file {file}, which has mode {mode:04o}");
            let remedy = format!("restrict access to the owner: chmod go= '{}'", path.display());
            findings.push(Finding::warn("key_mode", &[], text, &remedy));
        }
        if path.starts_with(data) {
            let text = format!("key file {file} is in the data directory that it protects");
            let remedy = "rotate to a key on another volume, because every copy of the data includes this key";
            findings.push(Finding::warn("key_in_data", &[], text, remedy));
        }
    }
    findings
}
