//! The generated protobuf API: messages, gRPC services, proto3 JSON, the REST routes, and their
//! descriptors.
//!
//! [`v1`], [`admin`], [`raft`] and [`etcd`] are the working modules, which have everything in `proto/`.
//! They share their unchanged types with the released modules in [`crate::compat::proto`].

#[doc(hidden)]
pub mod etcd_schema;
mod methods;
#[doc(hidden)]
pub mod peer_codec;
#[doc(hidden)]
pub mod routes;
#[path = "../../../clients/rust/src/proto/unary.rs"]
pub(crate) mod unary;

#[doc(hidden)]
pub use kvstore_client::proto::codec;

pub use self::working::{admin, etcd, raft, v1};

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
mod working {
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/working/kvstore.v1.rs"));
        include!(concat!(env!("OUT_DIR"), "/working/kvstore.v1.serde.rs"));
    }
    pub mod admin {
        include!(concat!(env!("OUT_DIR"), "/working/kvstore.admin.v1.rs"));
        include!(concat!(env!("OUT_DIR"), "/working/kvstore.admin.v1.serde.rs"));
    }
    pub mod raft {
        include!(concat!(env!("OUT_DIR"), "/working/kvstore.raft.v1.rs"));
    }
    pub mod etcd {
        pub use crate::compat::proto::etcd::{DESCRIPTORS, mvccpb, v3electionpb, v3lockpb};
        pub mod etcdserverpb {
            include!(concat!(env!("OUT_DIR"), "/working/etcdserverpb.rs"));
        }
    }
}

/// The subset of OTLP needed to export traces.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
pub mod otlp {
    include!(concat!(env!("OUT_DIR"), "/opentelemetry.proto.collector.trace.v1.rs"));
}

/// The encoded descriptors of all public proto files and their imports, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The OpenAPI 3.1 document of the REST surface.
pub const OPENAPI: &str = include_str!(concat!(env!("OUT_DIR"), "/openapi.json"));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_protocol_is_absent_from_public_descriptors_and_openapi() {
        let words = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        for public in [words(DESCRIPTORS), OPENAPI.to_owned()] {
            assert!(public.contains("PutRequest"));
            assert!(!public.contains("RaftService") && !public.contains("kvstore.raft"));
        }
    }
}
