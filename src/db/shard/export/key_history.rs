//! Exports the history of changed keys: the timeline, and the versions that an earlier view lacked.
//!
//! The versions of one key can exceed a page, so a page may end within a key.

use std::collections::BTreeMap;

use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy};
use kvstore_core::command::{PrepareNumber, TxnId};
use kvstore_core::error::Result;
use kvstore_core::types::{ShardId, Version};
use kvstore_storage::engine::{Direction, Reader};
use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{ExportOutcome, ExportRequest, ExportedRow, PageWriter, fill, page_bytes};
use crate::raft::state::views::View;
use crate::state_machine::key_history::IntentChange;
use crate::state_machine::key_history::rows::{
    CATALOG, Timeline, TimelineEntry, VersionRow, malformed, read_catalog, read_timeline,
    read_version,
};
use crate::state_machine::last_version;
use crate::state_machine::locks::{Verdict, locked_rows, prepared_before};

/// Separates the versions in a view from the versions that are recorded later. The default precedes
/// all versions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryMark {
    /// The generation of the shard's catalog.
    pub generation: u64,
    /// True if the catalog has the formats of cluster version 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_epochs: bool,
    /// Later writes, including those of prepared transactions, have higher versions.
    version: u64,
    /// The shard's clock, which identifies the old versions that a later backfill records.
    clock_ms: u64,
}

/// See [`ExportRequest::WithHistory`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryRequest {
    since: HistoryMark,
    /// The key and the version at which the previous page ended.
    interrupted: Option<(String, u64)>,
    /// Selects the remaining keys.
    keys: ExportRequest,
}

/// The versions that a shard's committed transactions will record when they finish, by key.
#[derive(Debug, Default)]
pub struct UnfinishedVersions(BTreeMap<String, Vec<IntentChange>>);

/// The state of one page.
pub(super) struct HistoryExport {
    catalog: HistoryCatalog,
    unfinished: UnfinishedVersions,
    since: HistoryMark,
    interrupted: Option<(String, u64)>,
}

impl HistoryMark {
    pub(super) fn read(reader: &dyn Reader) -> Result<Option<Self>> {
        let Some(catalog) = read_catalog(reader)? else { return Ok(None) };
        let prepared = prepared_before(reader, Timestamp::NEVER, usize::MAX)?;

        Ok(Some(Self {
            generation: catalog.generation,
            has_epochs: catalog.needs_version_7(),
            version: prepared
                .iter()
                .map(|(_, txn)| txn.vote)
                .fold(last_version(reader)?.0, u64::min),
            clock_ms: reader.clock().as_millis(),
        }))
    }

    /// Makes `request` also export the history of its keys since this mark.
    pub fn extend(self, request: ExportRequest) -> ExportRequest {
        match request {
            keys @ (ExportRequest::Since(_) | ExportRequest::Keys(_)) => {
                HistoryRequest { since: self, interrupted: None, keys }.into()
            }
            other => other,
        }
    }

    const fn precedes(self, entry: &TimelineEntry) -> bool {
        entry.version.0 > self.version || entry.clock.as_millis() >= self.clock_ms
    }
}

impl From<HistoryRequest> for ExportRequest {
    fn from(request: HistoryRequest) -> Self {
        Self::WithHistory(Box::new(request))
    }
}

impl HistoryRequest {
    pub(super) fn fill(&self, view: &View, page: &mut PageWriter) -> Result<ExportOutcome> {
        let mut history = HistoryExport {
            catalog: read_catalog(view.reader())?.unwrap_or_default(),
            unfinished: UnfinishedVersions::of_view(view)?,
            since: self.since,
            interrupted: None,
        };
        if let Some((key, version)) = &self.interrupted {
            history.export(view, key, *version, &mut page.rows)?;
        }

        page.history = Some(history);
        let outcome = fill(view, &self.keys, page)?;
        let interrupted = page.history.take().and_then(|history| history.interrupted);

        let keys = match outcome {
            ExportOutcome::More(keys) => keys,
            ExportOutcome::Done if interrupted.is_some() => ExportRequest::Keys(Vec::new()),
            outcome => return Ok(outcome),
        };
        Ok(ExportOutcome::More(Self { since: self.since, interrupted, keys }.into()))
    }
}

