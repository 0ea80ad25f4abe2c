//! Monitoring, consistency checks, token revocation and upgrades.

mod catch_up;
mod check;
mod counts;
mod events;
pub(crate) mod inspect;
mod links;
pub(crate) mod migration;
pub(crate) mod readiness;
mod retired_logs;
mod revocation;
mod secret_rotation;
mod shard_count;
pub(crate) mod upgrade;
