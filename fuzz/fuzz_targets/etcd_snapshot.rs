//! Fuzz target for the reader of etcd's snapshot files.
#![no_main]

#[path = "../../internal/etcd-snapshot/src/tests/invariants.rs"]
mod invariants;

use kvstore_internal_etcd_snapshot::{Change, Snapshot};

libfuzzer_sys::fuzz_target!(|data: &[u8]| invariants::check(data));
