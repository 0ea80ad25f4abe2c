//! What the commands of kvstore share: options, errors and output formats.

#![allow(
    clippy::return_self_not_must_use,
    reason = "most items are public only for the other internal crates"
)]

pub mod args;
pub mod document;
pub mod error;
pub mod notation;
pub mod output;
pub mod progress;

use kvstore_bench as bench;
use kvstore_internal_api as api;
use kvstore_internal_backup as backup;
use kvstore_internal_config as config;
use kvstore_internal_core::{command, types};
use kvstore_internal_net::{net, proto};
use kvstore_internal_server::server;
use kvstore_storage::storage;
