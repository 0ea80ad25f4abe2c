//! Fuzz target for `kvstore_db::raft::fuzzing::health_report`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_db::raft::fuzzing::health_report(data));
