//! The fuzz target for the reader of a direct lane.

pub use kvstore_internal_peers::fuzzing::peer_lane;
