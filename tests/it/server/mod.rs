//! Startup, shutdown and durability of a node.

mod first_steps;
mod logs;
mod process;
pub(crate) mod signals;
mod storage;
