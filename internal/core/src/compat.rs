//! Released types, which convert to and from the working types.

pub(crate) mod alarms;
pub mod commands;
pub(crate) mod features;
pub mod ticket;
