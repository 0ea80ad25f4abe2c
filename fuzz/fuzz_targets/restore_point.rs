//! Fuzz target for `kvstore::backup::fuzzing::restore_point`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::backup::fuzzing::restore_point(data));
