//! Reads one page of the key history from a node's replicas, with a k-way merge of their timelines.
//! Each replica's rows and transaction locks come from one view of its engine.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_core::command::Attribution;
use kvstore_core::error::Result;
use kvstore_core::types::{Key, ShardId, Version, beyond_prefix};
use kvstore_storage::engine::{Direction, KeyRange, Reader, Scan, Step};
use kvstore_storage::util::time::Timestamp;

use super::query::{
    RetainedVersion, VersionDetail, VersionFilter, VersionItem, VersionPage, VersionPosition,
    VersionQuery, VersionScope, VersionTask, VersionedKey, seconds, value_bytes,
};
use crate::shard::{ReadHandle, decode, key_text};
use crate::state_machine::key_history::rows::{
    CLOCK, HistoryRowKey, Timeline, VersionOperation, VersionRow, malformed, read_timeline,
    read_version, timeline_key,
};
use crate::state_machine::locks::{Lock, lock_of, locks_in};
use crate::state_machine::record::document_key;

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
        VersionScope::Prefixes(prefixes) => reader.read_prefixes(views, prefixes)?,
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

/// A key at a past time.
enum PastState {
    Absent,
    /// The key had the version at this position in its timeline.
    Stored(usize),
    /// The versions of that time were trimmed or purged.
    Unknown,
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

    fn read_prefixes(&mut self, views: &ShardViews, prefixes: &[(u64, String)]) -> Result<()> {
        let after = self.query.after.as_ref().map_or("", |after| after.key.as_str());
        let mut unopened =
            prefixes.iter().filter(|(_, it)| after.max(it).starts_with(it)).peekable();

        // The next timeline of each shard and open prefix, by key.
        let mut heads = BTreeMap::<(Key, ShardId, u64), _>::new();
        while !self.has_ended() {
            // A prefix is opened only when the merge reaches it, which bounds the number of scans.
            let next = heads.first_key_value().map(|((key, ..), _)| key.as_str());
            if let Some((policy, prefix)) =
                unopened.next_if(|(_, it)| next.is_none_or(|next| **it <= *next))
            {
                let start = timeline_key(*policy, after.max(prefix).as_bytes());
                let end = beyond_prefix(&timeline_key(*policy, prefix.as_bytes()));
                for (&shard, view) in views {
                    let mut scan =
                        view.scan(KeyRange::new(&start, end.as_deref()), Direction::Forward)?;
                    if let Some((key, timeline)) = next_timeline(&mut *scan)? {
                        heads.insert((key, shard, *policy), (timeline, scan));
                    }
                }
                continue;
            }

            let Some(((key, shard, policy), (timeline, mut scan))) = heads.pop_first() else {
                break;
            };
            let history = KeyHistory { view: &*views[&shard], policy, key: &key, timeline };
            self.visit(&history, Version::ABSENT)?;
            if let Some((key, timeline)) = next_timeline(&mut *scan)? {
                heads.insert((key, shard, policy), (timeline, scan));
            }
        }
        Ok(())
    }

