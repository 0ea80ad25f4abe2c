//! Fuzz target for `kvstore::cli::fuzz_import`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::cli::fuzz_import(data));
