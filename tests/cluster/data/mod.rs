//! Transactions, sessions, patches, locks, indexes and imports.

mod import;
mod indexes;
pub(crate) mod large_writes;
mod lists;
mod locks;
mod patches;
mod pipelines;
mod queries;
mod sessions;
pub(crate) mod transfers;
