//! Fuzz target for `kvstore_internal_api::fuzzing::certificate`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_internal_api::fuzzing::certificate(data));
