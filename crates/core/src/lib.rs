//! The values and pure logic that all layers of kvstore share: keys, errors, commands, cluster state,
//! access control and telemetry. This crate knows neither Raft nor gRPC.
//!
//! It is internal. Programs use these modules through the `kvstore` crate.

pub mod access;
pub mod cluster;
pub mod command;
mod compat;
pub mod error;
pub mod telemetry;
pub mod ticket;
pub mod types;

use kvstore_storage::{storage, util, wal};
