//! The peer messages with which a copier compares its rows.
//!
//! Any change to the hashes needs a new cluster version.

use bytes::Bytes;
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::time::Timestamp;
use prost::Message;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;

pub(super) const RPC: PeerRpc<CompareRequest, CompareResponse> =
    PeerRpc::new(AskKind::RowComparison, Encoding::PROTOBUF, Encoding::PROTOBUF);

/// The rows from `start` to `end` that a resharding copies.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Selection {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) start: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(super) end: Option<Bytes>,
    /// If not empty, only these keys of the range, in ascending order.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(super) keys: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct CompareRequest {
    #[prost(uint32, tag = "1")]
    pub(super) group: u32,
    #[prost(uint64, tag = "2")]
    pub(super) replica: u64,
    /// The log index that the witness must have applied before it reads.
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(message, required, tag = "4")]
    pub(super) selection: Selection,
    /// The [`RowDigest::sum`] of the copier's rows.
    #[prost(fixed64, tag = "5")]
    pub(super) sum: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct CompareResponse {
    /// Why the witness cannot compare. All other fields are then unset.
    #[prost(string, optional, tag = "1")]
    pub(super) error: Option<String>,
    /// The witness's applied log index after it has read everything else.
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
    #[prost(uint64, tag = "3")]
    pub(super) clock_ms: u64,
    #[prost(uint64, tag = "4")]
    pub(super) last_version: u64,
    /// True if the sums are equal, in which case `rows` is omitted.
    #[prost(bool, tag = "5")]
    pub(super) is_equal: bool,
    #[prost(message, repeated, tag = "6")]
    pub(super) rows: Vec<RowDigest>,
    /// The first key that `rows` does not cover, if the selection exceeds one page.
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub(super) next: Option<Bytes>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct RowDigest {
    #[prost(fixed64, tag = "1")]
    pub(super) key_hash: u64,
    /// Covers the key, the value and the expiry time.
    #[prost(fixed64, tag = "2")]
    row_hash: u64,
    #[prost(uint64, optional, tag = "3")]
    pub(super) expires_ms: Option<u64>,
}

impl Selection {
    pub(super) fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, self.end.as_deref())
    }
}

impl RowDigest {
    /// The largest size of a digest in a response.
    pub(super) const ENCODED_BYTES_MAX: usize = 31;

    pub(super) fn new(key: &[u8], value: &[u8], expires_at: Option<Timestamp>) -> Self {
        let key_hash = Self::hash_key(key);
        let expires_ms = expires_at.map(Timestamp::as_millis);
        let fields = [xxh3_64(value), expires_ms.unwrap_or(u64::MAX)].map(u64::to_le_bytes);
        Self { key_hash, row_hash: xxh3_64_with_seed(fields.as_flattened(), key_hash), expires_ms }
    }

    pub(super) fn hash_key(key: &[u8]) -> u64 {
        xxh3_64(key)
    }

    /// Returns the multiset hash of `rows`.
    pub(super) fn sum<'a>(rows: impl IntoIterator<Item = &'a Self>) -> u64 {
        rows.into_iter().fold(0, |sum, row| sum.wrapping_add(row.row_hash))
    }
}

/// Asserts that `data` round-trips if it is a request or a response. Returns false if it is neither.
#[cfg(any(test, feature = "testing"))]
pub(in super::super) fn check_round_trip(data: &[u8]) -> bool {
    RPC.check_round_trip(data)
}
