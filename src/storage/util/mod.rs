//! General-purpose utilities: time, encodings and the file system abstraction.
//!
//! This module must not depend on the rest of the crate.

pub mod blocking;
pub mod caching;
pub mod coding;
pub mod fs;
pub(crate) mod interleave;
pub mod time;
