//! Fuzz target for `kvstore_internal_db::raft::fuzzing::proposal`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_internal_db::raft::fuzzing::proposal(data));
