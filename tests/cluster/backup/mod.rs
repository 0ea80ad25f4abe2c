//! Backups, restores and disaster recovery.

mod drill;
pub(crate) mod faults;
pub(crate) mod jobs;
mod leases;
pub(crate) mod recovery;
mod site;
pub(crate) mod under_load;
mod undo;
