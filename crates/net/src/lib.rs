//! The REST router, peer protocol messages and node TLS of kvstore.

pub use kvstore_internal_net::*;
