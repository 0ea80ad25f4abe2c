//! Fuzz target for `kvstore::raft::fuzzing::proposal`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::raft::fuzzing::proposal(data));
