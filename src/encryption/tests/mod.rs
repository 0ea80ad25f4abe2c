//! Tests on the simulated disk. The crash tests of the storage crate also run through encryption.

mod conversion;
mod format;

use std::path::Path;
use std::sync::Arc;

use kvstore_storage::util::fs::sim::SimFileSystem;
use kvstore_storage::util::fs::{FileSystem, read_file};

use super::*;

const OLD: [u8; KEY_BYTES] = [1; KEY_BYTES];
const NEW: [u8; KEY_BYTES] = [2; KEY_BYTES];

fn mount(
    disk: &SimFileSystem,
    active: Option<[u8; 32]>,
    others: &[[u8; 32]],
) -> EncryptedFileSystem {
    let exemptions =
        Exemptions { plaintext_prefix: Some("identity"), staging: vec!["/out".into()] };
    EncryptedFileSystem::new(
        Arc::new(disk.clone()),
        Keyring::of_secrets(active, others),
        exemptions,
    )
}

fn write(fs: &dyn FileSystem, path: &str, content: &[u8]) {
    fs.create(path.as_ref()).and_then(|file| file.write_at(content, 0)).expect("writes");
}

fn read(fs: &dyn FileSystem, path: impl AsRef<Path>) -> Vec<u8> {
    read_file(fs, path.as_ref(), u64::MAX).expect("reads")
}
