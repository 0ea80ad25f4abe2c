//! Fuzz target for `kvstore_api::fuzzing::rest_diagnosis`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_api::fuzzing::rest_diagnosis(data));
