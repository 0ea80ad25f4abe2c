//! A multi-Raft node: starts and stops the local replicas, and dispatches peer messages to
//! them.

pub use kvstore_internal_db::node::{
    Inbound, LogLimits, Meta, Node, NodeOptions, Origin, RESTORE, Recovery, ShardRoute,
    SurvivingNode, TABLE, WriteBarrier, check_meta, held, hold, is_empty, lose_log, lost_meta,
    take_over,
};

pub use crate::compat::node::*;
