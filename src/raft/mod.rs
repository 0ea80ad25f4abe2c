//! One replica of a group: log, replicate, commit, apply.
//!
//! openraft decides what is committed. This module gives it a log (`log/`, kept in `wal/`), a state
//! machine (`state/`: the crate's `state_machine` on a storage engine) and a network (`network.rs`,
//! over `peers/`). A replica that is alone in its group needs no openraft: its log decides
//! (`replica/standalone.rs`).
//!
//! This module is the only seam between async code and blocking storage. The replicas of a node,
//! and the way of a command to the one that leads, are in `node/`.

pub(crate) mod blocking;
mod clock;
mod commits;
mod committer;
mod disk_space;
mod encoding;
pub(crate) mod files;
mod guards;
pub(crate) mod lock_queue;
pub mod log;
pub mod message;
mod network;
#[cfg(test)]
pub(crate) mod process;
pub(crate) mod queued;
pub(crate) mod replica;
mod responder;
pub mod state;
pub mod types;

pub use self::clock::clock_is_due;
pub use self::committer::{CommitterRuntime, Committers};
pub use self::disk_space::DiskSpace;
pub use self::queued::Budget;
pub(crate) use self::replica::{FollowerRead, confirm_all, confirm_followers};
pub use self::replica::{Leadership, Replica, Settings, Status};
pub use crate::compat::raft::*;
