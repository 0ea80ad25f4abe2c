//! Copies the history of keys into the shards of a resharding or a restore.
//!
//! | Copied row | Meaning |
//! |---|---|
//! | version | stored byte for byte |
//! | timeline | `lives_ms` is the time on the source's clock that corresponds to the target's origin, so versions keep their ages |
//! | **trim marker**: version 0, which no key has | deletes the key's versions below the one in its value (8, big-endian) |
//!
//! A resumed copy needs trim markers, because the change log does not name the dropped versions.

use bytes::Bytes;
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::command::CopiedRow;
use kvstore_core::error::Result;
use kvstore_core::types::Version;
use kvstore_storage::engine::{Direction, KeyRange, Reader};
use kvstore_storage::util::time::Timestamp;

use super::CommandBatch;
use super::key_history::rows::{
    self, HistoryRowKey, Timeline, VersionRow, malformed, read_timeline, timeline_key, version_key,
};
use super::record::RowKey;

const TRIM_MARKER: Version = Version::ABSENT;

/// The range of all timelines and versions.
pub(crate) const HISTORY_ROWS: KeyRange<'static> = KeyRange::new(&rows::TIMELINE, Some(&rows::END));

/// True if `value` is a well-formed copy of `row`.
pub fn is_valid(row: HistoryRowKey<'_>, value: &Bytes) -> bool {
    match row.version {
        None => Timeline::decode(value).is_some(),
        Some(TRIM_MARKER) => value.len() == size_of::<u64>(),
        Some(_) => VersionRow::decode(value).is_some(),
    }
}

/// True if `catalog` has removed the policy of `row`. A later id is that of a policy yet to arrive.
pub(crate) fn is_dropped(row: HistoryRowKey<'_>, catalog: &HistoryCatalog) -> bool {
    row.id <= catalog.generation && catalog.get(row.id).is_none()
}

/// If `row_key` is that of a trim marker, returns the marker's current value.
pub(crate) fn read_trim_marker(engine: &dyn Reader, row_key: &[u8]) -> Result<Option<[u8; 8]>> {
    let marker = HistoryRowKey::decode(row_key).filter(|row| row.version == Some(TRIM_MARKER));
    let Some(HistoryRowKey { id, key, .. }) = marker else { return Ok(None) };

    let timeline = read_timeline(engine, id, key)?;
    Ok(Some(timeline.entries.first().map_or(u64::MAX, |oldest| oldest.version.0).to_be_bytes()))
}

/// Returns the rows that update a copy of the history of `key`, if that copy was complete when the
/// shard's last version was `copied`.
pub(crate) fn rows_since(
    engine: &dyn Reader,
    id: u64,
    key: &[u8],
    copied: Version,
) -> Result<Vec<RowKey>> {
    let entries = read_timeline(engine, id, key)?.entries;
    let (earlier, later) = entries.split_at(entries.partition_point(|it| it.version <= copied));

    // A cross-shard transaction, and a reconcile step before it, record versions that were assigned
    // earlier. A purge rewrites the version that becomes the oldest.
    let delayed = earlier.chunk_by(|left, right| left.clock == right.clock).rev().take(2);
    let changed = later.iter().chain(delayed.flatten()).chain(earlier.first());

    let versions = changed.map(|entry| entry.version).chain([TRIM_MARKER]);
    Ok(versions.map(|it| version_key(id, key, it)).chain([timeline_key(id, key)]).collect())
}

impl CommandBatch<'_> {
    /// Stores or removes the row `name`.
    pub(super) fn copy_history(
        &mut self,
        name: HistoryRowKey<'_>,
        row: &CopiedRow,
        origin: Timestamp,
    ) -> Result<()> {
        if self.head.key_history.as_ref().is_some_and(|catalog| is_dropped(name, catalog)) {
            return Ok(());
        }

        let key = RowKey::from(row.key.as_ref());
        match (name.version, row.value.as_deref()) {
            (Some(_), None) => self.delete_row(key),
            (None, None) => {
                self.delete_row(key);
                self.count_history(name.id, name.key, &Timeline::default())?;
            }
            (Some(TRIM_MARKER), Some(value)) => {
                let oldest = u64::from_be_bytes(value.try_into().map_err(|_| malformed())?);
                self.delete_copied_versions(
                    &key,
                    &version_key(name.id, name.key, Version(oldest)),
                )?;
            }
            (Some(_), Some(value)) => self.put_row(key, value.to_vec(), None),
            (None, Some(value)) => {
                let mut timeline = Timeline::decode(value).ok_or_else(malformed)?;
                let source_ms = row.lives_ms.ok_or_else(malformed)?;
                for entry in &mut timeline.entries {
                    let shifted_ms = entry.clock.as_millis().saturating_add(origin.as_millis());
                    entry.clock = Timestamp::from_millis(shifted_ms.saturating_sub(source_ms));
                    self.raise_history_clock(entry.time);
                }
                if let Some(touch) = timeline.touches.last() {
                    self.raise_history_clock(touch.time);
                }

                self.put_row(key, timeline.encode(), None);
                self.count_history(name.id, name.key, &timeline)?;
            }
        }
        Ok(())
    }

    /// Deletes row by row, because one range tombstone per key would slow down all reads. An earlier
    /// attempt has copied the rows, so they are in the engine.
    fn delete_copied_versions(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        let engine = self.engine;
        let mut scan = engine.scan(KeyRange::new(start, Some(end)), Direction::Forward)?;
        let mut keys = Vec::new();
        while let Some(row) = scan.next()? {
            keys.push(RowKey::from(row.key));
        }
        drop(scan);

        for key in keys {
            self.delete_row(key);
        }
        Ok(())
    }

    /// Deletes the history of all keys. Without a catalog, the batch is as in earlier releases.
    pub(super) fn discard_key_history(&mut self) {
        if self.head.key_history.is_some() {
            self.batch.delete_range(&rows::TIMELINE, &rows::END);
        }
        self.head.history_clock = None;
    }
}
