//! The transport between kvstore nodes.

pub use kvstore_internal_peers::*;
