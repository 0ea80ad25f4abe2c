//! Fuzz target for `kvstore::raft::fuzzing::raft_reply`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::raft::fuzzing::raft_reply(data));
