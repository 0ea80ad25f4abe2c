//! Types and pure logic shared by all layers of kvstore: keys, errors, commands, cluster state,
//! access control and telemetry.
//!
//! This facade exports the released items of `kvstore-internal-core`. Programs use it through the
//! `kvstore` crate.

pub mod access;
pub mod cluster;
pub mod command;
mod compat;
pub mod error;
#[doc(hidden)]
pub mod operations;
pub mod telemetry;
pub mod ticket;
pub mod types;

#[doc(hidden)]
pub use kvstore_internal_core::operation_table;
