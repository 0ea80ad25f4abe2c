//! The commands that maintain a shard's key history.
//!
//! | command | tag (1), then |
//! |---|---|
//! | set catalog | `1`, the catalog (`HistoryCatalog::put`) |
//! | reconcile | `2`, wall time, records values (1), number of keys, each a slice |
//! | purge | `3`, key (slice) |
//! | purge keys | `4`, history time, number of keys, each a slice |
//! | advance clock | `5`, history time |
//!
//! Numbers are varints.

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::encoding::put_keys;
use super::fields::{read_bool, read_key, read_many};
use super::{Change, Command};
use crate::cluster::HistoryCatalog;
use crate::types::Key;

const SET_CATALOG: u8 = 1;
const RECONCILE: u8 = 2;
const PURGE: u8 = 3;
const PURGE_KEYS: u8 = 4;
const ADVANCE_CLOCK: u8 = 5;

/// A change to the key history of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyHistoryCommand {
    /// Adopts this catalog, unless the shard's catalog is newer. The outcome is `Outcome::Done`.
    SetCatalog(HistoryCatalog),
    /// Makes the timelines of `keys` agree with their documents, and trims them. The shard may stop
    /// before the end of the list, which `Outcome::Reconciled` reports.
    Reconcile {
        /// The keys. Those without a policy are skipped.
        keys: Vec<Key>,
        /// The leader's wall clock.
        time: Timestamp,
        /// True if a value that the history lacks is recorded, which needs disk space.
        records_values: bool,
    },
    /// Deletes all versions of a key except the newest, and the comment of the newest. The outcome
    /// is `Outcome::Purged`.
    Purge {
        /// The key.
        key: Key,
    },
    /// As `Purge`, for many keys. The shard may stop before the end of the list, which
    /// `Outcome::PurgedKeys` reports.
    PurgeKeys {
        /// The keys.
        keys: Vec<Key>,
        /// A key that was deleted by this history time also loses its newest version.
        removed_by: Timestamp,
    },
    /// Reports the current history time to the shard's history clock, even in a closed shard. The
    /// outcome is `Outcome::HistoryTime`.
    AdvanceClock(Timestamp),
}

impl KeyHistoryCommand {
    /// True if the command deletes versions at an administrator's request.
    pub const fn is_purge(&self) -> bool {
        matches!(self, Self::Purge { .. } | Self::PurgeKeys { .. })
    }

    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::SetCatalog(catalog) => {
                let mut encoded = Vec::new();
                catalog.put(&mut encoded);
                encoded.len()
            }
            Self::Reconcile { keys, .. } | Self::PurgeKeys { keys, .. } => {
                keys.iter().map(|key| key.as_bytes().len()).sum()
            }
            Self::AdvanceClock(_) => 0,
            Self::Purge { key } => key.as_bytes().len(),
        }
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::SetCatalog(catalog) => {
                buffer.push(SET_CATALOG);
                catalog.put(buffer);
            }
            Self::Reconcile { keys, time, records_values } => {
                buffer.push(RECONCILE);
                put_varint(buffer, time.as_millis());
                buffer.push((*records_values).into());
                put_keys(buffer, keys);
            }
            Self::Purge { key } => {
                buffer.push(PURGE);
                put_slice(buffer, key.as_bytes());
            }
            Self::PurgeKeys { keys, removed_by } => {
                buffer.push(PURGE_KEYS);
                put_varint(buffer, removed_by.as_millis());
                put_keys(buffer, keys);
            }
            Self::AdvanceClock(time) => {
                buffer.push(ADVANCE_CLOCK);
                put_varint(buffer, time.as_millis());
            }
        }
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match cursor.u8()? {
            SET_CATALOG => Self::SetCatalog(HistoryCatalog::read(cursor)?),
            RECONCILE => Self::Reconcile {
                time: Timestamp::from_millis(cursor.varint()?),
                records_values: read_bool(cursor)?,
                keys: read_many(cursor, read_key)?,
            },
            PURGE => Self::Purge { key: read_key(cursor)? },
            PURGE_KEYS => Self::PurgeKeys {
                removed_by: Timestamp::from_millis(cursor.varint()?),
                keys: read_many(cursor, read_key)?,
            },
            ADVANCE_CLOCK => Self::AdvanceClock(Timestamp::from_millis(cursor.varint()?)),
            _ => return None,
        })
    }
}

impl From<KeyHistoryCommand> for Command {
    fn from(command: KeyHistoryCommand) -> Self {
        Change::KeyHistory(Box::new(command)).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{
        Outcome, Proposal, decode_outcomes, decode_proposal, encode_outcomes, encode_proposal,
    };

    #[test]
    fn commands_and_outcomes_have_fixed_encodings() {
        let key = Key::new("k".to_owned()).expect("a key");
        let time = Timestamp::from_millis(9);
        let keys = vec![key.clone()];
        for (command, stored) in [
            (KeyHistoryCommand::SetCatalog(HistoryCatalog::default()), &[13, 0, 1, 0, 0][..]),
            (
                KeyHistoryCommand::Reconcile { keys, time, records_values: true },
                &[13, 0, 2, 9, 1, 1, 1, b'k'],
            ),
            (
                KeyHistoryCommand::PurgeKeys { keys: vec![key.clone()], removed_by: time },
                &[13, 0, 4, 9, 1, 1, b'k'],
            ),
            (KeyHistoryCommand::AdvanceClock(time), &[13, 0, 5, 9]),
            (KeyHistoryCommand::Purge { key }, &[13, 0, 3, 1, b'k']),
        ] {
            let commands = vec![Command::from(command)];
            let proposal = encode_proposal(time, commands.iter());
            assert_eq!(&proposal.bytes()[10..], stored);
            assert_eq!(decode_proposal(&proposal), Ok((time, commands)));

            for end in 0..proposal.bytes().len() {
                let truncated = Proposal::from_bytes(proposal.bytes().slice(..end));
                assert!(decode_proposal(&truncated).is_err());
            }
        }

        let outcomes = vec![Outcome::Reconciled { done: 3 }, Outcome::Purged { count: 4 }];
        assert_eq!(encode_outcomes(&outcomes)[..], [1, 2, 19, 3, 20, 4]);
        assert_eq!(decode_outcomes(&[1, 2, 19, 3, 20, 4]), Ok(outcomes));

        let outcomes = vec![Outcome::PurgedKeys { done: 3, count: 4 }, Outcome::HistoryTime(time)];
        assert_eq!(encode_outcomes(&outcomes)[..], [1, 2, 24, 3, 4, 25, 9]);
        assert_eq!(decode_outcomes(&[1, 2, 24, 3, 4, 25, 9]), Ok(outcomes));
    }
}
