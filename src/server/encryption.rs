//! Applies `kvstore.storage.encryption.key-files` to a data directory.
//!
//! The keys are checked against the header of every file before anything is opened. Otherwise a
//! missing key could look like corruption, and the node would discard healthy replicas.

mod conversion;
mod report;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_config::{Engine, NodeSettings};
use kvstore_db::node;
use kvstore_encryption::{Converter, EncryptedFileSystem, Exemptions, Inventory, Keyring};
use kvstore_storage::util::fs::{FileSystem, RealFileSystem};

pub(super) use self::conversion::start;
use super::cluster::SNAPSHOTS;
use super::identity::{self, records_encryption};
use super::{Error, log, recovered_settings, restore};

const SETTING: &str = "kvstore.storage.encryption.key-files";

/// The entries of a data directory that are encrypted. Other entries may belong to the operator.
const ENCRYPTED_NAMES: [&str; 6] = [
    Engine::Lsm.as_str(),
    log::LOG,
    node::TABLE,
    node::CLOCKS,
    restore::USERS,
    recovered_settings::FILE,
];

/// The suffixes of an entry's mirror, of its quarantined version, and of their unfinished versions.
const SUFFIXES: [&str; 6] = ["", ".tmp", ".copy", ".copy.tmp", ".damaged", ".damaged.tmp"];

/// Access to the files of the configured data directory.
pub(super) struct DataFiles {
    pub(super) fs: Arc<dyn FileSystem>,
    /// `None` without keys, in which case `fs` is the operating system's file system.
    pub(super) converter: Option<Converter>,
}

impl DataFiles {
    /// Reads the keys, and checks that they decrypt the data directory. Changes no file.
    pub(super) fn open(settings: &NodeSettings) -> Result<Self, Error> {
        let storage = &settings.config.storage;
        let data = &storage.data_dir;
        let keyring = read_keyring(settings)?;
        let plain = Self { fs: Arc::new(RealFileSystem), converter: None };
        if keyring.is_empty() && !records_encryption(&RealFileSystem, data) {
            return Ok(plain);
        }

        let roots = encrypted_paths(data);
        let inventory = Inventory::scan(&RealFileSystem, &roots);
        inventory.check_keys(&keyring).map_err(missing_key)?;

        if keyring.is_empty() {
            // Later starts skip the check, so no encrypted file may be overlooked or come back.
            let synced = inventory.make_durable(&RealFileSystem);
            let checked = inventory.error.map_or(synced, Err);
            return checked.map(|()| plain).map_err(|error| Error::file("check", data, error));
        }

        // Stay well above the reserve, at which the node would reject writes.
        let free_bytes_min = storage.disk_free_min.saturating_mul(2);
        let fs = encrypting(keyring, vec![data.join(SNAPSHOTS)]);
        let converter = Converter::new(fs, roots, free_bytes_min);
        Ok(Self { fs: Arc::clone(converter.fs()) as _, converter: Some(converter) })
    }
}

/// Returns the file system for a restore or recovery, after checking that the configured keys
/// decrypt its `sources`.
pub(super) fn open_sources(
    settings: &NodeSettings,
    sources: &[PathBuf],
) -> Result<Arc<dyn FileSystem>, Error> {
    open_offline(read_keyring(settings)?, sources).map_err(missing_key)
}

/// Returns the file system for a command that reads `paths` while no node uses them.
///
/// # Errors
///
/// Names a file that `keyring` cannot decrypt.
pub fn open_offline(keyring: Keyring, paths: &[PathBuf]) -> Result<Arc<dyn FileSystem>, String> {
    Inventory::scan(&RealFileSystem, paths).check_keys(&keyring)?;
    if keyring.is_empty() {
        return Ok(Arc::new(RealFileSystem));
    }
    Ok(Arc::new(encrypting(keyring, Vec::new())))
}

/// Returns the files and directories of the data directory `data` that encryption covers.
pub fn encrypted_paths(data: &Path) -> Vec<PathBuf> {
    let variants = |name| SUFFIXES.map(|suffix| data.join(format!("{name}{suffix}")));
    ENCRYPTED_NAMES.into_iter().flat_map(variants).collect()
}

/// True if the settings list a key, so that the data directory may contain encrypted files.
pub(super) fn has_keys(settings: &NodeSettings) -> bool {
    settings
        .config
        .storage
        .encryption_key_files
        .iter()
        .any(|file| file != kvstore_encryption::PLAINTEXT)
}

/// True if the node encrypts its data, and the operator has not allowed plaintext copies of that data.
pub(super) fn forbids_plaintext_backups(settings: &NodeSettings) -> bool {
    let active = settings.config.storage.encryption_key_files.first();
    active.is_some_and(|file| file != kvstore_encryption::PLAINTEXT)
        && !settings.config.backup.allow_plaintext
}

fn encrypting(keyring: Keyring, staging: Vec<PathBuf>) -> EncryptedFileSystem {
    let exemptions = Exemptions { plaintext_prefix: Some(identity::FILE), staging };
    EncryptedFileSystem::new(Arc::new(RealFileSystem), keyring, exemptions)
}

/// Reads the configured keys.
///
/// # Errors
///
/// Names a key file that is missing or invalid.
pub fn read_keyring(settings: &NodeSettings) -> Result<Keyring, Error> {
    let keyring = Keyring::read(&settings.config.storage.encryption_key_files);
    keyring.map_err(|cause| Error::Unsupported(format!("{SETTING}: {cause}")))
}

fn missing_key(cause: String) -> Error {
    Error::Foreign(format!("{cause}; nothing was changed. Add the missing key's file to {SETTING}"))
}
