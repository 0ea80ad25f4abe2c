//! Fuzz target for `kvstore_storage::fuzzing::checkpoint`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_storage::fuzzing::checkpoint(data));
