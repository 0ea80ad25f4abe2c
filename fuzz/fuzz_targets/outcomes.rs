//! Fuzz target for `kvstore::raft::fuzzing::outcomes`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::raft::fuzzing::outcomes(data));
