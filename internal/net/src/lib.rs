//! Extends `kvstore-client` with what a node needs: the REST router, the peer protocol's messages,
//! node TLS and certificate issuing.
//!
//! This crate is internal. Programs use these modules through the `kvstore` crate.
//!
//! This crate is internal and has no stable API. Use the `kvstore-net` crate instead.

pub mod compat;
pub mod net;
pub mod proto;

use kvstore_storage::util;
