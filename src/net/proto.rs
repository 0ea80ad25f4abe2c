//! The generated protobuf API: messages, gRPC services, proto3 JSON, the REST routes, and their
//! descriptors.

pub mod etcd_schema;
mod methods;
pub mod peer_codec;
pub mod routes;
#[path = "../../clients/rust/src/proto/unary.rs"]
pub(crate) mod unary;

pub use kvstore_client::proto::{admin, codec, v1};

pub use self::generated::{etcd, otlp, raft};

#[allow(
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    rustdoc::redundant_explicit_links,
    clippy::unwrap_used,
    reason = "generated code"
)]
mod generated {
    /// The protocol between nodes.
    pub mod raft {
        include!(concat!(env!("OUT_DIR"), "/kvstore.raft.v1.rs"));
    }

    /// The etcd v3 API, which a cluster in etcd mode serves.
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

    /// The subset of OTLP needed to export traces.
    pub mod otlp {
        include!(concat!(env!("OUT_DIR"), "/opentelemetry.proto.collector.trace.v1.rs"));
    }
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
