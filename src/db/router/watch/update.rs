//! A watcher's next message, before its events are copied and its token is encoded.
//!
//! One change can wake thousands of watchers that all produce the same message. A [`BatchKey`]
//! identifies that message cheaply, so that the API builds and encodes it only once.

use std::sync::{Arc, Weak};

use smallvec::SmallVec;

use super::feed::{Change, ChangeList};
use super::token::Token;
use super::{Filter, WatchMessage};

/// The result of advancing a watcher.
pub enum WatchUpdate {
    /// A message that is specific to one watcher, such as a reset or a page of the initial scan.
    Message(WatchMessage),
    /// Events, a resume token, or both.
    Changes(ChangeBatch),
}

/// References to the changes that a message delivers, and its resume token.
pub struct ChangeBatch {
    pub(super) filter: Arc<Filter>,
    /// The changes that have at least one matching event.
    pub(super) changes: ChangeList,
    /// The number of matching events.
    pub events: usize,
    /// The size of the changes, including their events that do not match.
    pub bytes: usize,
    pub(super) token: Option<Token>,
}

/// Everything that determines the message of a [`ChangeBatch`]. The key keeps neither the changes
/// nor the filter in memory.
pub struct BatchKey {
    filter: Weak<Filter>,
    changes: SmallVec<u64, 2>,
    token: Option<Token>,
}

impl WatchUpdate {
    pub fn into_message(self) -> WatchMessage {
        match self {
            Self::Message(message) => message,
            Self::Changes(batch) => batch.to_message(),
        }
    }
}

impl ChangeBatch {
    pub(super) fn new(filter: Arc<Filter>) -> Self {
        Self { filter, changes: ChangeList::new(), events: 0, bytes: 0, token: None }
    }

    /// Appends `change` if any of its events match the filter.
    pub(super) fn push(&mut self, change: Arc<Change>) {
        let events = change.events.iter().filter(|event| self.filter.contains(&event.key)).count();
        if events > 0 {
            self.events += events;
            self.bytes += change.bytes;
            self.changes.push(change);
        }
    }

    /// Copies the matching events and encodes the token.
    pub fn to_message(&self) -> WatchMessage {
        let events = self.changes.iter().flat_map(|change| &change.events);
        WatchMessage {
            events: events.filter(|event| self.filter.contains(&event.key)).cloned().collect(),
            token: self.token.as_ref().map(Token::encode),
            ..WatchMessage::default()
        }
    }

    pub fn key(&self) -> BatchKey {
        BatchKey {
            filter: Arc::downgrade(&self.filter),
            changes: self.change_ids().collect(),
            token: self.token.clone(),
        }
    }

    /// True only if this batch produces the same message as the batch that `key` was taken from.
    pub fn has_key(&self, key: &BatchKey) -> bool {
        // Compare the filters themselves, because a client could choose a filter with a colliding
        // fingerprint to receive events that it may not read.
        self.change_ids().eq(key.changes.iter().copied())
            && self.token == key.token
            && key.filter.upgrade().is_some_and(|filter| filter == self.filter)
    }

    /// A hash that is equal for batches with the same key.
    pub fn key_hash(&self) -> u64 {
        let fingerprint = self.token.as_ref().map_or(0, |token| token.fingerprint);
        self.change_ids().fold(fingerprint, |hash, id| hash.wrapping_mul(31).wrapping_add(id))
    }

    fn change_ids(&self) -> impl Iterator<Item = u64> {
        self.changes.iter().map(|change| change.id)
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use kvstore_core::types::{Key, Version};
    use uuid::Uuid;

    use super::*;
    use crate::router::shard_map::ShardMap;
    use crate::router::watch::Position;
    use crate::router::watch::feed::EtcdEvents;
    use crate::router::watch::token::Format;
    use crate::state_machine::{Event, EventKind};

    /// Returns a batch of changes to the keys `a` and `b`. All filters get the same fingerprint.
    fn batch(prefix: &str, ids: &[u64], next: Option<u64>) -> ChangeBatch {
        let filter = Filter::new(Vec::new(), &[prefix.to_owned()], "", "").expect("a prefix");
        let mut batch = ChangeBatch::new(Arc::new(filter));
        for &id in ids {
            let events = ["a", "b"].map(|key| Event {
                key: Key::new(key.to_owned()).expect("a key"),
                version: Version(id),
                kind: EventKind::Deleted,
            });
            let checksum = NonZeroU32::MIN;
            batch.push(Arc::new(Change {
                id,
                events: events.into(),
                is_reset: false,
                txn: None,
                time: kvstore_storage::util::time::Timestamp::BEGINNING,
                bytes: 1,
                checksum,
                etcd: EtcdEvents::default(),
            }));
        }
        batch.token = next.map(|next| Token {
            format: Format::WithChecksums,
            cluster: Uuid::nil(),
            fingerprint: 7,
            slices: ShardMap::ungrouped(0, 1),
            positions: [Position { next, checksum: None }].into(),
            ahead: Vec::new(),
        });
        batch
    }

    #[test]
    fn keys_match_only_if_the_messages_are_equal() {
        let mut batches = Vec::new();
        for prefix in ["a", "a", "b", ""] {
            for ids in [&[1][..], &[2], &[1, 2], &[2, 1]] {
                batches.extend([None, Some(3), Some(4)].map(|next| batch(prefix, ids, next)));
            }
        }
        for left in &batches {
            for right in &batches {
                assert_eq!(left.has_key(&right.key()), left.to_message() == right.to_message());
            }
        }
    }
}
