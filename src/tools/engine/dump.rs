//! `engine dump`: exports everything that is readable, and reports on standard error what is not.

use std::ops::Bound;

use kvstore_core::error::Reason;
use kvstore_core::types;
use kvstore_db::node::is_engine_of;
use kvstore_db::node::stored_layout::engines_of_other_layouts;
use kvstore_db::raft::state::{CatchUpReport, SalvagedNode, finish_committed};
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::StoredRow;
use kvstore_db::state_machine::record::{DOCUMENT, StoredDocument};
use kvstore_storage::engine::lsm::{ClosedEngine, LostRange, RawEntry, Salvage};
use kvstore_storage::engine::{EntryRef, Reader as _};
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use serde_json::{Value, json};

use super::{Files, readable, report_uncommitted};
use crate::error::{Error, Result};
use crate::output::{Content, Item, Output, count, print_message};

/// Maximum number of doubtful keys that are listed for one engine. The lost ranges cover the rest.
const DOUBTFUL_KEYS_SHOWN: u64 = 1_000;

/// An export in progress.
struct Export<'a> {
    output: &'a mut Output,
    is_raw: bool,
    has_lost_data: bool,
}

pub(super) fn dump(
    files: &Files,
    only: Option<&str>,
    raw: bool,
    output: &mut Output,
) -> Result<()> {
    let held = files.held()?;
    let mut node =
        SalvagedNode::open(&files.fs, &files.inspection, files.log_directory(), held.as_ref())?;
    let mut export = Export { output, is_raw: raw, has_lost_data: false };
    select_engines(&mut node, only, raw)?;

    let others = &node.report.others;
    let is_wanted =
        |name: &str| only.map_or_else(|| raw || !others.contains(name), |only| only == name);
    report_uncommitted(&node.report, is_wanted);
    export.report_replay(&node, is_wanted)?;

    for position in 0..node.engines.len() {
        if !raw && is_wanted(node.engines[position].name()) {
            export.has_lost_data |=
                !finish_transactions(&mut node.engines, position, &node.report)?;
        }
    }
    for engine in node.engines.iter().filter(|engine| is_wanted(engine.name())) {
        export.write_engine(engine.name(), engine.clock(), engine.salvage())?;
    }

    for (name, error) in node.unopened.iter().filter(|(name, _)| is_wanted(name)) {
        export.report_loss(&format!(
            "{name}: exporting all table files without the writes that are only in the log, so any key may be outdated or deleted: {error}"
        ))?;

        // The shard's own clock is in the manifest.
        let now = SystemClock.now();
        let (salvage, unreadable) = files.inspection.salvage_tables(name, now)?;
        for error in unreadable {
            export.report_loss(&format!("{name}: lost a table with unknown keys: {error}"))?;
        }
        export.write_engine(name, now, salvage)?;
    }
    if export.has_lost_data { Err(Error::AlreadyReported) } else { Ok(()) }
}

/// Checks that the engine `only` exists, and marks the engines that a default export omits.
fn select_engines(node: &mut SalvagedNode, only: Option<&str>, raw: bool) -> Result<()> {
    let opened = node.engines.iter().map(ClosedEngine::name);
    let names: Vec<_> = opened.chain(node.unopened.keys().map(String::as_str)).collect();
    if let Some(name) = only.filter(|name| !names.contains(name)) {
        let message = format!("there is no engine {name}; available engines: {}", names.join(", "));
        return Err(Error::Failed(message));
    }

    if only.is_none() && !raw {
        for name in engines_of_other_layouts(&node.engines, &node.report) {
            print_message(&format!(
                "{name}: skipped, because it is a split's second copy of the keys; to dump it, add --engine {name}"
            ));
            node.report.others.insert(name);
        }
    }

    let metas = node.unopened.keys().filter(|name| is_engine_of(GroupId::META, name));
    node.report.others.extend(metas.cloned());
    Ok(())
}

impl Export<'_> {
    /// Reports the writes in the log that were not replayed, or possibly with another result.
    fn report_replay(
        &mut self,
        node: &SalvagedNode,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<()> {
        if let Some((error, has_prefix)) = &node.log_corruption {
            let extent = if *has_prefix { ", from the corrupt record on" } else { "" };
            self.report_loss(&format!(
                "skipped the writes that are only in the log{extent}: {error}"
            ))?;
        }

        for (name, error) in node.unreplayed.iter().filter(|(name, _)| is_wanted(name)) {
            let cause = error.message();
            self.report_loss(&format!(
                "{name}: skipped the writes that are only in the log: {cause}"
            ))?;
        }

        for (name, &entries) in node.approximated.iter().filter(|(name, _)| is_wanted(name)) {
            let entries = count(entries, "log entry", "log entries");
            self.report_loss(&format!(
                "{name}: replayed {entries} as if the lost keys did not exist; updates and conditional writes from then on may have had other results"
            ))?;
        }
        Ok(())
    }

    fn write_engine(&mut self, name: &str, clock: Timestamp, salvage: Salvage) -> Result<()> {
        let mut doubtful = 0;
        let report = if self.is_raw {
            salvage.raw_entries(|entry| self.output.json(&raw_line(name, &entry)))?
        } else {
            salvage.live_entries(|entry, is_doubtful| {
                if let (true, [DOCUMENT, key @ ..]) = (is_doubtful, entry.key) {
                    doubtful += 1;
                    if doubtful <= DOUBTFUL_KEYS_SHOWN {
                        let key = quote(key);
                        print_message(&format!(
                            "CORRUPTION: {name}: exported {key}, but a lost block may have had a newer value or a delete"
                        ));
                    }
                }
                document(name, clock, entry, self.output)
            })?
        };

        if doubtful > DOUBTFUL_KEYS_SHOWN {
            let more = doubtful - DOUBTFUL_KEYS_SHOWN;
            self.report_loss(&format!(
                "{name}: the same holds for {more} more keys in the lost ranges"
            ))?;
        }
        for range in &report.lost {
            self.report_loss(&format!(
                "{name}: {}: {}",
                describe(range, self.is_raw),
                range.error
            ))?;
        }
        for error in &report.bypassed {
            print_message(&format!("{name}: read a table without its index: {error}"));
        }
        Ok(())
    }

    fn report_loss(&mut self, what: &str) -> Result<()> {
        self.has_lost_data = true;
        self.output.finish()?;
        print_message(&format!("CORRUPTION: {what}"));
        Ok(())
    }
}

