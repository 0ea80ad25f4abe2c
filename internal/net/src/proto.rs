//! The generated protobuf API: messages, gRPC services, proto3 JSON, the REST router, and their
//! descriptors.
//!
//! The public messages and services come from `kvstore-client`, and `build.rs` generates the rest.
//! The modules mirror the protobuf packages, because the generated REST router refers to messages
//! by those paths. Other code uses the short names [`v1`], [`admin`], [`raft`] and [`otlp`].

#[doc(hidden)]
pub mod etcd_schema;
#[doc(hidden)]
pub mod peer_codec;
#[doc(hidden)]
pub mod routes;

pub use kvstore::admin::v1 as admin;
pub use kvstore::raft::v1 as raft;
pub use kvstore::v1;
#[doc(hidden)]
pub use kvstore_client::proto::codec;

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
