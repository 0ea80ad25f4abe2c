//! Fuzz target for `kvstore_cli::fuzz_field_syntax`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_cli::fuzz_field_syntax(data));
