//! Fuzz target for `kvstore_internal_api::fuzzing::jwt`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_internal_api::fuzzing::jwt(data));
