//! Fuzz target for `kvstore::router::fuzzing::resharding_message`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::router::fuzzing::resharding_message(data));
