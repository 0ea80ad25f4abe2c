//! Fuzz target for `kvstore::raft::fuzzing::health_report`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::raft::fuzzing::health_report(data));
