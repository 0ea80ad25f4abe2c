//! Fuzz target for `kvstore::api::fuzzing::certificate`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::api::fuzzing::certificate(data));
