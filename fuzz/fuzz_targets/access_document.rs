//! Fuzz target for `kvstore::api::fuzzing::access_document`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::api::fuzzing::access_document(data));
