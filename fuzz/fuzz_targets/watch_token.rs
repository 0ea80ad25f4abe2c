//! Fuzz target for `kvstore::router::fuzzing::watch_token`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::router::fuzzing::watch_token(data));
