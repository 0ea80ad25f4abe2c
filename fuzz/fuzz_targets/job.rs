//! Fuzz target for `kvstore_db::router::fuzzing::job`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_db::router::fuzzing::job(data));
