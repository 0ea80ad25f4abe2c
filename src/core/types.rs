//! Basic types used by every layer: keys, values, versions, shard ids and request limits.
//!
//! This module does no I/O and reads no clock. [`Key`] and [`RequestId`] are validated on
//! construction, so the layers below `api/` do not have to check them again.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;

/// Maximum key size in bytes, which leaves space for the shard's internal prefix. The configuration
/// can only lower it.
pub const KEY_BYTES_MAX: usize = 4096;

/// The prefix of the keys in which feeds store copies of other keys.
pub const FEEDS_ROOT: &str = ".feeds/";

/// Longest request id, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 64;

/// How long the result of a write with a request id is retained for idempotent retries, measured by
/// the shard's clock.
pub const REQUEST_ID_KEPT: Duration = Duration::from_mins(10);

/// The key of a document: 1 to [`KEY_BYTES_MAX`] bytes of UTF-8, ordered by its bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(String);

impl Key {
    /// Creates a key. Returns `text` as the error if it is empty or longer than [`KEY_BYTES_MAX`].
    pub fn new(text: String) -> Result<Self, String> {
        if text.is_empty() || text.len() > KEY_BYTES_MAX { Err(text) } else { Ok(Self(text)) }
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the bytes, by which keys are ordered and hashed.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Returns the text, without a copy.
    pub fn into_string(self) -> String {
        self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// A stored value. Reads return the same kind and exactly the same bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// JSON text: valid UTF-8 that was checked to be JSON.
    Json(Bytes),
    /// Any bytes.
    Raw(Bytes),
}

impl Value {
    /// Returns the value's bytes, whether it is JSON or raw.
    pub const fn bytes(&self) -> &Bytes {
        match self {
            Self::Json(bytes) | Self::Raw(bytes) => bytes,
        }
    }
}

/// Returns a value as text if it is UTF-8 whose only control characters are tabs and line breaks.
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_binary = |it: char| it.is_control() && !matches!(it, '\t' | '\n' | '\r');
    str::from_utf8(bytes).ok().filter(|text| !text.contains(is_binary))
}

/// Returns the exclusive upper bound of all byte strings that start with `prefix`, or `None` if
/// there is no such bound.
pub fn beyond_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut beyond = prefix[..=last].to_vec();
    beyond[last] += 1;
    Some(beyond)
}

/// A per-shard write sequence number. A key has the version of its last write. No write has version
/// 0, so a condition uses 0 to require that the key does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

impl Version {
    /// The version of a key that does not exist.
    pub const ABSENT: Self = Self(0);

    /// Returns the version after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a lease. Granted ids are random numbers of 63 bits.
pub type LeaseId = std::num::NonZeroU64;

/// Maximum number of shards in a layout.
pub const SHARDS_MAX: u32 = 4_096;

/// The distance between the first shard ids of consecutive generations.
pub const GENERATION_STRIDE: u32 = 10_000;

// The initial shard's id, which is the configured shard count, belongs to generation 0.
const _: () = assert!(SHARDS_MAX < GENERATION_STRIDE);

/// Identifies a shard, which owns one slice of the hash space. Ids start at 0, and each resharding
/// creates a new generation of shards: id = generation * 10,000 + position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u32);

/// The id of the cluster's initial shard, which holds all keys until it is split into the
/// configured shards. The id is derived from the shard count, which most layers do not know. It is
/// stored process-wide because every layer needs it to format shard ids in messages.
static UNSPLIT: OnceLock<ShardId> = OnceLock::new();

impl ShardId {
    /// Declares that this id is the unsplit shard, which is shown to users as shard 0. The setting
    /// is process-wide, so only a process that runs a single node may call this.
    pub fn declare_unsplit(self) {
        let _ = UNSPLIT.set(self);
    }

    /// Returns the number that `kvstore shard list` shows for this shard.
    pub fn public_number(self) -> u32 {
        if UNSPLIT.get() == Some(&self) { 0 } else { self.position() }
    }

    /// Returns the generation of the shard's layout.
    pub fn generation(self) -> u32 {
        self.0 / GENERATION_STRIDE
    }

    /// Returns the shard's position in its generation. For the initial shard, that is the configured
    /// shard count instead of 0.
    pub fn position(self) -> u32 {
        self.0 % GENERATION_STRIDE
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard-{}", self.public_number())?;

        // During a resharding, a source and a target have the same number.
        match self.generation() {
            0 if UNSPLIT.get() == Some(self) => f.write_str("(unsplit)"),
            0 => Ok(()),
            generation => write!(f, "(gen{generation})"),
        }
    }
}

/// A client-chosen id of 1 to [`REQUEST_ID_BYTES_MAX`] bytes that makes retries of a write
/// idempotent. Clones share the string.
///
/// A *sequenced* id also has a number, and its text names a client's slot. A shard keeps only the
/// latest write of a slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RequestId {
    text: Arc<str>,
    number: Option<NonZeroU64>,
}

