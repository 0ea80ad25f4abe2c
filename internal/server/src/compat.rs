//! Released types and entry points, which convert to and from the working types.

pub(crate) mod entry_points;
mod features;
pub(crate) mod lock_ttl;
mod services;
