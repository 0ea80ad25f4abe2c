//! Extends `kvstore-client` with what a node needs: the REST router, the peer protocol's
//! messages, node TLS and certificate issuing.
//!
//! This facade exports the released items of `kvstore-internal-net`. Programs use it through the
//! `kvstore` crate.

mod compat;
pub mod net;
pub mod proto;
