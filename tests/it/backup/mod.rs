//! Backups and restores.

mod commands;
mod jobs;
mod restore;
