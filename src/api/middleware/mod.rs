//! The tower middleware that requests pass through before they reach a handler.
//!
//! * `trace`: trace ids and spans.
//! * `cross_origin`: CSRF and DNS rebinding protection.
//! * `event_source`: makes browsers retry a watch after a transient error.
//! * `auth`: authentication and per-path authorization.
//! * `audit`: the audit log of admin calls and denied requests.
//! * `admin_call`: completes and audits admin changes whose client has disconnected.
//! * `admission`: each client's share of requests and memory, with `client` for the state of a
//!   connection, `slow_body` for the deadline of a request and `response` for unsent responses.
//!   `stream_slots` and `read_ahead` bound the long-lived streams of the etcd port.
//! * `draining`: request bodies during shutdown and connection draining.
//! * `epoch`: the response header that signals a stale ring.

pub mod admin_call;
pub mod admission;
pub mod audit;
pub mod auth;
pub(super) mod client;
pub(super) mod cross_origin;
pub(super) mod draining;
pub mod epoch;
pub(super) mod event_source;
mod read_ahead;
mod response;
pub(super) mod slow_body;
pub(super) mod stream_slots;
pub(super) mod trace;
