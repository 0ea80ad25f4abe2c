//! The command line.

mod batch;
mod bench;
mod commands;
mod dev;
pub(crate) mod documents;
pub(crate) mod engine;
mod indexes;
mod key_history;
pub(crate) mod lock;
mod narrow_link;
mod retries;
mod terminal;
mod test_server;
mod usage;
