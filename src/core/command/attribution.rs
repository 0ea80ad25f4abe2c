//! The author, time and comment of a write, which the key history records.
//!
//! | bytes | what |
//! |---|---|
//! | 0 | kind: `0` a write, `1` a rollback, `2` a rollback whose restored version follows (varint) |
//! | varint | time in milliseconds since 1970 |
//! | slice | user |
//! | slice | comment |

use std::fmt;

use bytes::Bytes;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::fields::read_text;
use crate::types::Version;

/// Maximum size of a write's comment. The API enforces it.
pub const COMMENT_BYTES_MAX: usize = 256;

const WRITE: u8 = 0;
const ROLLBACK: u8 = 1;
const ROLLBACK_TO_VERSION: u8 = 2;

/// The content of an [`Attribution`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttributionFields<'a> {
    /// In a client's write, the wall time of the node that received it. In a version, and in a step
    /// that carries the time of its transaction, a history time (`cluster/history_time.rs`).
    pub time: Timestamp,
    /// The authenticated user, or empty.
    pub user: &'a str,
    /// The comment, or empty.
    pub comment: &'a str,
    /// True if the write is a rollback.
    pub is_rollback: bool,
    /// The version that a rollback of one key restores. Implies `is_rollback`.
    pub restored_version: Option<Version>,
}

impl<'a> AttributionFields<'a> {
    /// Returns the fields of a write without a user or a comment.
    pub const fn at(time: Timestamp) -> Self {
        Self { time, user: "", comment: "", is_rollback: false, restored_version: None }
    }

    fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut cursor = Cursor::new(bytes);
        let kind = cursor.u8()?;
        let restored_version = match kind {
            WRITE | ROLLBACK => None,
            ROLLBACK_TO_VERSION => Some(Version(cursor.varint()?)),
            _ => return None,
        };

        let fields = Self {
            time: Timestamp::from_millis(cursor.varint()?),
            user: read_text(&mut cursor)?,
            comment: read_text(&mut cursor)?,
            is_rollback: kind != WRITE,
            restored_version,
        };
        cursor.is_empty().then_some(fields)
    }
}

/// Encoded [`AttributionFields`]. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Attribution(Bytes);

impl Attribution {
    /// Encodes `fields`.
    pub fn new(fields: AttributionFields<'_>) -> Self {
        let mut bytes = Vec::with_capacity(24 + fields.user.len() + fields.comment.len());
        match fields.restored_version {
            Some(version) => {
                bytes.push(ROLLBACK_TO_VERSION);
                put_varint(&mut bytes, version.0);
            }
            None => bytes.push(if fields.is_rollback { ROLLBACK } else { WRITE }),
        }

        put_varint(&mut bytes, fields.time.as_millis());
        put_slice(&mut bytes, fields.user.as_bytes());
        put_slice(&mut bytes, fields.comment.as_bytes());
        Self(bytes.into())
    }

    /// Returns `attribution` with another time, or an attribution without a user if it is `None`.
    pub fn dated(attribution: Option<&Self>, time: Timestamp) -> Self {
        let fields = attribution.map_or(AttributionFields::at(time), Self::fields);
        Self::new(AttributionFields { time, ..fields })
    }

    /// Wraps an encoding. Returns `None` if it is malformed.
    pub fn decode(bytes: Bytes) -> Option<Self> {
        AttributionFields::decode(&bytes)?;
        Some(Self(bytes))
    }

    /// Returns the encoding, which is never empty.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the content, without allocating.
    #[allow(clippy::missing_panics_doc, reason = "both constructors ensure a valid encoding")]
    pub fn fields(&self) -> AttributionFields<'_> {
        AttributionFields::decode(&self.0).expect("a validated encoding")
    }
}

impl fmt::Debug for Attribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Comments must not get into logs.
        write!(f, "Attribution({} bytes)", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::{Change, Command, decode_proposal, encode_proposal};
    use crate::types::{Key, RequestId};

    proptest! {
        #[test]
        fn attributions_round_trip(
            time: u64, user: String, comment: String, rollback: Option<Option<u64>>,
        ) {
            let fields = AttributionFields {
                time: Timestamp::from_millis(time),
                user: &user,
                comment: &comment,
                is_rollback: rollback.is_some(),
                restored_version: rollback.flatten().map(Version),
            };
            let attribution = Attribution::new(fields);
            prop_assert_eq!(attribution.fields(), fields);

            for end in 0..attribution.0.len() {
                prop_assert_eq!(Attribution::decode(attribution.0.slice(..end)), None);
            }
        }
    }

    #[test]
    fn attributed_command_has_a_fixed_encoding() {
        let stamp = Timestamp::from_millis(9);
        let fields = AttributionFields {
            user: "u",
            comment: "c",
            is_rollback: true,
            restored_version: Some(Version(7)),
            ..AttributionFields::at(stamp)
        };
        let key = Key::new("k".to_owned()).expect("a key");
        let commands = vec![Command {
            change: Change::Delete { key, if_version: None },
            request_id: RequestId::new("r"),
            attribution: Some(Attribution::new(fields)),
        }];

        let proposal = encode_proposal(stamp, commands.iter());
        assert_eq!(proposal.bytes()[10..], [2, 9, 7, 2, 7, 9, 1, b'u', 1, b'c', 1, b'r', 1, b'k']);
        assert_eq!(decode_proposal(&proposal), Ok((stamp, commands)));
    }
}
