//! One replica of a Raft group, which logs, replicates, commits and applies commands.
//!
//! openraft implements the consensus protocol. This module provides its log (`log/`, stored in the
//! shared WAL), its state machine (`state/`, which runs the crate's `state_machine` on a storage
//! engine) and its network (`network.rs`, on top of `kvstore_net::peers`). A standalone replica, which is
//! the only member of its group, bypasses openraft and commits by syncing its own log
//! (`replica/standalone.rs`).
//!
//! This module is the only boundary between async code and blocking storage. `node/` manages a
//! node's replicas and routes commands to the leader.

pub mod ask;
pub mod blocking;
pub(crate) mod clock;
mod commits;
mod committer;
pub(crate) mod copy_space;
pub(crate) mod delivery;
mod disk_reservation;
pub(crate) mod disk_space;
mod encoding;
pub(crate) mod entry_memory;
pub mod files;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod health;
mod late_heartbeats;
pub(crate) mod lock_queue;
pub mod log;
pub mod message;
mod network;
pub mod prefetch;
#[cfg(any(test, feature = "simulation"))]
pub mod process;
pub(crate) mod queued;
pub mod replica;
mod reserve_guard;
mod responder;
mod snapshot_transfers;
#[cfg(any(test, feature = "simulation"))]
pub mod stalling_disk;
pub mod state;
mod suspension;
mod transfer_attempts;
pub mod types;
pub mod wakeups;
mod watch_channel;
pub mod write_order;

pub use self::clock::clock_is_due;
pub use self::committer::{CommitterRuntime, Committers};
pub use self::disk_space::DiskPressure;
pub use self::disk_space::DiskSpace;
pub use self::queued::Budget;
pub use self::replica::catch_up::CatchUp;
pub use self::replica::confirm_all;
pub(crate) use self::replica::{FollowerRead, confirm_followers};
pub use self::replica::{Leadership, Replica, Settings, Status};
pub use self::reserve_guard::ReserveGuard;
