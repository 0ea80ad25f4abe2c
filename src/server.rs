//! The server: builds a node's components, spawns its long-lived tasks, and shuts them down in
//! order.

pub use kvstore_internal_server::server::{
    Error, NO_RESTART_HELPS, Server, SurvivingCluster, recover, restore, run,
};

pub use crate::compat::server::*;
