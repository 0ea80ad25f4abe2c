//! The released types that the server no longer computes with, and their conversions.

pub(crate) mod alarms;
pub mod commands;
pub(crate) mod features;
pub mod ticket;
