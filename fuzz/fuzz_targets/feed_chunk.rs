//! Fuzz target for `kvstore_db::router::fuzzing::feed_chunk`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_db::router::fuzzing::feed_chunk(data));
