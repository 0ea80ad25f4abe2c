//! Transactions, patches, locks and imports.

mod import;
pub(crate) mod large_writes;
mod lists;
mod locks;
mod patches;
pub(crate) mod transfers;
