//! Basic types used by every layer: keys, values, versions, shard ids and request limits.

#[doc(hidden)]
pub use kvstore_internal_core::types::LeaseId;
pub use kvstore_internal_core::types::{
    KEY_BYTES_MAX, Key, REQUEST_ID_BYTES_MAX, REQUEST_ID_KEPT, RequestId, RequestLimits, ShardId,
    Value, Version, beyond_prefix,
};
