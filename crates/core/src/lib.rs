//! Shared types, commands, cluster state, access control and telemetry of kvstore.

pub use kvstore_internal_core::*;