impl UnfinishedVersions {
    fn of_view(view: &View) -> Result<Self> {
        let mut versions = Self::default();
        if view.committed().is_empty() {
            return Ok(versions);
        }

        let decide = |_, id, _| view.committed().iter().find(|it| it.0 == id).map(|it| it.1);
        let mut rows = view.reader().scan(locked_rows(), Direction::Forward)?;
        while let Some(row) = rows.next()? {
            versions.add(row.key, row.value, decide)?;
        }
        Ok(versions)
    }

    /// Adds the versions of one row; see [`IntentChange::of_prepared_row`].
    ///
    /// # Errors
    ///
    /// CORRUPTION if the row is malformed.
    pub fn add(
        &mut self,
        key: &[u8],
        row: &[u8],
        decide: impl Fn(ShardId, TxnId, PrepareNumber) -> Option<Verdict>,
    ) -> Result<()> {
        for (key, version) in IntentChange::of_prepared_row(key, row, decide)? {
            self.0.entry(key.into_string()).or_default().push(version);
        }
        Ok(())
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Appends the versions of `key` to its `timeline`, and returns their rows.
    pub fn finish(
        &self,
        key: &str,
        timeline: &mut Timeline,
        policy: &HistoryPolicy,
    ) -> BTreeMap<Version, VersionRow> {
        let mut rows = BTreeMap::new();
        for change in self.0.get(key).into_iter().flatten() {
            match change {
                IntentChange::Touch(touch) => {
                    timeline.touch(*touch);
                }
                IntentChange::Version(new) => {
                    let (row, dropped) = new.clone().append_to(timeline, policy);
                    rows.insert(new.version, row);
                    rows.retain(|version, _| !dropped.contains(version));
                }
            }
        }
        rows
    }
}

impl HistoryExport {
    /// Appends the new versions of `key` from `start` on, and then its timeline. Stops early if the
    /// page is full.
    pub(super) fn export(
        &mut self,
        view: &View,
        key: &str,
        start: u64,
        rows: &mut Vec<u8>,
    ) -> Result<()> {
        assert!(self.interrupted.is_none(), "a full page takes no further key");
        let Some(policy) = self.catalog.covering(key.as_bytes()) else { return Ok(()) };
        let id = policy.id;

        let mut timeline = read_timeline(view.reader(), id, key.as_bytes())?;
        let unfinished = self.unfinished.finish(key, &mut timeline, policy);
        let read = |version: Version| match unfinished.get(&version) {
            Some(row) => Ok(row.clone()),
            None => read_version(view.reader(), id, key.as_bytes(), version)?.ok_or_else(malformed),
        };

        let since = self.since;
        for entry in
            timeline.entries.iter().filter(|it| it.version.0 >= start && since.precedes(it))
        {
            let version = entry.version.0;
            if rows.len() >= page_bytes() {
                self.interrupted = Some((key.to_owned(), version));
                return Ok(());
            }
            ExportedRow::Version { id, key, version, row: &read(entry.version)?.encode() }
                .put(rows);
        }

        let drops_comment = match timeline.entries.first().filter(|it| !since.precedes(it)) {
            Some(oldest) => read(oldest.version)?.attribution.fields().comment.is_empty(),
            None => false,
        };
        let row = if timeline.entries.is_empty() { Vec::new() } else { timeline.encode() };
        ExportedRow::Timeline { id, key, drops_comment, row: &row }.put(rows);
        Ok(())
    }
}

pub(super) fn export_policies(view: &View, rows: &mut Vec<u8>) -> Result<ExportOutcome> {
    view.reader().get_with(&CATALOG, &mut |row| ExportedRow::Policies(row.value).put(rows))?;
    Ok(ExportOutcome::Done)
}
