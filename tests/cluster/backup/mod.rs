//! Backups, restores and disaster recovery.

mod drill;
pub(crate) mod faults;
pub(crate) mod jobs;
mod leases;
pub(crate) mod recovery;
pub(crate) mod under_load;