/// Describes a lost range, in terms of the documents' keys unless `is_raw` is set.
fn describe(range: &LostRange, is_raw: bool) -> String {
    let show = |key: &[u8]| match key {
        _ if is_raw => Some(hex::encode(key)),
        [DOCUMENT, key @ ..] => Some(quote(key)),
        _ => None,
    };
    let side = |bound: &Bound<Vec<u8>>, inclusive: &str, exclusive: &str| match bound {
        Bound::Included(key) => show(key).map(|key| format!("{inclusive} {key}")),
        Bound::Excluded(key) => show(key).map(|key| format!("{exclusive} {key}")),
        Bound::Unbounded => None,
    };

    // Internal rows sort before the documents.
    let is_internal = match &range.end {
        Bound::Included(key) | Bound::Excluded(key) => key.as_slice() <= &[DOCUMENT][..],
        Bound::Unbounded => false,
    };
    if is_internal && !is_raw {
        return "lost only internal rows, such as the change log".to_owned();
    }

    let start = side(&range.start, "from", "after").unwrap_or_else(|| "from the first key".into());
    let end = side(&range.end, "up to", "before").unwrap_or_else(|| "up to the last key".into());
    let what = if range.is_range_deletions { "the range deletes of one table" } else { "keys" };
    format!("lost {what} {start}, {end}")
}

/// Formats a document's key as a JSON string.
fn quote(key: &[u8]) -> String {
    Value::from(String::from_utf8_lossy(key)).to_string()
}

/// Adds the writes of committed cross-shard transactions to the engine at `position`, and reports
/// the transactions that it skips. Returns false if it found corruption.
fn finish_transactions(
    engines: &mut [ClosedEngine],
    position: usize,
    found: &CatchUpReport,
) -> Result<bool> {
    let undecided = finish_committed(engines, position, found);
    let name = engines[position].name();
    match undecided {
        Ok(0) => {}
        Ok(undecided) => print_message(&format!(
            "{name}: skipped {}, because this node has no commit decision",
            count(undecided, "cross-shard transaction", "cross-shard transactions")
        )),
        Err(error) if error.reason() == Reason::Corruption => {
            let damage = error.message();
            print_message(&format!(
                "CORRUPTION: skipped the pending transactions of engine {name}: {damage}"
            ));
            return Ok(false);
        }
        Err(error) => return Err(error.into()),
    }
    Ok(true)
}

fn document(name: &str, clock: Timestamp, entry: EntryRef<'_>, output: &mut Output) -> Result<()> {
    let (key, document) = match StoredRow::read(entry.key, entry.value) {
        Some(StoredRow::Document { key, value, version }) => (key, (value, version)),
        Some(StoredRow::Bookkeeping) => return Ok(()),
        None => {
            let key = readable(entry.key);
            let message = format!(
                "engine {name} contains key {key}, which is not a document; use --raw to print the record"
            );
            return Err(Error::Failed(message));
        }
    };

    let (value, version) = document;
    let content = match value {
        types::Value::Json(text) => {
            let no_text =
                |_| Error::Failed(format!("{name}: the value of {key:?} is not valid UTF-8"));
            Content::Json(String::from_utf8(text.to_vec()).map_err(no_text)?)
        }
        types::Value::Raw(bytes) => Content::Raw(bytes.to_vec()),
    };

    let left = |at: Timestamp| at.as_millis().saturating_sub(clock.as_millis()).div_ceil(1000);
    let ttl = entry.expires_at.map(|at| u32::try_from(left(at)).unwrap_or(u32::MAX));
    let lease = StoredDocument::decode(entry.value).and_then(|stored| stored.lease).map(u64::from);
    let item = Item { key: key.to_owned(), content: Some(content), version: version.0, ttl, lease };
    output.line(&item.to_json())
}

fn raw_line(name: &str, entry: &RawEntry<'_>) -> Value {
    let RawEntry { key, seqno, kind, value, expires_at } = *entry;
    let mut line =
        json!({ "engine": name, "write": seqno.0, "kind": kind, "key": hex::encode(key) });
    match kind {
        "put" => line["value"] = hex::encode(value).into(),
        "delete-range" => line["end"] = hex::encode(value).into(),
        _ => {}
    }
    if let Some(at) = expires_at {
        line["expiresAt"] = at.as_millis().into();
    }
    line
}
