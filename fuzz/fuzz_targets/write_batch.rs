//! Fuzz target for `kvstore_storage::fuzzing::write_batch`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_storage::fuzzing::write_batch(data));
