//! The storage side of kvstore: the data that one node keeps on its disk. `kvstore` re-exports it.
//!
//! | module | what |
//! |---|---|
//! | [`storage`] | ordered maps from keys to values: an LSM tree, sled, and one in memory |
//! | [`wal`] | the append log that they and the Raft groups write |
//! | [`util`] | time, codings, and the file system with its simulated twin |
//!
//! Invariants: synchronous, no async runtime; knows no network, no replication and no protobuf.
//!
//! The feature `testing` adds helpers for tests of other crates: the simulated file system, an
//! engine whose syncs wait or fail, and the fuzz targets. No program that is shipped has it.

mod compat;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod storage;
pub mod util;
pub mod wal;
