//! Support for released types and clients.

mod features;
pub(crate) mod lock_ttl;
mod streams;
