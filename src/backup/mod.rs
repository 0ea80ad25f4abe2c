//! Backups: of a whole cluster into a directory or bucket, and copies of one node.
//!
//! | what | where |
//! |---|---|
//! | one cut over all shards, made by the nodes | `consistent_cut`, `agent`; `question` is what they ask each other |
//! | the files and the list that names them | `manifest`, `target` |
//! | encryption with a key file | `cipher` |
//! | a new backup, made by whoever has the place at hand | `create`; `source` is the cluster |
//! | backups that the cluster makes by itself | `schedule` |
//! | removal of old backups, also while new ones are made | `prune`, `claim`; `ownership` recognizes the files that kvstore wrote |
//! | checks; rows on their way back into a cluster | `prepared`, `restore`, `parts` |
//! | the nodes' part of a restore | `load` |
//! | a copy of one node in its own backup directory (version 1) | `copy` |
//!
//! # In a place
//!
//! | path | what |
//! |---|---|
//! | `backups/NAME.json` | lists the files of a backup; written last, so without it there is no backup |
//! | `backups/NAME/SHARD/…` | files that belong to this backup only |
//! | `tables/UU/UID-BYTES.sst` | a table; written once, never changed, and shared by all backups that have it |
//! | `running/…` | tells of those who make or remove backups now |
//! | `encrypted-KEY/…` | all of these, if the place has a key file |
//!
//! Every backup is complete, and none depends on an earlier one. It adds only the tables that are
//! not there yet. Each file proves its own content: tables, dumps and lists end with checksums.
//!
//! Callers: `api/` and `server` for the nodes' part, the command line for the rest.

mod agent;
mod cipher;
mod claim;
mod consistent_cut;
pub mod copy;
mod create;
mod in_doubt;
mod load;
mod manifest;
mod ownership;
mod parts;
mod prepared;
mod prune;
mod restore;
mod rpc;
mod schedule;
#[cfg(test)]
pub(crate) mod simulated;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod throttle;

use std::fmt;

pub use self::agent::{Agent, BackupHandler, FilePart, PART_BYTES, ShardCheckpoint};
pub use self::cipher::Key;
pub use self::consistent_cut::ConsistentCut;
pub use self::copy::{Manifest, create as create_copy, is_copy, shard_directory, verify};
pub use self::create::{BackupSummary, create};
pub use self::load::{LoadRow, RestoreProgress};
pub use self::manifest::BackupManifest;
pub use self::prepared::{
    BackupListing, CorruptFile, VerifiedBackup, VerifyReport, check, list, newest,
};
pub use self::prune::{PruneSummary, prune};
pub use self::restore::{
    ConflictPolicy, PrefixRestore, RestoreSummary, give_up, restore, restore_part,
};
pub use self::schedule::Scheduler;
pub use self::target::BackupTarget;
pub use crate::compat::backup::*;
use crate::error::Error;
use crate::net::Failure;

/// Hears how far a long work is.
pub trait Progress: Send + Sync {
    /// Some work begins, of `total` bytes or keys; 0: nobody knows how many.
    fn begin(&self, total: u64);

    /// So many more are done.
    fn advance(&self, done: u64);

    /// Reports that the work continues with a weaker guarantee. Logs a warning by default.
    fn warn(&self, message: &str) {
        tracing::warn!("{message}");
    }
}

/// Nobody hears it.
impl Progress for () {
    fn begin(&self, _: u64) {}

    fn advance(&self, _: u64) {}
}

/// The reason why a backup or restore has failed.
#[derive(Debug)]
pub enum BackupError {
    /// A node refused, or none answered.
    Call(Failure),
    /// Something is wrong here: with the place, its files, or what was asked for.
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
