//! kvstore's local storage layer: the data that one node keeps on disk.
//!
//! | module | contents |
//! |---|---|
//! | [`engine`] | ordered key/value engines: an LSM tree, sled, and an in-memory engine |
//! | [`wal`] | the write-ahead log used by the engines and the Raft groups |
//! | [`util`] | time, encodings, and the file system abstraction with its simulator |
//!
//! The crate is synchronous and does not depend on an async runtime, networking, replication or
//! protobuf.
//!
//! The `testing` feature adds helpers for other crates' tests: the simulated file system, an engine
//! whose syncs block or fail, and the fuzz targets. Released binaries do not enable it.

pub mod engine;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod util;
pub mod wal;
