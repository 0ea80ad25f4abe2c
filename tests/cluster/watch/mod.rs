//! Watches under faults.

pub(crate) mod mirror;
mod recovery;
