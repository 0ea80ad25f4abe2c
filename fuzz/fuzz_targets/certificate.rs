//! Fuzz target for `kvstore_api::fuzzing::certificate`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_api::fuzzing::certificate(data));
