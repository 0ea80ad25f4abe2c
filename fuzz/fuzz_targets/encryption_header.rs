//! Fuzz target for the header of encrypted files.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Ok(Some(header)) = kvstore_encryption::Header::decode(data) {
        assert!(data.starts_with(&header.encode()));
    }
});
