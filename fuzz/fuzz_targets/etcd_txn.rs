//! Fuzz target for `kvstore_api::fuzzing::etcd_txn`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvstore_api::fuzzing::etcd_txn(data));
