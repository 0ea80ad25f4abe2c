//! Fuzz target for `kvstore::api::fuzzing::http2_frames`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::api::fuzzing::http2_frames(data));
