//! The history of keys in a restore point's overlay. Each key is `03`, followed by the key of the row
//! in a shard.
//!
//! | Row | Value |
//! |---|---|
//! | catalog, version | as in a shard |
//! | timeline | shard id (4), the flag `drops_comment` (1), the timeline's row or nothing |
//!
//! Segments never delete a version, so the key's last timeline decides which versions are restored.

use bytes::Bytes;
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::command::{Attribution, AttributionFields};
use kvstore_core::error::Result;
use kvstore_core::types::Version;
use kvstore_db::shard::export::ExportedRow;
use kvstore_db::state_machine::key_history::rows::{
    CATALOG, END, HistoryRowKey, TIMELINE, Timeline, VersionRow, decode_catalog, timeline_key,
    version_key,
};
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::coding::Cursor;

use super::{LEASE, Overlay, malformed};
use crate::scratch_engine::ScratchEngine;

const PREFIX: &[u8] = &[LEASE + 1];

/// The value of a timeline in the overlay.
struct StoredTimeline<'a> {
    shard: u32,
    drops_comment: bool,
    row: &'a [u8],
}

impl<'a> StoredTimeline<'a> {
    fn decode(value: &'a [u8]) -> Result<Self> {
        let mut cursor = Cursor::new(value);
        let shard = cursor.u32().ok_or_else(malformed)?;
        let drops_comment = cursor.u8().ok_or_else(malformed)? != 0;
        Ok(Self { shard, drops_comment, row: cursor.rest() })
    }
}

/// Stores a row of `shard`. Returns false unless it is a well-formed row of the key history.
pub(super) fn load(rows: &mut ScratchEngine, row: ExportedRow<'_>, shard: u32) -> Result<bool> {
    match row {
        ExportedRow::Policies(row) if decode_catalog(row).is_some() => {
            rows.put(&[PREFIX, &CATALOG], &[row])?;
        }
        ExportedRow::Timeline { id, key, drops_comment, row }
            if row.is_empty() || Timeline::decode(row).is_some() =>
        {
            let key = timeline_key(id, key.as_bytes());
            rows.put(&[PREFIX, &key], &[&shard.to_le_bytes(), &[u8::from(drops_comment)], row])?;
        }
        ExportedRow::Version { id, key, version, row }
            if VersionRow::decode(&Bytes::copy_from_slice(row)).is_some() =>
        {
            rows.put(&[PREFIX, &version_key(id, key.as_bytes(), Version(version))], &[row])?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

impl Overlay {
    /// Returns the catalog of history policies, if it has changed since the anchor.
    pub(crate) fn history_catalog(&self) -> Result<Option<HistoryCatalog>> {
        self.history_row(&CATALOG)?
            .map(|row| decode_catalog(&row).ok_or_else(malformed))
            .transpose()
    }

    /// Returns the time of the point on the clock of `shard`, which may belong to an earlier layout.
    pub(crate) fn clock_ms(&self, shard: u32, key: &str) -> Result<u64> {
        const DISTANT_MS: u64 = 1 << 62;
        Ok(DISTANT_MS.saturating_sub(self.lives_ms(shard, key, DISTANT_MS)?))
    }

    /// Returns what the point keeps of the base's row `name`.
    pub(crate) fn inherited_history(
        &self,
        name: HistoryRowKey<'_>,
        row: Bytes,
    ) -> Result<Option<Bytes>> {
        if self.history_row(&name.encode())?.is_some() {
            return Ok(None);
        }
        self.apply_timeline(name, row)
    }

    /// Visits the overlay's own rows. Each timeline comes with the shard to whose clock it refers.
    pub(crate) fn history(
        &self,
        mut visit: impl FnMut(HistoryRowKey<'_>, Bytes, Option<u32>) -> Result<()>,
    ) -> Result<()> {
        let start = [PREFIX, &TIMELINE].concat();
        let end = [PREFIX, &END].concat();

        self.rows.scan(KeyRange::new(&start, Some(&end)), |key, value| {
            let name = HistoryRowKey::decode(&key[PREFIX.len()..]).ok_or_else(malformed)?;
            if name.version.is_some() {
                let listed = self.apply_timeline(name, Bytes::copy_from_slice(value))?;
                return listed.map_or(Ok(()), |row| visit(name, row, None));
            }

            let StoredTimeline { shard, row, .. } = StoredTimeline::decode(value)?;
            if row.is_empty() {
                Ok(())
            } else {
                visit(name, Bytes::copy_from_slice(row), Some(shard))
            }
        })
    }

    /// Repeats the trims and purges of a changed key on one of its versions.
    fn apply_timeline(&self, name: HistoryRowKey<'_>, row: Bytes) -> Result<Option<Bytes>> {
        let Some(value) = self.history_row(&timeline_key(name.id, name.key))? else {
            return Ok(Some(row));
        };
        let stored = StoredTimeline::decode(&value)?;
        let entries = Timeline::decode(stored.row).unwrap_or_default().entries;

        match entries.iter().position(|entry| Some(entry.version) == name.version) {
            Some(0) if stored.drops_comment => {
                let version = VersionRow::decode(&row).ok_or_else(malformed)?;
                let fields = AttributionFields { comment: "", ..version.attribution.fields() };
                let attribution = Attribution::new(fields);
                Ok(Some(VersionRow { attribution, ..version }.encode().into()))
            }
            Some(_) => Ok(Some(row)),
            None => Ok(None),
        }
    }

    fn history_row(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.rows.reader().get(&[PREFIX, key].concat())?.map(|row| row.value))
    }
}
