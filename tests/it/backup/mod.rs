//! Backups and restores.

mod commands;
mod jobs;
mod points;
mod restore;
