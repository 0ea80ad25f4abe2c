//! The commands that move many keys: imports, exports, dumps of a data directory, and the migration
//! from etcd.
//!
//! Unlike the other commands, these are optimized in the `release` profile. Their entry points
//! return boxed futures, because an `async fn` is compiled in the crate that awaits it.

pub mod batch;
pub mod changes;
pub mod engine;
pub mod etcd;
pub mod export;
pub mod table;

use kvstore_internal_api as api;
use kvstore_internal_backup as backup;
use kvstore_internal_cli_common::{args, document, error, notation, output, progress};
use kvstore_internal_core::{access, command, types};
use kvstore_internal_db::{node, raft, state_machine};
use kvstore_internal_net::{net, proto};
use kvstore_internal_server::server;
use kvstore_storage::{storage, util};
