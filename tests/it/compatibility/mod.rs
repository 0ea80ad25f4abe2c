//! Data and messages of earlier releases.

mod migration;
mod raft_bytes;
pub(crate) mod released_data;
mod released_features;
mod released_rest;
mod released_variants;
