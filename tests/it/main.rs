//! End-to-end tests of the public interfaces, over real connections to an in-process node or the
//! built binary.
//!
//! `tests/README.md` maps each guarantee to its test.

mod api;
mod backup;
mod cli;
mod compatibility;
mod etcd;
#[path = "../harness/mod.rs"]
mod harness;
mod limits;
mod monitoring;
mod planner;
mod security;
mod server;
mod support;
