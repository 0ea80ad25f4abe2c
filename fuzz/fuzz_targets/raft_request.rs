//! Fuzz target for `kvstore_db::raft::fuzzing::raft_request`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_db::raft::fuzzing::raft_request(data));
