//! Fuzz target for `kvstore_internal_peers::fuzzing::peer_lane`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_internal_peers::fuzzing::peer_lane(data));
