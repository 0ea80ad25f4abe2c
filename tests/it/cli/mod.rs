//! The command line.

mod batch;
mod bench;
mod commands;
mod confirmation;
mod dev;
pub(crate) mod documents;
pub(crate) mod engine;
mod feeds;
mod full_tenant;
mod indexes;
mod key_history;
pub(crate) mod lock;
mod narrow_link;
mod past_state;
mod recipes;
mod retries;
mod tables;
mod terminal;
mod test_server;
mod usage;
