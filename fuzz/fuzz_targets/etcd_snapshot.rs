//! Fuzz target for the reader of etcd's snapshot files.
#![no_main]

#[path = "../../src/api/etcd_snapshot/tests/invariants.rs"]
mod invariants;

use kvstore_api::etcd_snapshot::{Change, Snapshot};

libfuzzer_sys::fuzz_target!(|data: &[u8]| invariants::check(data));
