//! The tower middleware that requests pass through before they reach a handler.
//!
//! * `trace`: trace ids and spans.
//! * `cross_origin`: CSRF and DNS rebinding protection on the HTTP port.
//! * `auth`: authentication and per-path authorization.
//! * `audit`: the audit log of admin calls and denied requests.
//! * `admission`: limits on in-flight requests.
//! * `draining`: request bodies during shutdown and connection draining.
//! * `epoch`: the response header that signals a stale ring.

pub(super) mod admission;
pub(super) mod audit;
pub(super) mod auth;
pub(super) mod cross_origin;
pub(super) mod draining;
pub(super) mod epoch;
pub(super) mod trace;
