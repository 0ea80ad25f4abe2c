//! Fuzz target for `kvstore_internal_connections::connection::http2_frames`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_internal_connections::connection::http2_frames(data));
