//! Reads one page of the key history from a node's replicas, with a k-way merge of their timelines.
//! Each replica's rows and transaction locks come from one view of its engine.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::query::{
    RetainedVersion, VersionDetail, VersionFilter, VersionItem, VersionPage, VersionPosition,
    VersionQuery, VersionScope, VersionTask, VersionedKey, value_bytes,
};
use crate::command::Attribution;
use crate::error::Result;
use crate::shard::{ReadHandle, decode, key_text};
use crate::state_machine::key_history::rows::{
    HistoryRowKey, Timeline, VersionOperation, VersionRow, malformed, read_timeline, read_version,
    timeline_key,
};
use crate::state_machine::locks::{Lock, lock_of, locks_in};
use crate::state_machine::record::document_key;
use crate::storage::{Direction, KeyRange, Reader, Scan, Step};
use crate::types::{Key, ShardId, Version, beyond_prefix};
use crate::util::time::Timestamp;

/// A node ends a page after it has read this many bytes.
const WORK_BYTES_MAX: usize = 32 << 20;

/// The work that each row counts in addition to its bytes, which limits a page to 65,536 rows.
const ROW_BYTES: usize = 512;

/// The number of deleted timelines that count as one row.
const SKIPS_MAX: u64 = 8;

/// The views of the shards that a node reads.
pub(crate) type ShardViews = BTreeMap<ShardId, Box<dyn Reader>>;

impl ReadHandle {
    /// Returns a view of this replica of `shard`, and the locks of the transactions that may write a
    /// key of `scope` in that view.
    pub(crate) fn history_view(
        &self,
        shard: ShardId,
        scope: &VersionScope,
    ) -> Result<(Box<dyn Reader>, Vec<Lock>)> {
        let (view, has_locks) = self.view()?;
        let mut locks = Vec::new();

        match scope {
            _ if !has_locks => {}
            VersionScope::Keys(keys) => {
                for VersionedKey { key, .. } in keys.iter().filter(|key| key.shard == shard) {
                    locks.extend(lock_of(&*view, key.as_bytes())?.filter(|lock| lock.is_written));
                }
            }
            VersionScope::Prefixes(prefixes) => {
                for (_, prefix) in prefixes {
                    let end = beyond_prefix(prefix.as_bytes());
                    let range = KeyRange::new(prefix.as_bytes(), end.as_deref());
                    locks.extend(locks_in(&*view, range)?);
                }
            }
        }
        Ok((view, locks))
    }
}

/// Reads one page of `query`.
pub(crate) fn read_version_page(views: &ShardViews, query: &VersionQuery) -> Result<VersionPage> {
    let mut reader = PageReader { query, page: VersionPage::default(), bytes: 0, work_bytes: 0 };
    match &query.scope {
        VersionScope::Keys(keys) => reader.read_keys(views, keys)?,
        VersionScope::Prefixes(prefixes) => {
            for (policy, prefix) in prefixes {
                reader.read_prefix(views, *policy, prefix)?;
            }
        }
    }
    Ok(reader.page)
}

/// A key's timeline, and the view that has its rows.
struct KeyHistory<'a> {
    view: &'a dyn Reader,
    policy: u64,
    key: &'a Key,
    timeline: Timeline,
}

/// A page that is being filled.
struct PageReader<'a> {
    query: &'a VersionQuery,
    page: VersionPage,
    bytes: usize,
    work_bytes: usize,
}

