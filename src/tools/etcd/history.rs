//! Decides which revisions of etcd are replayed as history, and which only update the copy.
//!
//! The history has no gaps, because a watch must not skip events. A revision that cannot be replayed
//! thus also rules out all earlier revisions.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_core::command::etcd::Revision;
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use prost::Message as _;

use super::summary::Omission;
use super::target::{Oversized, Target};
use crate::error::Result;

/// Maximum number of oversized keys that wait for a later change to replace them.
const OVERSIZED_MAX: usize = 10_000;

/// The framing of an event in a request.
const EVENT_BYTES: usize = 16;

pub(super) const TOO_LARGE: &str = "that revision is too large for the cluster";

/// Examines the changes of etcd in order. A change with version 0 is a deletion.
pub(super) struct HistoryFilter<'a> {
    target: &'a Target,
    /// The last revision that is not replayed.
    base: Revision,
    /// Why `base` is later than the start of etcd's own history.
    cause: Option<&'static str>,
    /// The revision of the last change, and its size so far.
    revision: Revision,
    revision_bytes: usize,
    /// The keys whose last change exceeds a limit.
    oversized: BTreeMap<Bytes, Oversized>,
}

impl<'a> HistoryFilter<'a> {
    /// Creates a filter for a source that has all changes after `base`.
    pub(super) fn new(target: &'a Target, base: Revision) -> Self {
        let oversized = BTreeMap::new();
        let mut filter =
            Self { target, base, cause: None, revision: 0, revision_bytes: 0, oversized };

        if target.revision() > 1 {
            filter.cut(target.revision() + 1, "the cluster has already used revisions");
        }
        filter
    }

    /// Returns false if the cluster cannot store `change`, so that a later change must replace it.
    pub(super) fn admit(&mut self, change: &KeyValue) -> Result<bool> {
        let revision = change.mod_revision.cast_unsigned();
        if self.revision != revision {
            self.revision = revision;
            self.revision_bytes = 0;
        }
        let widened = change.key.iter().filter(|byte| !byte.is_ascii()).count();
        self.revision_bytes += EVENT_BYTES + widened + change.encoded_len();

        let problem = self.target.oversized(change);
        let fits = problem.is_none();
        let was_oversized = self.oversized.remove(&change.key).is_some();
        if !fits || was_oversized || self.revision_bytes > self.target.revision_bytes_max() {
            self.cut(revision, TOO_LARGE);
        }

        if let Some(problem) = problem.filter(|_| change.version > 0) {
            self.oversized.insert(Bytes::copy_from_slice(&change.key), problem);
        }
        if self.oversized.len() > OVERSIZED_MAX {
            self.check_limits()?;
        }
        Ok(fits)
    }

    /// Fails if a key exceeds a limit after the changes so far.
    pub(super) fn check_limits(&self) -> Result<()> {
        self.oversized.values().next().map_or(Ok(()), |problem| Err(problem.error()))
    }

    pub(super) const fn replays(&self, change: &KeyValue) -> bool {
        change.mod_revision.cast_unsigned() > self.base
    }

    /// Gives up the history up to and including `revision`.
    pub(super) const fn cut(&mut self, revision: Revision, cause: &'static str) {
        if revision > self.base {
            self.base = revision;
            self.cause = Some(cause);
        }
    }

    pub(super) fn omission(&self) -> Option<Omission> {
        self.cause.map(|cause| Omission::of_history(self.base, cause))
    }
}
