//! Fuzz target that compares `kvstore_json` with the `json-patch` crate.
#![no_main]

#[path = "../../src/json/tests/json/differential.rs"]
mod differential;

libfuzzer_sys::fuzz_target!(|data: &[u8]| differential::check(data));
