//! Fuzz target for `kvstore::router::fuzzing::read_request`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::router::fuzzing::read_request(data));
