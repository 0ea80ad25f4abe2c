//! Fuzz target for `kvstore::api::fuzzing::etcd_txn`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore::api::fuzzing::etcd_txn(data));
