//! The fuzz target for resume tokens, exported through [`crate::router::fuzzing`].

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvstore_core::error::Reason;

use super::token::Token;

/// Fuzzes the token decoder. The input is used both as a token's text and as its binary contents
/// with a correct checksum, because mutations would otherwise never reach the fields.
pub fn watch_token(data: &[u8]) {
    let fingerprint = data.get(17..).and_then(<[u8]>::first_chunk::<8>);
    let fingerprint = fingerprint.copied().map_or(0, u64::from_le_bytes);
    let sealed = URL_SAFE_NO_PAD.encode([data, &crc32c::crc32c(data).to_le_bytes()].concat());
    for text in [String::from_utf8_lossy(data).into_owned(), sealed] {
        match Token::decode(&text, fingerprint) {
            Ok(token) => {
                assert!(Token::decode(&text, !fingerprint).is_err(), "accepted for other keys");
                assert_eq!(Token::decode(&token.encode(), fingerprint).ok(), Some(token));
            }
            Err(error) => assert_eq!(error.reason(), Reason::InvalidToken),
        }
    }
}
