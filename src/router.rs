//! Routes each key's operation to the shard that owns it, and merges multi-shard operations.

pub use kvstore_internal_db::router::{
    Filter, Freshness, Item, Message, Page, PageLimits, Put, Query, RemoteReadServer, Router,
    ShardStatistics, Snapshot, Start, Watcher, shard_of,
};

pub use crate::compat::router::*;

/// Fuzz targets for the decoders of remote reads, resharding messages and watch tokens.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzzing {
    pub use kvstore_internal_db::router::fuzzing::{
        read_request, read_response, resharding_message, watch_token,
    };
}
