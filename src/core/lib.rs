//! Types and pure logic shared by all layers of kvstore: keys, errors, commands, cluster state,
//! access control and telemetry. This crate depends on neither Raft nor gRPC.

pub mod access;
pub mod cluster;
pub mod command;
pub mod error;
pub mod operations;
pub mod telemetry;
pub mod text;
pub mod ticket;
pub mod types;
