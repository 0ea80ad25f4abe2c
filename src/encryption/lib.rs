//! Encryption at rest: AES-256-CTR under the storage layer's `FileSystem` trait.
//!
//! | module | purpose |
//! |---|---|
//! | `fs` | the encrypting file system, its keys and its file format |
//! | `inventory` | finds the key of each file |
//! | `converter` | rewrites the files that do not use the active key |
//! | `scratch` | temporary files, whose keys exist only in memory |
//!
//! `docs/internals/encryption.md` explains the design.

mod converter;
mod fs;
mod inventory;
mod scratch;
#[cfg(test)]
mod tests;

use kvstore_storage::util::fs::{DirLock, File, FileSystem, Space};

pub use self::converter::Converter;
pub use self::fs::{
    EncryptedFileSystem, Exemptions, Header, KEY_BYTES, KeyId, Keyring, KeystreamAudit, PLAINTEXT,
    key_file_weakness, read_key_file,
};
pub use self::inventory::Inventory;
pub use self::scratch::{FileCursor, UnnamedFile, scratch_file_system};