impl RequestId {
    /// Returns `text` as an id; `None` when it is empty or too long.
    pub fn new(text: &str) -> Option<Self> {
        let is_valid = (1..=REQUEST_ID_BYTES_MAX).contains(&text.len());
        is_valid.then(|| Self { text: text.into(), number: None })
    }

    /// Splits a client's id of the form `kvseq.SLOT.NUMBER` into `kvseq.SLOT` and the number.
    pub fn split_sequenced(text: &str) -> Option<(&str, NonZeroU64)> {
        const PREFIX: &str = "kvseq.";
        const SLOT_DIGITS: usize = 32;

        let (slot, number) = text.split_at_checked(PREFIX.len() + SLOT_DIGITS)?;
        let is_hex = |digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
        let is_slot = slot.strip_prefix(PREFIX)?.bytes().all(is_hex);

        // Each number has one spelling, because different ids must stay different.
        let number = number.strip_prefix('.').filter(|it| !it.starts_with(['0', '+']))?;
        Some((slot, number.parse().ok().filter(|_| is_slot)?))
    }

    /// Returns the sequenced id `number` of the slot that this id names.
    pub fn numbered(self, number: NonZeroU64) -> Self {
        Self { number: Some(number), ..self }
    }

    /// Returns the number of a sequenced id.
    pub const fn number(&self) -> Option<NonZeroU64> {
        self.number
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the bytes of the text.
    pub fn as_bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// Per-request limits. When a limit is exceeded, the error names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// Longest key, in bytes; at most [`KEY_BYTES_MAX`].
    pub key_bytes: usize,
    /// Longest value, in bytes.
    pub value_bytes: usize,
    /// Maximum number of entries in a batch write, or of keys in a batch read.
    pub batch_entries: usize,
    /// Maximum total size of the keys and values in a batch.
    pub batch_bytes: usize,
    /// Number of items per page if the request sets no limit.
    pub page_items_default: usize,
    /// Maximum number of items per page.
    pub page_items: usize,
    /// Maximum total size of the keys and values in a page or a batch read.
    pub page_bytes: usize,
    /// Maximum request size, after decompression.
    pub request_bytes: usize,
    /// Maximum number of in-flight operations per session.
    pub session_operations: usize,
    /// Maximum total size of a session's in-flight operations.
    pub session_bytes: usize,
    /// Maximum number of concurrent watchers.
    pub watchers: usize,
    /// The deadline for calls that do not set one.
    pub deadline_default: Duration,
    /// The maximum deadline. Longer deadlines are clamped.
    pub deadline_max: Duration,
    /// True if reads may rely on the leader's lease.
    pub leases: bool,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self {
            key_bytes: KEY_BYTES_MAX,
            value_bytes: 1 << 20,
            batch_entries: 10_000,
            batch_bytes: 8 << 20,
            page_items_default: 1_000,
            page_items: 10_000,
            page_bytes: 4 << 20,
            request_bytes: 16 << 20,
            session_operations: 1_024,
            session_bytes: 8 << 20,
            watchers: 100_000,
            deadline_default: Duration::from_secs(30),
            deadline_max: Duration::from_mins(1),
            leases: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_1_to_4096_bytes() {
        assert!(Key::new(String::new()).is_err());
        assert!(Key::new("k".repeat(KEY_BYTES_MAX)).is_ok());
        assert!(Key::new("k".repeat(KEY_BYTES_MAX + 1)).is_err());
    }

    #[test]
    fn shard_id_shows_its_position_and_generation() {
        assert_eq!(ShardId(3).to_string(), "shard-3");
        assert_eq!(ShardId(20_003).to_string(), "shard-3(gen2)");
    }

    #[test]
    fn only_the_exact_form_is_a_sequenced_id() {
        let slot = format!("kvseq.{}", "0f".repeat(16));
        let split =
            |text: &str| RequestId::split_sequenced(text).map(|(it, n)| (it.len(), n.get()));
        assert_eq!(split(&format!("{slot}.17")), Some((slot.len(), 17)));

        for rest in ["", ".", ".0", ".01", ".+1", ".1x", "0.1", ".18446744073709551616"] {
            assert_eq!(split(&format!("{slot}{rest}")), None, "{rest}");
        }
        for other in [slot.to_uppercase(), slot.replace('f', "g"), slot.replacen("0f", "é", 16)] {
            assert_eq!(split(&format!("{other}.1")), None, "{other}");
        }
    }

    #[test]
    fn a_request_id_is_1_to_64_bytes() {
        assert_eq!(RequestId::new(""), None);
        assert!(RequestId::new(&"r".repeat(64)).is_some());
        assert_eq!(RequestId::new(&"r".repeat(65)), None);
    }
}