impl PageReader<'_> {
    const fn has_ended(&self) -> bool {
        self.page.resume_after.is_some()
    }

    fn read_keys(&mut self, views: &ShardViews, keys: &[VersionedKey]) -> Result<()> {
        for &VersionedKey { policy, ref key, version, shard } in keys {
            let Some(view) = views.get(&shard).filter(|_| !self.has_ended()) else { continue };
            let timeline = read_timeline(&**view, policy, key.as_bytes())?;
            self.visit(&KeyHistory { view: &**view, policy, key, timeline }, version)?;
        }
        Ok(())
    }

    fn read_prefix(&mut self, views: &ShardViews, policy: u64, prefix: &str) -> Result<()> {
        let after = self.query.after.as_ref().map_or("", |after| after.key.as_str());
        let first = after.max(prefix);
        if self.has_ended() || !first.starts_with(prefix) {
            return Ok(());
        }

        let start = timeline_key(policy, first.as_bytes());
        let end = beyond_prefix(&timeline_key(policy, prefix.as_bytes()));
        let rows = KeyRange::new(&start, end.as_deref());

        // The next timeline of each shard, by key.
        let mut heads = BTreeMap::new();
        for (shard, view) in views {
            let mut scan = view.scan(rows, Direction::Forward)?;
            if let Some((key, timeline)) = next_timeline(&mut *scan)? {
                heads.insert((key, shard), (timeline, scan));
            }
        }

        while !self.has_ended()
            && let Some(((key, shard), (timeline, mut scan))) = heads.pop_first()
        {
            let history = KeyHistory { view: &*views[shard], policy, key: &key, timeline };
            self.visit(&history, Version::ABSENT)?;
            if let Some((key, timeline)) = next_timeline(&mut *scan)? {
                heads.insert((key, shard), (timeline, scan));
            }
        }
        Ok(())
    }

    /// Adds the items of one key. `wanted` is the version of a [`VersionTask::Get`].
    fn visit(&mut self, history: &KeyHistory<'_>, wanted: Version) -> Result<()> {
        let entries = &history.timeline.entries;
        self.work_bytes += ROW_BYTES + history.key.as_bytes().len() + size_of_val(&entries[..]);
        let is_resumed = self.query.after.as_ref().is_some_and(|after| after.key >= *history.key);

        match self.query.task {
            VersionTask::List(filter) => self.list(history, filter)?,
            _ if is_resumed => {}
            VersionTask::Get => {
                let detail = match entries.iter().position(|entry| entry.version == wanted) {
                    Some(index) => VersionDetail::Retained(self.retained(history, index)?),
                    None => VersionDetail::Missing(entries.iter().map(|it| it.version).collect()),
                };
                self.push(history.key, wanted, detail);
            }
            VersionTask::Plan(time) => {
                if let Some((version, detail)) = self.plan(history, time)? {
                    self.push(history.key, version, detail);
                }
            }
        }

        if !self.has_ended() && self.work_bytes >= WORK_BYTES_MAX {
            let key = history.key.clone();
            self.page.resume_after = Some(VersionPosition { key, version: Version::ABSENT });
        }
        Ok(())
    }

    fn list(&mut self, history: &KeyHistory<'_>, filter: VersionFilter) -> Result<()> {
        let entries = &history.timeline.entries;
        let after = self.query.after.as_ref().map(VersionPosition::rank);

        for (index, entry) in entries.iter().enumerate().rev() {
            let is_new = after < Some((history.key, Reverse(entry.version)));
            let is_last_removal = entry.is_removal && index + 1 == entries.len();
            if !is_new || entry.time < filter.since || filter.deleted_only && !is_last_removal {
                continue;
            }

            let mut version = self.retained(history, index)?;
            if filter.omit_values {
                // The attribution shares the row's buffer, and would keep the value in memory.
                let copy = Bytes::copy_from_slice(version.row.attribution.as_bytes());
                version.row.attribution = Attribution::decode(copy).ok_or_else(malformed)?;
                version.row.value = None;
            }
            self.push(history.key, entry.version, VersionDetail::Retained(version));

            if self.has_ended() || self.work_bytes >= WORK_BYTES_MAX {
                self.end_at_last_item();
                break;
            }
        }
        Ok(())
    }

    /// Compares a key with its state at `time`. Returns `None` if a rollback has nothing to change.
    fn plan(
        &mut self,
        history: &KeyHistory<'_>,
        time: Timestamp,
    ) -> Result<Option<(Version, VersionDetail)>> {
        let Timeline { entries, is_truncated } = &history.timeline;
        if entries.last().is_none_or(|newest| newest.time <= time) {
            return Ok(None);
        }

        let reached = entries.iter().rposition(|entry| entry.time <= time);
        if reached.is_none() && *is_truncated {
            return Ok(Some((Version::ABSENT, VersionDetail::Unreachable)));
        }

        // A backfilled value is older than the policy, even if a fast clock has recorded it.
        let index = reached.unwrap_or(0);
        let row = self.read_row(history, index)?;
        let existed = reached.is_some() || row.operation == VersionOperation::Existing;
        let past = Some(row).filter(|row| existed && row.value.is_some());

        let mut current = Ok(None);
        history.view.get_with(&document_key(history.key.as_bytes()), &mut |entry| {
            self.work_bytes += ROW_BYTES + entry.value.len();
            current = decode(entry).map(|it| Some((it.version, it.value(), it.lease)));
        })?;
        let current = current?;

        let past_value = past.as_ref().and_then(|row| row.value.as_ref());
        if past_value == current.as_ref().map(|(_, value, _)| value) {
            let Some(past) = &past else { return Ok(None) };

            // A row has the remaining TTL, so the seconds differ even after a write that kept the TTL.
            let newest = self.read_row(history, entries.len() - 1)?;
            if past.ttl.is_some() == newest.ttl.is_some() && past.lease == newest.lease {
                return Ok(None);
            }
        }

        let had_lease = past.as_ref().is_some_and(|row| row.lease.is_some());
        if had_lease || matches!(current, Some((_, _, Some(_)))) {
            return Ok(Some((Version::ABSENT, VersionDetail::Leased)));
        }

        let target = if past.is_some() { entries[index].version } else { Version::ABSENT };
        let step = VersionDetail::Step {
            current: current.map_or(Version::ABSENT, |(version, ..)| version),
            value_bytes: past.as_ref().map_or(0, value_bytes),
        };
        Ok(Some((target, step)))
    }

    fn retained(&mut self, history: &KeyHistory<'_>, index: usize) -> Result<RetainedVersion> {
        let Timeline { entries, is_truncated } = &history.timeline;
        Ok(RetainedVersion {
            row: self.read_row(history, index)?,
            is_removal: entries[index].is_removal,
            previous: entries[..index].last().map(|entry| entry.version),
            is_truncated: *is_truncated && index == 0,
        })
    }

    fn read_row(&mut self, history: &KeyHistory<'_>, index: usize) -> Result<VersionRow> {
        let version = history.timeline.entries[index].version;
        let row = read_version(history.view, history.policy, history.key.as_bytes(), version)?;
        let row = row.ok_or_else(malformed)?;

        self.work_bytes += ROW_BYTES + value_bytes(&row);
        Ok(row)
    }

    /// Adds an item, or ends the page if the item does not fit.
    fn push(&mut self, key: &Key, version: Version, detail: VersionDetail) {
        debug_assert!(!self.has_ended(), "an item after the end would be returned twice");
        let item = VersionItem { position: VersionPosition { key: key.clone(), version }, detail };
        self.bytes += item.bytes();

        let count = self.page.items.len();
        if count == 0 || count < self.query.items_max && self.bytes <= self.query.bytes_max {
            self.page.items.push(item);
        } else {
            self.end_at_last_item();
        }
    }

    fn end_at_last_item(&mut self) {
        let last = self.page.items.last().expect("the first item always fits");
        self.page.resume_after = Some(last.position.clone());
    }
}

/// Returns the next timeline. A run of deleted rows yields empty timelines, at which a page can end.
fn next_timeline(scan: &mut dyn Scan) -> Result<Option<(Key, Timeline)>> {
    let (row_key, timeline) = match scan.step(SKIPS_MAX)? {
        Step::Entry(row) => (row.key, Timeline::decode(row.value).ok_or_else(malformed)?),
        Step::Paused(row_key) => (row_key, Timeline::default()),
        Step::End => return Ok(None),
    };

    let key = HistoryRowKey::decode(row_key).and_then(|row_key| key_text(row_key.key));
    Ok(Some((key.ok_or_else(malformed)?, timeline)))
}
