//! Fuzz target for `kvstore_backup::fuzzing::restore_point`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_backup::fuzzing::restore_point(data));
