//! Reads and writes etcd's snapshot files, in bounded memory and with blocking I/O.
//!
//! A snapshot is a bbolt database followed by its SHA-256. [`Snapshot`] reads the files of etcd 3.4
//! and later, and [`SnapshotWriter`] creates a file that those releases can restore.
//!
//! * `auth`: the users and roles of a new snapshot.
//! * `bolt`: bbolt's B+ trees.
//! * `schema`: etcd's buckets and records.
//! * `sort`: an external sort, because etcd stores keys by revision and kvstore by name.
//! * `scratch` and `source`: temporary files, and the file that is read.

mod auth;
mod bolt;
mod failure;
mod reader;
mod schema;
mod scratch;
mod sort;
mod source;
#[cfg(test)]
mod tests;
mod writer;

pub use self::auth::AuthState;
pub use self::failure::Error;
pub use self::reader::{Change, Records, Snapshot};
pub use self::schema::{ExportReport, KeyValue, Lease, Permission, ROOT, Role, User, UserOptions};
pub use self::sort::SORT_BUFFER_BYTES;
pub use self::writer::{SnapshotFile, SnapshotWriter};

/// The size of the SHA-256 that follows the database.
pub const CHECKSUM_BYTES: usize = 32;
