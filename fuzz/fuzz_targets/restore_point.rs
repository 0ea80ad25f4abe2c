//! Fuzz target for `kvstore_internal_backup::fuzzing::restore_point`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_internal_backup::fuzzing::restore_point(data));
