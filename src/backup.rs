//! Backup and restore: incremental cluster backups to a directory or bucket (the **target**),
//! and single-node copies.

pub use kvstore_internal_backup::{
    Agent, BackupError, BackupHandler, BackupListing, BackupManifest, BackupSummary, BackupTarget,
    ConflictPolicy, ConsistentCut, CorruptFile, FilePart, Key, LoadRow, Manifest, PART_BYTES,
    PrefixRestore, Progress, PruneSummary, RestoreProgress, RestoreSummary, Scheduler,
    ShardCheckpoint, VerifiedBackup, VerifyReport, check, create, create_copy, give_up, is_copy,
    list, newest, prune, restore, restore_part, shard_directory, verify,
};

pub use crate::compat::backup::*;

/// Single-node backups ("copies"): checkpoints of all of a node's shards in one directory, with
/// a manifest that lists every file and its checksum.
pub mod copy {
    pub use kvstore_internal_backup::copy::{
        CopySummary, Manifest, create, is_copy, shard_directory, verify,
    };

    pub use crate::compat::backup_copy::*;
}

/// The fuzz target for the files of restore points.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzzing {
    pub use kvstore_internal_backup::fuzzing::restore_point;
}
