//! Backups and restores.

mod buckets;
mod commands;
pub(crate) mod indexes;
mod jobs;
mod points;
mod quotas;
mod restore;
mod runbooks;
mod target_faults;
