//! The generated protobuf API of kvstore, outgoing connections with TLS, and the gRPC client.
//!
//! This crate is internal. Programs use these modules through the `kvstore` crate.

mod compat;
pub mod net;
pub mod proto;

use kvstore_storage::util;
