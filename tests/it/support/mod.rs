//! Nodes, clients and commands that the tests share.

pub(crate) mod cli;
pub(crate) mod frames;
pub(crate) mod greedy;
pub(crate) mod indexes;
pub(crate) mod node;
pub(crate) mod process;
