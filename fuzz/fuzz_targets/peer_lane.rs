//! Fuzz target for `kvstore_net::peers::fuzzing::peer_lane`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_net::peers::fuzzing::peer_lane(data));
