//! Fuzz target for `kvstore::api::fuzzing::credential`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::api::fuzzing::credential(data));
