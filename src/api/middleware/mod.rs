//! The tower layers that requests pass on both ports before they reach a handler.

pub(super) mod admission;
pub(super) mod audit;
pub(super) mod auth;
pub(super) mod cross_origin;
pub(super) mod draining;
pub(super) mod epoch;
pub(super) mod trace;
