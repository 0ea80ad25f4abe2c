//! Runs tests on the simulated disk, either directly or through the encrypting file system.

// A dependency would implement the traits of another build of this crate.
#[path = "../../../encryption/fs/mod.rs"]
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the tests use only a part")]
mod encryption;

use std::cell::RefCell;
use std::sync::Arc;

use self::encryption::{EncryptedFileSystem, Exemptions, Keyring, KeystreamAudit};
use super::sim::SimFileSystem;
use super::{DirLock, File, FileSystem, Space};

thread_local! {
    static AUDIT: RefCell<Option<Arc<KeystreamAudit>>> = const { RefCell::new(None) };
}

/// Returns the file system through which the code under test accesses `disk`.
pub(crate) fn mount(disk: &SimFileSystem) -> Arc<dyn FileSystem> {
    let disk = Arc::new(disk.clone());
    let Some(audit) = AUDIT.with_borrow(Clone::clone) else { return disk };

    let keyring = Keyring::of_secrets(Some([7; 32]), &[]);
    Arc::new(EncryptedFileSystem::new(disk, keyring, Exemptions::default()).audited_by(audit))
}

/// Runs `test` with encryption under every [`mount`], and panics if a keystream is reused.
pub(crate) fn encrypted(test: fn()) {
    AUDIT.set(Some(Arc::default()));
    test();
    AUDIT.set(None);
}
