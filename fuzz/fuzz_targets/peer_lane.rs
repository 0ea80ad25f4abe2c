//! Fuzz target for `kvstore::peers::fuzzing::peer_lane`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::peers::fuzzing::peer_lane(data));
