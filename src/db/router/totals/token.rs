//! The page tokens of an aggregation.
//!
//! A token is the query's own token (`query.rs`), a dot, and base64 (URL alphabet, no padding) of:
//!
//! | field | bytes | contents |
//! |---|---|---|
//! | totals | any | the totals of all documents up to the position |
//! | version | 1 | `1` |
//! | check | 4 | crc32c of the query's token and the preceding bytes, little-endian |
//!
//! The token is not signed, because a client that forges one changes only its own result.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvstore_core::error::{Error, Reason, Result};

use super::{Aggregation, Totals};

const VERSION: u8 = 1;

/// A length that no valid token reaches. Longer input is rejected without decoding.
const TEXT_BYTES_MAX: usize = 8 << 20;

/// The most documents in a token's group, so that adding a page cannot overflow a count.
const COUNT_MAX: u64 = u64::MAX / 2;

/// The two parts of a token, which are both empty on the first page.
#[derive(Default)]
pub struct TotalsToken<'t> {
    /// The token for [`Query::resume`](crate::router::Query::resume).
    pub position: &'t str,
    totals: &'t str,
}

impl<'t> TotalsToken<'t> {
    /// Returns the token for the `totals` up to the query's token `position`.
    pub fn encode(position: &str, totals: &Totals<'_>) -> String {
        let mut bytes = totals.encode();
        bytes.push(VERSION);
        bytes.extend(checksum(position, &bytes));

        let mut text = format!("{position}.");
        URL_SAFE_NO_PAD.encode_string(bytes, &mut text);
        text
    }

    /// Splits a request's `page_token`.
    ///
    /// # Errors
    ///
    /// INVALID_PAGE_TOKEN.
    pub fn split(text: &'t str) -> Result<Self> {
        match text.split_once('.') {
            Some((position, totals)) if !position.is_empty() && text.len() <= TEXT_BYTES_MAX => {
                Ok(Self { position, totals })
            }
            None if text.is_empty() => Ok(Self::default()),
            _ => Err(invalid_token()),
        }
    }

    /// Decodes the totals. Resume the query first, which checks that they are for `aggregation`.
    ///
    /// # Errors
    ///
    /// INVALID_PAGE_TOKEN.
    pub fn totals<'a>(&self, aggregation: &'a Aggregation) -> Result<Totals<'a>> {
        let mut totals = Totals::new(aggregation);
        if !self.position.is_empty() {
            self.merge_into(&mut totals).ok_or_else(invalid_token)?;
        }
        Ok(totals)
    }

    fn merge_into(&self, totals: &mut Totals<'_>) -> Option<()> {
        let bytes = URL_SAFE_NO_PAD.decode(self.totals).ok()?;
        let (body, check) = bytes.split_last_chunk::<4>()?;
        if *check != checksum(self.position, body) {
            return None;
        }

        totals.merge(body.strip_suffix(&[VERSION])?).ok()?;
        totals.groups.iter().all(|group| group.count <= COUNT_MAX).then_some(())
    }
}

fn checksum(position: &str, body: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(position.as_bytes()), body).to_le_bytes()
}

fn invalid_token() -> Error {
    let message = "page_token is malformed or not from an aggregation; pass the previous response's next_page_token unchanged";
    Error::new(Reason::InvalidPageToken, message)
}
