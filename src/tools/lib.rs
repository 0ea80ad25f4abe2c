//! The commands that move many keys (imports, exports, dumps of a data directory, and the migration
//! from etcd), and the options, errors and output formats that all commands share.
//!
//! Unlike `kvstore-cli`, this crate is optimized in the `release` profile. Its entry points return
//! boxed futures, because an `async fn` is compiled in the crate that awaits it.

pub mod args;
pub mod batch;
pub mod changes;
pub mod document;
pub mod engine;
pub mod error;
pub mod etcd;
pub mod export;
pub mod notation;
pub mod output;
pub mod progress;
pub mod table;
