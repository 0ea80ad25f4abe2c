//! Fuzz target for `kvstore_internal_cli::cli::fuzz_import`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_internal_cli::cli::fuzz_import(data));
