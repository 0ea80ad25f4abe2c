//! Key patterns, such as `tenants/*/orders/`, which name one collection of every tenant.

mod overlap;
#[cfg(test)]
mod tests;

use std::fmt;

use kvstore_storage::util::coding::{Cursor, put_slice};
use serde::{Deserialize, Serialize};

pub(super) use self::overlap::{Matcher, Overlap, find_overlap};
use super::KeyGroups;

const WILDCARD: u8 = b'*';
const PATTERN_BYTES_MAX: usize = 1024;

/// A key prefix of whole segments, in which a segment `*` matches any one segment, even an empty one.
/// It has at least one such wildcard, and no other `*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyPattern {
    /// Ends with the delimiter, so the encodings need only the text.
    text: String,
    delimiter: u8,
    segments: u8,
    first_wildcard: usize,
}

impl KeyPattern {
    /// Validates a pattern. An empty `delimiter` means `/`.
    ///
    /// # Errors
    ///
    /// Returns a message with the allowed values if an argument is invalid.
    pub fn new(text: &str, delimiter: &str) -> Result<Self, String> {
        let delimiter = parse_delimiter(delimiter)?;
        let end = char::from(delimiter);
        if text.len() > PATTERN_BYTES_MAX {
            let bytes = text.len();
            return Err(format!("a pattern has at most {PATTERN_BYTES_MAX} bytes, not {bytes}"));
        }

        let Some(first_wildcard) = text.find('*') else {
            return Err(format!(
                "the pattern {text:?} has no wildcard; write \"*\" for the segment that varies, or use a prefix"
            ));
        };
        if !text.ends_with(end) {
            return Err(format!(
                "the pattern {text:?} must end with its delimiter {end:?}, as in \"tenants{end}*{end}\"; it covers all keys below that prefix"
            ));
        }
        if let Some(segment) = text.split(end).find(|it| it.contains('*') && *it != "*") {
            return Err(format!(
                "a wildcard must be a whole segment, but the pattern {text:?} has the segment {segment:?}"
            ));
        }

        let count = text.matches(end).count();
        let most = KeyGroups::SEGMENTS_MAX;
        let Some(segments) = u8::try_from(count).ok().filter(|count| *count <= most) else {
            return Err(format!("a pattern has at most {most} segments, not {count}"));
        };
        Ok(Self { text: text.to_owned(), delimiter, segments, first_wildcard })
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the ASCII punctuation character that ends each segment.
    pub const fn delimiter(&self) -> char {
        self.delimiter as char
    }

    /// Returns the number of segments.
    pub const fn segments(&self) -> u8 {
        self.segments
    }

    /// Returns the text before the first wildcard, with which all matching keys start.
    pub fn literal_prefix(&self) -> &str {
        &self.text[..self.first_wildcard]
    }

    /// Returns the prefix of `key` that matches the pattern, if there is one.
    pub fn scope<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let (literal, pattern) = self.text.as_bytes().split_at(self.first_wildcard);
        let mut rest = key.strip_prefix(literal)?;

        for &expected in pattern {
            let matched = if expected == WILDCARD {
                rest.iter().position(|&byte| byte == self.delimiter)?
            } else {
                (rest.first() == Some(&expected)).then_some(1)?
            };
            rest = &rest[matched..];
        }
        Some(&key[..key.len() - rest.len()])
    }

    /// False if no key matches both patterns. The result is exact unless the delimiters differ and
    /// the patterns have very many wildcards.
    pub fn overlaps(&self, other: &Self) -> bool {
        find_overlap(&[self.into(), other.into()], 1) != Overlap::WithinLimit
    }

    /// True if some key that starts with `prefix` matches the pattern.
    pub fn overlaps_prefix(&self, prefix: &[u8]) -> bool {
        self.excluded_prefix(prefix).is_none()
    }

    /// Returns the shortest prefix of `key` with which no matching key starts, if there is one.
    pub fn excluded_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let matcher = Matcher::from(self);
        let mut offset = 0;
        for (at, &byte) in key.iter().enumerate() {
            let Some(next) = matcher.advance(offset, byte) else { return Some(&key[..=at]) };
            offset = next;
        }
        None
    }

    /// Returns a warning if `prefix` was probably meant as a pattern.
    pub fn warning_for_prefix(prefix: &str) -> Option<String> {
        prefix.contains('*').then(|| {
            format!(
                "the prefix {prefix:?} matches only keys that contain a literal \"*\"; for a wildcard, use a pattern (--pattern) instead"
            )
        })
    }

    /// Appends the binary encoding, which is the text as a slice.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_slice(buffer, self.text.as_bytes());
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Self::from_stored(std::str::from_utf8(cursor.slice()?).ok()?).ok()
    }

    /// Validates a text whose last character is the delimiter.
    pub(super) fn from_stored(text: &str) -> Result<Self, String> {
        let last = text.char_indices().next_back().map_or(0, |(at, _)| at);
        Self::new(text, &text[last..])
    }
}

impl fmt::Display for KeyPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl TryFrom<String> for KeyPattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::from_stored(&text)
    }
}

impl From<KeyPattern> for String {
    fn from(pattern: KeyPattern) -> Self {
        pattern.text
    }
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match *text.as_bytes() {
        [] => Ok(b'/'),
        [byte] if byte.is_ascii_punctuation() && byte != WILDCARD => Ok(byte),
        _ => {
            let shown: String = text.chars().take(16).collect();
            Err(format!(
                "the delimiter of a pattern must be one ASCII punctuation character other than \"*\", not {shown:?}"
            ))
        }
    }
}
