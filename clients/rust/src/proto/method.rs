//! Maps each request message to the name of its RPC.

use tonic_health::pb::HealthCheckRequest;

use super::{admin, v1};

/// The request of one RPC.
pub(crate) trait Method {
    /// The name without the service, such as `Put`.
    const NAME: &'static str;
}

impl Method for HealthCheckRequest {
    const NAME: &'static str = "Check";
}

include!(concat!(env!("OUT_DIR"), "/methods.rs"));
