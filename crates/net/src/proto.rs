//! The generated protobuf API: messages, gRPC services, proto3 JSON, the REST router, and their
//! descriptors.

pub use kvstore_internal_net::compat::proto::{admin, raft, rest, v1};
pub use kvstore_internal_net::proto::{DESCRIPTORS, OPENAPI, otlp};
#[doc(hidden)]
pub use kvstore_internal_net::{compat::proto::etcd, proto::codec};

/// Descriptors of the etcd API's methods and messages, generated from `proto/etcd/`.
#[doc(hidden)]
pub mod etcd_schema {
    pub use kvstore_internal_net::proto::etcd_schema::{Field, Kind, MessageType, Method};
}

/// Decodes the messages between nodes, with a limit on the number of list elements.
#[doc(hidden)]
pub mod peer_codec {
    pub use kvstore_internal_net::proto::peer_codec::{PeerMessage, decode};
}

/// Descriptors of the REST routes and their request messages, generated from `proto/`.
#[doc(hidden)]
pub mod routes {
    pub use kvstore_internal_net::proto::routes::{Field, Kind, ROUTES, Route};
}