    /// Adds the items of one key. `wanted` is the version of a [`VersionTask::Get`].
    fn visit(&mut self, history: &KeyHistory<'_>, wanted: Version) -> Result<()> {
        let entries = &history.timeline.entries;
        self.work_bytes += ROW_BYTES + history.key.as_bytes().len() + size_of_val(&entries[..]);
        let start = (history.key, Reverse(Version(u64::MAX)));
        let is_resumed = self.query.after.as_ref().is_some_and(|after| after.rank() > start);

        match self.query.task {
            VersionTask::List(filter) => self.list(history, filter)?,
            _ if is_resumed => {}
            VersionTask::Get => {
                let detail = match entries.iter().position(|entry| entry.version == wanted) {
                    Some(index) => VersionDetail::Retained(self.retained(
                        history,
                        index,
                        Timestamp::NEVER,
                        false,
                    )?),
                    None => VersionDetail::Missing(entries.iter().map(|it| it.version).collect()),
                };
                self.push(history.key, wanted, detail);
            }
            VersionTask::Plan(time) => {
                if let Some((version, detail)) = self.plan(history, time)? {
                    self.push(history.key, version, detail);
                }
            }
            VersionTask::ReadAt { cut, omit_values } => match self.state_at(history, cut)? {
                PastState::Absent => {}
                PastState::Unknown => {
                    self.push(history.key, Version::ABSENT, VersionDetail::Unreachable);
                }
                PastState::Stored(index) => {
                    let version = self.retained(history, index, cut, omit_values)?;
                    self.push(
                        history.key,
                        entries[index].version,
                        VersionDetail::Retained(version),
                    );
                }
            },
            VersionTask::Count { versions, since } => {
                if let Some(newest) = entries.last() {
                    let count =
                        history.timeline.count_surplus(versions, |entry| entry.time < since);
                    let count = u32::try_from(count).expect("a timeline is short");
                    let removed_at = newest.is_removal.then_some(newest.time);
                    self.push(
                        history.key,
                        Version::ABSENT,
                        VersionDetail::Surplus { count, removed_at },
                    );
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

            let version = self.retained(history, index, Timestamp::NEVER, filter.omit_values)?;
            self.push(history.key, entry.version, VersionDetail::Retained(version));

            if self.has_ended() || self.work_bytes >= WORK_BYTES_MAX {
                self.end_at_last_item();
                break;
            }
        }
        Ok(())
    }

    /// Finds the version that a key had at the history time `cut`.
    fn state_at(&mut self, history: &KeyHistory<'_>, cut: Timestamp) -> Result<PastState> {
        let Timeline { entries, is_truncated, .. } = &history.timeline;
        Ok(match entries.iter().rposition(|entry| entry.time <= cut) {
            Some(index) if entries[index].is_removal => PastState::Absent,
            Some(index) => PastState::Stored(index),
            None if *is_truncated => PastState::Unknown,
            None if entries.is_empty() => PastState::Absent,
            // A backfilled value is older than the policy, even if a fast clock has recorded it.
            None if self.read_row(history, 0)?.operation == VersionOperation::Existing => {
                PastState::Stored(0)
            }
            None => PastState::Absent,
        })
    }

    /// Compares a key with its state at `cut`. Returns `None` if a rollback has nothing to change.
    fn plan(
        &mut self,
        history: &KeyHistory<'_>,
        cut: Timestamp,
    ) -> Result<Option<(Version, VersionDetail)>> {
        let Timeline { entries, touches, .. } = &history.timeline;
        let is_touched = touches.last().is_some_and(|touch| touch.time > cut);
        if !is_touched && entries.last().is_none_or(|newest| newest.time <= cut) {
            return Ok(None);
        }

        let (target, past) = match self.state_at(history, cut)? {
            PastState::Unknown => return Ok(Some((Version::ABSENT, VersionDetail::Unreachable))),
            PastState::Absent => (Version::ABSENT, None),
            PastState::Stored(index) => {
                (entries[index].version, Some(self.touched_row(history, index, cut)?))
            }
        };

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
            let newest = self.touched_row(history, entries.len() - 1, Timestamp::NEVER)?;
            let has_same_ttl =
                past.ttl == newest.ttl || (past.ttl.and(newest.ttl).is_some() && !is_touched);
            if has_same_ttl && past.lease == newest.lease {
                return Ok(None);
            }
        }

        let had_lease = past.as_ref().is_some_and(|row| row.lease.is_some());
        if had_lease || matches!(current, Some((_, _, Some(_)))) {
            return Ok(Some((Version::ABSENT, VersionDetail::Leased)));
        }

        // Without a TTL in the step, a rollback would restore that of the version's last touch. Only
        // once the shard has a history clock can all nodes decode a TTL.
        let has_touch = history.timeline.touch_at(target, Timestamp::NEVER).is_some();
        let has_ttl = past.as_ref().is_some_and(|row| row.ttl.is_some());
        let sends_ttl = has_touch || (has_ttl && history.view.get(&CLOCK)?.is_some());
        let step = VersionDetail::Step {
            current: current.map_or(Version::ABSENT, |(version, ..)| version),
            value_bytes: past.as_ref().map_or(0, value_bytes),
            ttl: past.filter(|_| sends_ttl).map(|row| seconds(row.ttl)),
        };
        Ok(Some((target, step)))
    }

    /// Reads a version, with its touches up to the history time `cut`.
    fn retained(
        &mut self,
        history: &KeyHistory<'_>,
        index: usize,
        cut: Timestamp,
        omits_value: bool,
    ) -> Result<RetainedVersion> {
        let mut row = self.read_row(history, index)?;
        if omits_value {
            // The attribution shares the row's buffer, and would keep the value in memory.
            let copy = Bytes::copy_from_slice(row.attribution.as_bytes());
            row.attribution = Attribution::decode(copy).ok_or_else(malformed)?;
            row.value = None;
        }

        let Timeline { entries, is_truncated, .. } = &history.timeline;
        let touch = history.timeline.touch_at(entries[index].version, cut);
        Ok(RetainedVersion {
            row,
            is_removal: entries[index].is_removal,
            previous: entries[..index].last().map(|entry| entry.version),
            is_truncated: *is_truncated && index == 0,
            touched_ttl: touch.map(|touch| seconds(touch.ttl)),
        })
    }

    /// Reads a version's row, with the lifetime that the version had at the history time `cut`.
    fn touched_row(
        &mut self,
        history: &KeyHistory<'_>,
        index: usize,
        cut: Timestamp,
    ) -> Result<VersionRow> {
        let row = self.read_row(history, index)?;
        Ok(match history.timeline.touch_at(history.timeline.entries[index].version, cut) {
            Some(touch) => VersionRow { ttl: touch.ttl, lease: None, ..row },
            None => row,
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
