//! Shared checks for a disk whose free space is below the reserve: deletes succeed, and all other
//! writes are rejected before anything is written. Each engine's own tests set up the full disk,
//! either by limiting the size of a simulated disk or by raising the reserve on a real one.

use std::path::Path;

use crate::engine::testing::{put, rows, value};
use crate::engine::{Durability, Environment, Error};

/// Checks an `environment` in `directory` that has an engine `main` with the single key `k`. The
/// free space must be half of the reserve.
pub(crate) fn assert_accepts_only_deletes(environment: &dyn Environment, directory: &Path) {
    let engine = environment.open("main").expect("what is there opens");
    let refused = engine.write(&put(b"l", b"1"), Durability::None).expect_err("there is no room");
    assert!(matches!(&refused, Error::DiskFull { path } if path == directory), "{refused}");
    assert!(matches!(environment.open("new").err(), Some(Error::DiskFull { .. })));
    assert_eq!(environment.list().expect("lists"), ["main"]);
    assert!(engine.status().writable, "nothing was written, so nothing is unknown");
    assert_eq!(rows(&*engine).len(), 1);

    // Deletes are still accepted, along with the caller's metadata writes.
    let mut batch = put(b"\0v", b"2");
    batch.delete(&[b"k"]);
    engine.write(&batch, Durability::Sync).expect("a delete helps");
    assert_eq!(value(&*engine, b"k"), None);
    batch.put(&[b"m"], &[b"1"], None);
    assert!(matches!(engine.write(&batch, Durability::None), Err(Error::DiskFull { .. })));
}
