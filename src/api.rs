//! The gRPC and REST services of a node.

pub use kvstore_internal_admin::compat::{Api, grpc_routes, http_router};
pub use kvstore_internal_admin::{AdminApi, ObserveHandler, Observer, Operations, PeerNodes};
pub use kvstore_internal_api::{
    Admission, AdmissionLayer, AuthLayer, ClusterAdmin, ClusterFuture, ConnectionDraining,
    InFlight, Member, NodeContext, SESSION, TraceLayer, UserChangeResult, UserMutation, Web,
};

pub use crate::compat::api::*;

/// `/actuator` serves a node's health, build information and metrics in the formats of Spring
/// Boot 3, so that dashboards, probes and scripts written for a Spring service work with it.
pub mod actuator {
    pub use kvstore_internal_monitoring::actuator::{Info, router};
}

/// Fuzz targets for the security-related parsers: the access document, credentials,
/// certificates, JWTs and JWT issuer keys.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzzing {
    pub use kvstore_internal_api::fuzzing::{
        TARGETS, Target, access_document, certificate, credential, etcd_gateway, etcd_txn,
        issuer_keys, jwt, rest_diagnosis,
    };
    pub use kvstore_internal_connections::connection::http2_frames;
}
