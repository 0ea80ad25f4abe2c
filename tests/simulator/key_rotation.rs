//! Encryption at rest in a simulated cluster. Every restart of a node changes its active key, so
//! conversions overlap with all faults, and the run fails if a keystream is reused.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvstore_db::node::{CLOCKS, TABLE};
use kvstore_encryption::{
    Converter, EncryptedFileSystem, Exemptions, Inventory, Keyring, KeystreamAudit,
};
use kvstore_storage::util::fs::sim::SimFileSystem;
use tokio::time::sleep;

const KEYS: [[u8; 32]; 3] = [[1; 32], [2; 32], [3; 32]];

const STEP_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the converter, with its file system, for start number `start` of a node. Every fourth
/// start disables encryption.
pub(super) fn mount(disk: &SimFileSystem, start: u64, audit: &Arc<KeystreamAudit>) -> Converter {
    let active = KEYS.get(usize::try_from(start % 4).expect("a small number"));
    let keyring = Keyring::of_secrets(active.copied(), &KEYS);
    let exemptions = Exemptions { staging: vec!["/node/outbox".into()], ..Exemptions::default() };

    let fs = EncryptedFileSystem::new(Arc::new(disk.clone()), keyring, exemptions);
    Converter::new(fs.audited_by(Arc::clone(audit)), roots(), 0)
}

/// Starts the conversion, which runs until it ends or the disk crashes.
pub(super) fn start(converter: Option<Converter>, disk: &SimFileSystem) {
    if let Some(converter) = converter {
        tokio::spawn(convert(converter, disk.clone()));
    }
}

async fn convert(mut converter: Converter, disk: SimFileSystem) {
    while !disk.crashed() && !matches!(converter.step(), Ok(None)) {
        sleep(STEP_INTERVAL).await;
    }

    let active = converter.fs().keyring().active();
    let bytes = Inventory::scan(&disk, &roots()).bytes_by_key();
    assert!(bytes.keys().all(|key| *key == active), "a conversion has left stale files: {bytes:?}");
}

fn roots() -> Vec<PathBuf> {
    ["log", "data", TABLE, CLOCKS].map(|name| PathBuf::from("/node").join(name)).into()
}
