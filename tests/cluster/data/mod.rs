//! Transactions, patches, locks, indexes and imports.

mod import;
mod indexes;
pub(crate) mod large_writes;
mod lists;
mod locks;
mod patches;
pub(crate) mod transfers;
