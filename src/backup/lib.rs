//! Backup and restore: incremental cluster backups to a directory or bucket (the **target**), and
//! single-node copies.
//!
//! | topic | module |
//! |---|---|
//! | a consistent cut across all shards, taken by the nodes | `consistent_cut`, `agent`; `survey` selects the replicas, and `rpc` has the messages |
//! | the manifest, and file storage | `manifest`, `settings`, `target` |
//! | encryption with a key file | `cipher` |
//! | creating a backup, from any process that can access the target | `create`; `source` abstracts the cluster |
//! | backups that the nodes run, on schedule or on request | `schedule`, `job`; `node_target` opens their target, `target_check` checks it, and `catalog` lists it |
//! | deleting old backups, concurrently with new ones | `prune`, `claim`; `ownership` recognizes the files that kvstore wrote |
//! | verification, and the client side of a restore | `prepared`, `restore`, `parts`, `leases`, `indexes`, `quotas`; `live_restore` for a prefix; `aging` for TTLs |
//! | continuous backup | `points` |
//! | the node side of a restore | `load` |
//! | etcd mode | `etcd_mode` checks a restore across modes, and `load_etcd` is the node side of a restore or migration |
//! | single-node backups in the node's backup directory (format version 1) | `copy` |
//!
//! # Layout of a target
//!
//! | path | contents |
//! |---|---|
//! | `backups/NAME.json` | the manifest; it is written last, and commits the backup |
//! | `backups/NAME/SHARD/…` | files that belong to this backup only |
//! | `tables/UU/UID-BYTES.sst` | an immutable SSTable, shared by all backups that list it |
//! | `points/…` | restore points (`points/format`) |
//! | `running/…` | claims of the backups and prunes in progress |
//! | `encrypted-KEY/…` | all of the above, if the target is encrypted |
//!
//! Every backup is logically complete and independent of earlier ones, but uploads only the
//! SSTables that the target lacks. SSTables, dumps and manifests all end with checksums.
//!
//! The admin services and the server use the node side, and the command line uses the rest.
//! Those crates are unoptimized, and an `async fn` is compiled in the crate that awaits it. Functions
//! that process every row are therefore synchronous, or return boxed futures.

mod agent;
mod aging;
mod catalog;
mod cipher;
mod claim;
mod consistent_cut;
pub mod copy;
mod create;
mod etcd_mode;
#[cfg(test)]
mod fault_tests;
mod in_doubt;
mod indexes;
mod job;
mod key_count;
pub mod key_group_rule;
mod key_history;
mod leases;
mod live_restore;
mod load;
mod load_etcd;
mod load_history;
mod manifest;
mod node_target;
mod ownership;
mod parts;
pub mod points;
mod prepared;
mod prune;
mod quotas;
mod restore;
mod rpc;
mod schedule;
mod scratch_engine;
mod settings;
#[cfg(any(test, feature = "simulation"))]
pub mod simulated;
mod source;
mod survey;
mod target;
mod target_check;
#[cfg(test)]
mod tests;
mod throttle;

use std::fmt;

use kvstore_core::error::Error;
use kvstore_net::Failure;

pub use self::agent::{Agent, BackupHandler, BackupServer, FilePart, PART_BYTES, ShardCheckpoint};
pub use self::aging::Aging;
pub use self::cipher::Key;
pub use self::consistent_cut::ConsistentCut;
pub use self::copy::{
    Manifest, create as create_copy, is_copy, is_encrypted_copy, is_unfinished_copy,
    remove_unfinished_copies, shard_directory, verify, verify_copy,
};
pub use self::create::{BackupSummary, Consistency, create, create_with};
pub use self::etcd_mode::etcd_mode_of;
pub use self::live_restore::{ConflictPolicy, LiveRestore, PrefixRestore, RestorePlan};
pub use self::load::{LoadRow, RestoreProgress};
pub use self::load_etcd::record_digest;
pub use self::manifest::BackupManifest;
pub use self::parts::loaded_etcd_row;
#[cfg(any(test, feature = "testing"))]
pub use self::points::fuzzing;
pub use self::prepared::{
    BackupListing, CorruptFile, VerifiedBackup, VerifyReport, check, list, newest, read_manifest,
};
pub use self::prune::{PruneSummary, Retention, prune, prune_cluster};
pub use self::restore::{RestoreReport, give_up, load_all, preview_all};
pub use self::schedule::Scheduler;
pub use self::settings::{SavedSettings, continuous_status};
pub use self::target::BackupTarget;

/// Receives progress reports from a long-running operation.
pub trait Progress: Send + Sync {
    /// Starts a phase of `total` bytes or keys. 0 means that the total is unknown.
    fn begin(&self, total: u64);

    /// Reports that `done` more bytes or keys were processed.
    fn advance(&self, done: u64);

    /// Reports that the operation continues although it cannot provide one of its usual guarantees.
    /// Logs a warning by default.
    fn warn(&self, message: &str) {
        tracing::warn!("{message}");
    }
}

/// Discards progress reports.
impl Progress for () {
    fn begin(&self, _: u64) {}

    fn advance(&self, _: u64) {}
}

/// The reason why a backup or restore has failed.
#[derive(Debug)]
pub enum BackupError {
    /// A node rejected a request, or no node responded.
    Call(Failure),
    /// A local error: in the target, its files, or the arguments.
    Here(Error),
}

impl fmt::Display for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(failure) => failure.fmt(f),
            Self::Here(error) => error.fmt(f),
        }
    }
}

impl From<Failure> for BackupError {
    fn from(failure: Failure) -> Self {
        Self::Call(failure)
    }
}

impl From<Error> for BackupError {
    fn from(error: Error) -> Self {
        Self::Here(error)
    }
}
