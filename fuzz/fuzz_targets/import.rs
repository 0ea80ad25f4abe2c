//! Fuzz target for `kvstore_cli::fuzz_import`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_cli::fuzz_import(data));
