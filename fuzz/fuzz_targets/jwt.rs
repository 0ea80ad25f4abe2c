//! Fuzz target for `kvstore::api::fuzzing::jwt`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::api::fuzzing::jwt(data));
