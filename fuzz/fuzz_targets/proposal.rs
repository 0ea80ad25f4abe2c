//! Fuzz target for `kvstore_db::raft::fuzzing::proposal`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_db::raft::fuzzing::proposal(data));
