//! The peer messages for retired logs.

use bytes::Bytes;
use kvstore_core::cluster::ChangePosition;
use kvstore_core::types::ShardId;
use prost::{Enumeration, Message};

use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;

pub(super) const READ: PeerRpc<ReadRequest, ReadResponse> =
    PeerRpc::new(AskKind::RetiredLog, Encoding::PROTOBUF, Encoding::PROTOBUF);

pub(super) const INVENTORY: PeerRpc<(), Inventory> =
    PeerRpc::new(AskKind::RetiredLogInventory, Encoding::EMPTY, Encoding::PROTOBUF)
        .on_control_lane();

/// Includes the log's final position, so the receiver need not know of the switch.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct ReadRequest {
    #[prost(uint32, tag = "1")]
    pub(super) shard: u32,
    #[prost(uint64, tag = "2")]
    pub(super) end: u64,
    #[prost(fixed32, tag = "3")]
    pub(super) checksum: u32,
    /// The first change to read. If unset, requests the bounds of the newest `bytes_max` bytes.
    #[prost(uint64, optional, tag = "4")]
    pub(super) from: Option<u64>,
    /// With 0, the response has no rows.
    #[prost(uint64, tag = "5")]
    pub(super) bytes_max: u64,
}

impl ReadRequest {
    pub(super) const fn new(
        shard: ShardId,
        end: ChangePosition,
        from: Option<u64>,
        bytes_max: u64,
    ) -> Self {
        Self { shard: shard.0, end: end.next, checksum: end.checksum, from, bytes_max }
    }
}

/// The result of a read. The greatest of several holders' results is the overall result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub(super) enum Availability {
    /// The holder does not have the log.
    Absent = 0,
    /// The holder's replica has not applied the whole log yet.
    Lagging = 1,
    /// The holder did not respond, or its read failed.
    Unknown = 2,
    /// The log starts after the requested change.
    Trimmed = 3,
    Found = 4,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ReadResponse {
    #[prost(enumeration = "Availability", tag = "1")]
    pub(super) availability: i32,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) rows: Vec<Bytes>,
    /// The encoded `ChangeLogBounds`, if they were requested.
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) bounds: Bytes,
}

impl From<Availability> for ReadResponse {
    fn from(availability: Availability) -> Self {
        Self { availability: availability.into(), ..Self::default() }
    }
}

/// The group ids whose logs a node has, in ascending order.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Inventory {
    #[prost(uint32, repeated, tag = "1")]
    pub(super) copies: Vec<u32>,
    #[prost(uint32, repeated, tag = "2")]
    pub(super) replicas: Vec<u32>,
}

impl Inventory {
    pub(super) fn has_copy(&self, shard: ShardId) -> bool {
        self.copies.binary_search(&shard.0).is_ok()
    }

    pub(super) fn has_copy_or_replica(&self, shard: ShardId) -> bool {
        self.has_copy(shard) || self.replicas.binary_search(&shard.0).is_ok()
    }
}

/// Asserts that `data` round-trips if it is one of these messages.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn check_round_trip(data: &[u8]) {
    READ.check_round_trip(data);
    INVENTORY.check_round_trip(data);
}
