//! The acknowledged changes of each key, and their comparison with the stored history.

use std::collections::BTreeMap;

use kvstore_net::proto::v1::{HistoryOperation, KeyVersion, key_version};

use super::super::super::Check;

/// The number of versions that each key keeps.
pub(super) const VERSIONS: usize = 4;

#[derive(Debug, Clone, Default)]
pub(super) struct Change {
    pub(super) operation: HistoryOperation,
    /// `None` for a removal.
    pub(super) value: Option<String>,
    /// `None` if no response has reported the version.
    pub(super) version: Option<u64>,
    pub(super) user: String,
    pub(super) comment: String,
}

impl Change {
    fn matches(&self, stored: &KeyVersion, may_be_purged: bool) -> bool {
        // A lease can expire before its revocation arrives.
        let has_author = self.operation != HistoryOperation::LeaseEnd;

        stored.operation() == self.operation
            && stored.content == self.value.clone().map(key_version::Content::Value)
            && stored.deleted == self.value.is_none()
            && self.version.is_none_or(|version| version == stored.version)
            && (stored.user == self.user || !has_author)
            && (stored.comment == self.comment || (may_be_purged && stored.comment.is_empty()))
    }
}

#[derive(Debug, Default)]
pub(super) struct KeyModel {
    /// All changes, oldest first.
    pub(super) changes: Vec<Change>,
    /// True if the history was purged after the last change.
    pub(super) is_purged: bool,
}

impl KeyModel {
    pub(super) fn value(&self) -> Option<&String> {
        self.changes.last()?.value.as_ref()
    }

    /// Checks the key's current history, which lists the newest version first.
    pub(super) fn check(&self, stored: &[KeyVersion]) -> Check {
        self.check_prefix(self.changes.len(), self.is_purged, stored)
    }

    /// Checks a restored history, which may end at any change.
    pub(super) fn check_restored(&self, stored: &[KeyVersion]) -> Check {
        // A restore drops an ended lease, so its keys are recorded as expired.
        let mut stored = stored.to_vec();
        if let [removal, leased, ..] = &mut stored[..]
            && removal.operation() == HistoryOperation::Expire
            && leased.lease.is_some()
        {
            removal.set_operation(HistoryOperation::LeaseEnd);
        }

        let stored = &stored[..];
        let is_past = (0..=self.changes.len()).any(|n| self.check_prefix(n, false, stored).is_ok());
        if is_past { Ok(()) } else { self.check(stored) }
    }

    /// Checks that `stored` is the history after the first `count` changes.
    fn check_prefix(&self, count: usize, is_purged: bool, stored: &[KeyVersion]) -> Check {
        // A purge also deletes the removal of a deleted key.
        if is_purged && stored.is_empty() && self.value().is_none() {
            return Ok(());
        }

        let kept = if is_purged { 1 } else { VERSIONS };
        let expected: Vec<_> = self.changes[..count].iter().rev().take(kept).collect();

        let is_equal = stored.len() == expected.len()
            && expected.iter().zip(stored).all(|(change, it)| change.matches(it, is_purged))
            && stored.is_sorted_by(|newer, older| newer.version > older.version)
            && stored.last().is_none_or(|oldest| oldest.truncated == (count > kept));
        if is_equal {
            return Ok(());
        }
        Err(format!("the history differs from the writes: {stored:?} instead of {expected:?}"))
    }
}

pub(super) type Model = BTreeMap<String, KeyModel>;
