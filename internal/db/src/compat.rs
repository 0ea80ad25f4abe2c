//! Released types and entry points, which convert to and from the working types.

pub mod commands;
mod features;
pub(crate) mod reads;
