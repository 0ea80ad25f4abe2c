//! Fuzz target for `kvstore_api::connections::connection::http2_frames`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_api::connections::connection::http2_frames(data));
