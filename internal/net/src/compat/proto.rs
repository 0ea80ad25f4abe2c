//! The released protobuf modules, which `kvstore-net` exports.

pub use self::kvstore::admin::v1 as admin;
pub use self::kvstore::raft::v1 as raft;
pub use self::kvstore::v1;
use crate::proto::peer_codec::PeerMessage;

impl PeerMessage for raft::HandshakeRequest {
    const NESTED_LIST: Option<u32> = crate::proto::raft::HandshakeRequest::NESTED_LIST;
}

/// Mirrors the protobuf packages, because the generated REST router refers to messages by those paths.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    rustdoc::redundant_explicit_links,
    clippy::unwrap_used,
    reason = "generated code"
)]
mod kvstore {
    pub mod v1 {
        pub use kvstore_client::proto::v1::*;
        include!(concat!(env!("OUT_DIR"), "/kvstore.v1.rest.rs"));
    }
    pub mod admin {
        pub mod v1 {
            pub use kvstore_client::proto::admin::*;
            include!(concat!(env!("OUT_DIR"), "/kvstore.admin.v1.rest.rs"));
        }
    }
    pub mod raft {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/kvstore.raft.v1.rs"));
        }
    }
}

/// The etcd v3 API, which a cluster in etcd mode serves. Programs should use one of etcd's clients.
#[doc(hidden)]
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    clippy::unwrap_used,
    reason = "generated code"
)]
pub mod etcd {
    pub mod etcdserverpb {
        include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
    }
    pub mod mvccpb {
        include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
    }
    pub mod v3electionpb {
        include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
    }
    pub mod v3lockpb {
        include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
    }

    /// The encoded descriptors of these packages, for gRPC reflection.
    pub const DESCRIPTORS: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/etcd_descriptors.bin"));
}

/// A REST router over the annotated methods of `KvService` and `AdminService`, for programs that
/// implement these services themselves.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    rustdoc::redundant_explicit_links,
    reason = "generated code"
)]
pub mod rest {
    use super::kvstore;
    include!(concat!(env!("OUT_DIR"), "/transcoder.rest.rs"));
}
