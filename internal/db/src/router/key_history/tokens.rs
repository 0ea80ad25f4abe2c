//! The page tokens of the key history: a position and a checksum, in URL-safe base64.
//!
//! The position is always a key that the request may read, and it stays valid after a resharding. A
//! forged position can only skip results.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use xxhash_rust::xxh64::xxh64;

use crate::error::{Error, Reason, Result};
use crate::router::remote::versions::{put_position, read_position};
use crate::shard::key_history::query::VersionPosition;
use crate::types::KEY_BYTES_MAX;
use crate::util::coding::Cursor;

/// Encodes and decodes the page tokens of one request.
#[derive(Debug, Clone, Copy)]
pub struct VersionTokens {
    /// The seed of the checksum.
    fingerprint: u64,
}

impl VersionTokens {
    /// Ties the tokens to a request's key or prefix, and to the `options` that select its results.
    pub fn new(keys: &str, options: &[u64]) -> Self {
        let mix = |seed, option: &u64| xxh64(&option.to_le_bytes(), seed);
        Self { fingerprint: options.iter().fold(xxh64(keys.as_bytes(), 0), mix) }
    }

    /// Returns the token that resumes after `end`, or the empty string after the last page.
    pub fn encode(self, end: Option<&VersionPosition>) -> String {
        let mut bytes = Vec::new();
        if let Some(end) = end {
            put_position(&mut bytes, end);
            bytes.extend(xxh64(&bytes, self.fingerprint).to_le_bytes());
        }
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Returns the position of `token`, or `None` for the empty string.
    ///
    /// # Errors
    ///
    /// INVALID_PAGE_TOKEN.
    pub fn decode(self, token: &str) -> Result<Option<VersionPosition>> {
        let is_short = token.len() <= 2 * KEY_BYTES_MAX;
        let bytes = if is_short { URL_SAFE_NO_PAD.decode(token).ok() } else { None };
        let position = bytes.and_then(|bytes| read_position(&mut Cursor::new(&bytes)));
        if self.encode(position.as_ref()) == token {
            return Ok(position);
        }

        let message = "page_token is malformed, or belongs to a request with other keys or another time or filter; pass the previous page's next_page_token unchanged";
        Err(Error::new(Reason::InvalidPageToken, message))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{Key, Version};

    proptest! {
        #[test]
        fn only_intact_tokens_of_the_same_request_decode(key in ".{1,9}", version: u64, junk in ".+") {
            let position = VersionPosition { key: Key::new(key).expect("a key"), version: Version(version) };
            let tokens = VersionTokens::new("a", &[1]);
            let token = tokens.encode(Some(&position));

            prop_assert_eq!(tokens.decode(&token).ok(), Some(Some(position)));
            prop_assert!(VersionTokens::new("b", &[1]).decode(&token).is_err());
            prop_assert!(VersionTokens::new("a", &[2]).decode(&token).is_err());
            prop_assert!((1..token.len()).all(|end| tokens.decode(&token[..end]).is_err()));
            prop_assert!(tokens.decode(&junk).is_err());
        }
    }
}
