//! Fuzz target for `kvstore::api::fuzzing::etcd_gateway`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::api::fuzzing::etcd_gateway(data));
