//! Backups, restores and disaster recovery.

mod drill;
pub(crate) mod faults;
mod final_point;
pub(crate) mod jobs;
mod leases;
mod lost_region;
mod node_copy;
pub(crate) mod recovery;
mod resharded;
mod site;
pub(crate) mod under_load;
mod undo;
