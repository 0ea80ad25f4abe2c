//! The codec of page tokens that hold a position: the position and a checksum, in URL-safe base64.
//!
//! The checksum ties a token to its request. Tokens are not signed, so a position must be something
//! that the client could also have requested directly.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::KEY_BYTES_MAX;
use xxhash_rust::xxh64::xxh64;

const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 8;

/// The order of a token's parts. The layouts without a version remain for the calls of release 0.6.0,
/// because a client may take its token to another node during an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenLayout {
    /// The version (1), the position and the checksum. All new tokens have this layout.
    Versioned,
    /// The position and the checksum, for ListVersions and PlanRollback.
    ChecksumLast,
    /// The checksum and the position, for ListTenants.
    ChecksumFirst,
}

/// Encodes and decodes the page tokens of one request.
#[derive(Debug, Clone, Copy)]
pub struct PageTokens {
    layout: TokenLayout,
    /// The seed of the checksum.
    fingerprint: u64,
}

impl PageTokens {
    /// Ties the tokens to a request's key or prefix, and to the `options` that select its results.
    pub fn new(layout: TokenLayout, keys: &str, options: &[u64]) -> Self {
        let mix = |seed, option: &u64| xxh64(&option.to_le_bytes(), seed);
        Self { layout, fingerprint: options.iter().fold(xxh64(keys.as_bytes(), 0), mix) }
    }

    /// Returns the token of `position`.
    pub fn encode(self, position: &[u8]) -> String {
        let checksum = xxh64(position, self.fingerprint).to_le_bytes();
        URL_SAFE_NO_PAD.encode(match self.layout {
            TokenLayout::Versioned => [&[VERSION], position, &checksum].concat(),
            TokenLayout::ChecksumLast => [position, &checksum].concat(),
            TokenLayout::ChecksumFirst => [&checksum, position].concat(),
        })
    }

    /// Returns what `read` makes of the position in `token`, or `None` for the empty string.
    ///
    /// # Errors
    ///
    /// INVALID_PAGE_TOKEN.
    pub fn decode<T>(self, token: &str, read: impl Fn(&[u8]) -> Option<T>) -> Result<Option<T>> {
        if token.is_empty() {
            return Ok(None);
        }

        let is_short = token.len() <= 2 * KEY_BYTES_MAX;
        let bytes = if is_short { URL_SAFE_NO_PAD.decode(token).ok() } else { None };
        let position = bytes.as_deref().and_then(|bytes| self.position_in(bytes));

        position.filter(|it| self.encode(it) == token).and_then(read).map(Some).ok_or_else(|| {
            let message = "page_token is malformed, or belongs to a request with other keys or options; pass the previous page's next_page_token unchanged";
            Error::new(Reason::InvalidPageToken, message)
        })
    }

    fn position_in(self, bytes: &[u8]) -> Option<&[u8]> {
        let end = bytes.len().checked_sub(CHECKSUM_BYTES)?;
        match self.layout {
            TokenLayout::Versioned => bytes.get(1..end),
            TokenLayout::ChecksumLast => bytes.get(..end),
            TokenLayout::ChecksumFirst => bytes.get(CHECKSUM_BYTES..),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::TokenLayout::{ChecksumFirst, ChecksumLast, Versioned};
    use super::*;

    fn decode(tokens: PageTokens, token: &str) -> Option<Vec<u8>> {
        tokens.decode(token, |position| Some(position.to_vec())).ok().flatten()
    }

    #[test]
    fn tokens_of_release_0_6_0_decode() {
        let versions = PageTokens::new(ChecksumLast, "a/", &[0, 0, 0]);
        assert_eq!(decode(versions, "BWEvMS94AeqiunefTVHh"), Some(b"\x05a/1/x\x01".to_vec()));

        let tenants = PageTokens::new(ChecksumFirst, "a/", &[]);
        assert_eq!(decode(tenants, "iWP6UD-DJ1NhLzEvAA"), Some(b"a/1/\0".to_vec()));
    }

    proptest! {
        #[test]
        fn only_intact_tokens_of_the_same_request_decode(
            position: Vec<u8>,
            layout in prop::sample::select(vec![Versioned, ChecksumLast, ChecksumFirst]),
            junk in ".+",
        ) {
            let tokens = PageTokens::new(layout, "a", &[1]);
            let token = tokens.encode(&position);

            prop_assert_eq!(decode(tokens, &token), Some(position));
            prop_assert_eq!(decode(PageTokens::new(layout, "b", &[1]), &token), None);
            prop_assert_eq!(decode(PageTokens::new(layout, "a", &[2]), &token), None);
            prop_assert!((1..token.len()).all(|end| decode(tokens, &token[..end]).is_none()));
            prop_assert_eq!(decode(tokens, &junk), None);
        }
    }
}
