//! Detects keystream reuse in crash tests and simulations.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::header::Salt;

/// Remembers every ciphertext, across restarts and copies of a simulated disk, and panics if one
/// salt and offset receive two contents. It also numbers the salts, so that runs are reproducible.
#[derive(Debug, Default)]
pub struct KeystreamAudit {
    files: Mutex<Vec<Arc<AuditedFile>>>,
}

impl KeystreamAudit {
    pub(super) fn new_salt(&self, path: &Path) -> Salt {
        let mut files = self.files.lock();
        let mut salt = Salt::default();
        salt[..size_of::<usize>()].copy_from_slice(&files.len().to_le_bytes());

        files.push(Arc::new(AuditedFile { path: path.to_owned(), ciphertext: Mutex::default() }));
        salt
    }

    pub(super) fn file(&self, salt: &Salt) -> Arc<AuditedFile> {
        let number = usize::from_le_bytes(*salt.first_chunk().expect("a salt holds a number"));
        Arc::clone(&self.files.lock()[number])
    }
}

#[derive(Debug)]
pub(super) struct AuditedFile {
    path: PathBuf,
    ciphertext: Mutex<Vec<u8>>,
}

impl AuditedFile {
    /// Records a write. Zeros are exempt, because they also stand for space that was never written.
    pub(super) fn record(&self, bytes: &[u8], offset: u64) {
        let start = usize::try_from(offset).expect("simulated files are small");
        let mut known = self.ciphertext.lock();
        let length = known.len().max(start + bytes.len());
        known.resize(length, 0);

        for (old, &new) in known[start..].iter_mut().zip(bytes).filter(|(_, new)| **new != 0) {
            assert!(
                *old == 0 || *old == new,
                "a write at offset {offset} reuses the keystream of {}",
                self.path.display()
            );
            *old = new;
        }
    }
}
