//! Fuzz target for `kvstore::api::fuzzing::issuer_keys`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::api::fuzzing::issuer_keys(data));
