//! The changes that a watch yields, and their deduplication after a reconnect.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use super::{Entry, Error, Result};
use crate::proto::v1::{EventKind, WatchResponse};

/// An event of [`Client::watch`](crate::Client::watch).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// What happened.
    pub kind: ChangeKind,
    token: Option<Arc<str>>,
}

/// The content of a [`Change`]. Only the entry of a put has a value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// The key was written, or is part of the current state.
    Put(Entry),
    /// The key was deleted.
    Deleted(Entry),
    /// The key expired.
    Expired(Entry),
    /// The key was written with a value that fails the watch's filter.
    Unmatched(Entry),
    /// Discard all keys received so far. The current state follows.
    Reset,
    /// The state is complete, and there is a resume token. Sent only with the `progress` option.
    Progress,
}

impl Change {
    /// Returns a token from which a later watch can resume without missing a change. There is no
    /// token until the initial state is complete.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Updates a local copy of the watched keys. [`Cache`](crate::Cache) does this in the background.
    pub fn apply_to(self, mirror: &mut BTreeMap<String, Entry>) {
        match self.kind {
            ChangeKind::Put(entry) => {
                mirror.insert(entry.key().to_owned(), entry);
            }
            ChangeKind::Deleted(entry)
            | ChangeKind::Expired(entry)
            | ChangeKind::Unmatched(entry) => {
                mirror.remove(entry.key());
            }
            ChangeKind::Reset => mirror.clear(),
            ChangeKind::Progress => {}
        }
    }
}

/// Splits watch messages into changes, and drops the changes that a node resends.
pub(super) struct ChangeQueue {
    progress: bool,
    token: Option<Arc<str>>,
    /// Each key's latest change since the last token: its version, and whether it was the expiry of
    /// that version.
    latest: HashMap<String, (u64, bool)>,
    /// The undelivered changes of one message.
    changes: VecDeque<Change>,
}

impl ChangeQueue {
    pub(super) fn new(token: &str, progress: bool) -> Self {
        let token = (!token.is_empty()).then(|| token.into());
        Self { progress, token, latest: HashMap::new(), changes: VecDeque::new() }
    }

    pub(super) fn pop(&mut self) -> Option<Change> {
        self.changes.pop_front()
    }

    pub(super) fn receive(&mut self, message: WatchResponse) -> Result<()> {
        if message.reset {
            (self.token, self.latest) = (None, HashMap::new());
            self.push(ChangeKind::Reset);
        }
        let before = self.changes.len();
        for event in message.events {
            let kind = event.kind();
            let entry = Entry::new(event.item.ok_or_else(|| Error::unexpected("watch event"))?);
            let position = (entry.version(), kind == EventKind::Expired);
            if self.latest.get(entry.key()).is_some_and(|latest| position <= *latest) {
                continue;
            }
            self.latest.insert(entry.key().to_owned(), position);
            self.push(match kind {
                EventKind::Put => ChangeKind::Put(entry),
                EventKind::Deleted => ChangeKind::Deleted(entry),
                EventKind::Expired => ChangeKind::Expired(entry),
                EventKind::Unmatched => ChangeKind::Unmatched(entry),
                EventKind::Unspecified => return Err(Error::unexpected("kind of watch event")),
            });
        }
        if message.token.is_empty() {
            return Ok(());
        }
        // A resumed stream may repeat its token before it resends the changes after that token.
        if self.token.as_deref() != Some(&message.token) {
            (self.token, self.latest) = (Some(message.token.into()), HashMap::new());
        }
        if let Some(last) = self.changes.range_mut(before..).next_back() {
            last.token.clone_from(&self.token);
        }
        if self.progress {
            self.push(ChangeKind::Progress);
        }
        Ok(())
    }

    fn push(&mut self, kind: ChangeKind) {
        self.changes.push_back(Change { kind, token: self.token.clone() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::v1::EventKind::{Expired, Put};
    use crate::proto::v1::{Event, Item};

    /// Returns the token of each change that the message yields.
    fn tokens(
        queue: &mut ChangeQueue,
        reset: bool,
        events: &[(EventKind, u64)],
        token: &str,
    ) -> Vec<String> {
        let events = events.iter().map(|&(kind, version)| Event {
            kind: kind.into(),
            item: Some(Item { key: "k".into(), version, ..Item::default() }),
        });
        let message = WatchResponse { reset, events: events.collect(), token: token.into() };
        queue.receive(message).expect("the message is valid");
        std::iter::from_fn(|| queue.pop())
            .map(|change| change.token().unwrap_or("").into())
            .collect()
    }

    #[test]
    fn resent_changes_are_dropped_and_only_the_last_change_has_the_new_token() {
        let queue = &mut ChangeQueue::new("a", false);
        assert_eq!(tokens(queue, false, &[(Put, 1)], ""), ["a"]);
        assert!(tokens(queue, false, &[], "a").is_empty());
        assert_eq!(tokens(queue, false, &[(Put, 1), (Put, 2), (Expired, 2)], "b"), ["a", "b"]);
    }

    #[test]
    fn reset_discards_the_token_and_the_versions() {
        let queue = &mut ChangeQueue::new("a", true);
        assert_eq!(tokens(queue, false, &[(Put, 5)], ""), ["a"]);
        assert_eq!(tokens(queue, true, &[(Put, 5)], ""), ["", ""]);
        assert_eq!(tokens(queue, false, &[], "b"), ["b"]);
    }
}
