//! The released types that the server no longer computes with, and their conversions.

pub(crate) mod loaded;
