//! This node's interface to one shard: proposes changes, and reads from the local replica.

pub use kvstore_internal_db::shard::{
    ChangeLogLimits, Document, DocumentScan, Freshness, ReadHandle, ScannedDocument, Shard,
    ShardReader, ShardStatus, key_text,
};

pub use crate::compat::shard::*;
