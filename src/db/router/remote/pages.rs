//! Wire format of range queries and their pages.
//!
//! | item | bytes |
//! |---|---|
//! | query | flags (1): bit 0 reverse, bit 1 keys only, bit 2 has an end, bit 3 has a selection, bit 4 the selection has extensions, bit 5 it also has options, bit 6 it also has additions, bit 7 all nodes support key patterns; start (slice), end (slice), the selection, its extensions, options and additions if any |
//! | selection | number of tests (varint), each: pointer (slice), comparison (1), operand (slice); number of fields (varint), each a slice; delimiter (slice), its search offset (varint), is a count (1), maximum rows to examine (varint) |
//! | extensions | number of membership tests (varint), each: pointer (slice), kind (1: `0` contains, `1` one of, `2` contains any), operand (slice); is ordered (1), and if so the last sort field's pointer (slice) and the length of the readable prefix (varint); explain (1); the position to resume after (slice) |
//! | options | number of sort fields before the last (varint), each: pointer (slice), is descending (1); number of pointers that ignore case (varint), each a slice; index (slice, empty: any), length of the readable prefix (varint), may tally (1), is read by a single node (1) |
//! | additions | number of pointers that compare as times (varint), each a slice; has an aggregation (1), the aggregation |
//! | page | form (1): `0` last page, `1` resume after the last item, `2` extended, plus 64 with sort keys, 128 with a report, 32 with the report's counters, 8 with its advice (slice), 16 with a tally and 4 with totals (slice), which follow the page in that order; number of items (varint), each: key (slice), version (varint), ttl (varint), value; if extended: number of common prefixes (varint), each a slice, and the key to resume after (slice, empty: last page) |
//! | sort keys | their number (varint), each a slice; the sort key to resume after (slice) |
//! | report | number of indexes (varint), each a name (slice); shards, scanned shards, examined rows (varints), reason for the scan (slice) |
//! | counters | examined entries, skipped rows (varints) |
//! | tally | number of matches that are not among the items (varint) |

use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::command::fields::{read_key, read_many, read_text};
use kvstore_core::types::Key;
use kvstore_storage::engine::Direction;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::{put_count, put_value, read_value, read_version, ttl};
use crate::router::merge::{ReadItem, ReadPage};
use crate::router::ordered::SortKeys;
use crate::router::{Query, ScanReport, Selection};

const REVERSE: u8 = 1;
const KEYS_ONLY: u8 = 2;
const BOUNDED: u8 = 4;
/// This flag and the next two are set together, and announce the parts of a selection.
const SELECTED: u8 = 8;
const EXTENSIONS: u8 = 16;
const OPTIONS: u8 = 32;
const ADDITIONS: u8 = 64;
/// Release 0.7.0 gives advice only with this flag.
const PATTERNS: u8 = 128;

const LAST_PAGE: u8 = 0;
const MORE_ITEMS: u8 = 1;
/// Only a query with a selection can produce this form.
const EXTENDED_PAGE: u8 = 2;

/// Flags in the form of a page, which only a selection with extensions can produce.
const WITH_SORT_KEYS: u8 = 0x40;
const WITH_REPORT: u8 = 0x80;

/// Flags in the form of a page, which only a selection with options can produce.
const WITH_TALLY: u8 = 0x10;
const WITH_COUNTERS: u8 = 0x20;

/// A flag in the form of a page, which only a query with [`PATTERNS`] can produce.
const WITH_ADVICE: u8 = 0x08;

/// A flag in the form of a page, which only an aggregation can produce.
const WITH_TOTALS: u8 = 0x04;

pub(super) fn put_page(buffer: &mut Vec<u8>, page: &ReadPage) {
    let form = match page.resume_after {
        _ if !page.is_plain() => EXTENDED_PAGE,
        Some(_) => MORE_ITEMS,
        None => LAST_PAGE,
    };
    let counters = page.report.as_ref().map(|it| [it.entries_examined, it.rows_skipped]);
    let counters = counters.filter(|counters| *counters != [0, 0]);
    let advice = page.report.as_ref().map_or("", |report| &report.advice);
    buffer.push(
        form | flag(page.sort_keys.is_some(), WITH_SORT_KEYS)
            | flag(page.report.is_some(), WITH_REPORT)
            | flag(counters.is_some(), WITH_COUNTERS)
            | flag(!advice.is_empty(), WITH_ADVICE)
            | flag(page.counted > 0, WITH_TALLY)
            | flag(!page.totals.is_empty(), WITH_TOTALS),
    );

    put_count(buffer, page.items.len());
    for ReadItem { key, value, version, ttl_seconds, lease } in &page.items {
        put_slice(buffer, key.as_bytes());
        put_varint(buffer, version.0);
        put_varint(buffer, ttl_seconds.unwrap_or(0).into());
        put_value(buffer, value.as_ref(), *lease);
    }

    if form == EXTENDED_PAGE {
        put_count(buffer, page.prefixes.len());
        for prefix in &page.prefixes {
            put_slice(buffer, prefix.as_bytes());
        }
        put_slice(buffer, page.resume_after.as_ref().map_or("", Key::as_str).as_bytes());
    }

    if let Some(SortKeys { items, resume_after }) = &page.sort_keys {
        put_count(buffer, items.len());
        for sort_key in items.iter().chain([resume_after]) {
            put_slice(buffer, sort_key);
        }
    }
    if let Some(report) = &page.report {
        put_report(buffer, report);
    }
    for counter in counters.into_iter().flatten() {
        put_varint(buffer, counter);
    }
    if !advice.is_empty() {
        put_slice(buffer, advice.as_bytes());
    }
    if page.counted > 0 {
        put_varint(buffer, page.counted);
    }
    if !page.totals.is_empty() {
        put_slice(buffer, &page.totals);
    }
}

pub(super) fn read_page(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<ReadPage> {
    let form = cursor.u8()?;
    let items = read_many(cursor, |cursor| {
        let key = read_key(cursor)?;
        let (version, seconds) = read_version(cursor)?;
        let (value, lease) = read_value(bytes, cursor)?;
        Some(ReadItem { key, value, version, ttl_seconds: ttl(seconds), lease })
    })?;

    let flags =
        WITH_SORT_KEYS | WITH_REPORT | WITH_COUNTERS | WITH_ADVICE | WITH_TALLY | WITH_TOTALS;
    let mut page = match form & !flags {
        LAST_PAGE => ReadPage::plain(items, false),
        MORE_ITEMS if !items.is_empty() => ReadPage::plain(items, true),
        EXTENDED_PAGE => {
            let prefixes = read_many(cursor, read_key)?;
            let resume_after = match read_text(cursor)? {
                "" => None,
                key => Some(Key::new(key.to_owned()).ok()?),
            };
            ReadPage { items, prefixes, resume_after, ..ReadPage::default() }
        }
        _ => return None,
    };

    if form & WITH_SORT_KEYS != 0 {
        let items = read_many(cursor, |cursor| Some(cursor.slice()?.to_vec()))?;
        page.sort_keys = Some(SortKeys { items, resume_after: cursor.slice()?.to_vec() });
    }
    if form & WITH_REPORT != 0 {
        page.report = Some(read_report(cursor)?);
    }
    if form & WITH_COUNTERS != 0 {
        let report = page.report.as_mut()?;
        report.entries_examined = cursor.varint()?;
        report.rows_skipped = cursor.varint()?;
    }
    if form & WITH_ADVICE != 0 {
        read_text(cursor)?.clone_into(&mut page.report.as_mut()?.advice);
    }
    if form & WITH_TALLY != 0 {
        page.counted = cursor.varint()?;
    }
    if form & WITH_TOTALS != 0 {
        page.totals = cursor.slice()?.to_vec();
    }
    Some(page)
}

fn put_report(buffer: &mut Vec<u8>, report: &ScanReport) {
    put_count(buffer, report.indexes.len());
    for name in &report.indexes {
        put_slice(buffer, name.as_bytes());
    }

    for number in [report.shards.into(), report.scanned_shards.into(), report.rows_examined] {
        put_varint(buffer, number);
    }
    put_slice(buffer, report.scan_reason.as_bytes());
}

fn read_report(cursor: &mut Cursor<'_>) -> Option<ScanReport> {
    let indexes = read_many(cursor, |cursor| Some(read_text(cursor)?.to_owned()))?;
    Some(ScanReport {
        indexes: indexes.into_iter().collect(),
        shards: cursor.varint()?.try_into().ok()?,
        scanned_shards: cursor.varint()?.try_into().ok()?,
        rows_examined: cursor.varint()?,
        scan_reason: read_text(cursor)?.to_owned(),
        ..ScanReport::default()
    })
}

pub(super) fn put_query(buffer: &mut Vec<u8>, query: &Query) {
    let range = query.range();
    let with_additions = query.selection().filter(|selection| selection.has_added_terms());
    buffer.push(
        flag(query.direction() == Direction::Reverse, REVERSE)
            | flag(query.keys_only(), KEYS_ONLY)
            | flag(range.end.is_some(), BOUNDED)
            | flag(query.selection().is_some(), SELECTED | EXTENSIONS | OPTIONS | PATTERNS)
            | flag(with_additions.is_some(), ADDITIONS),
    );
    put_slice(buffer, range.start);
    put_slice(buffer, range.end.unwrap_or_default());
    if let Some(selection) = query.selection() {
        selection.encode(buffer);
        selection.encode_extensions(buffer);
        put_slice(buffer, query.position());
        selection.encode_options(buffer);
    }
    if let Some(selection) = with_additions {
        selection.encode_added_terms(buffer);
    }
}

pub(super) fn read_query(cursor: &mut Cursor<'_>) -> Option<Query> {
    let flags = cursor.u8()?;
    if flags & OPTIONS == 0 && flags & (ADDITIONS | PATTERNS) != 0 {
        return None;
    }

    let has = |flag: u8| flags & flag != 0;
    let direction = if has(REVERSE) { Direction::Reverse } else { Direction::Forward };
    let start = cursor.slice()?.to_vec();
    let end = cursor.slice()?.to_vec();
    let end = if has(BOUNDED) { Some(end) } else { end.is_empty().then_some(None)? };
    let query = Query::of_bounds(start, end, direction, has(KEYS_ONLY));

    let selection = if has(SELECTED) { Some(Selection::decode(cursor)?) } else { None };
    if !has(EXTENSIONS) {
        return (!has(OPTIONS)).then(|| query.selecting(selection.map(Arc::new)));
    }

    let mut selection = selection?.decode_extensions(cursor)?;
    let position = cursor.slice()?;
    if has(OPTIONS) {
        selection = selection.decode_options(cursor)?;
    }
    if has(ADDITIONS) {
        selection = selection.decode_added_terms(cursor)?;
    }

    let query = query.selecting(Some(Arc::new(selection)));
    Some(if query.is_ordered() { query.after(position) } else { query })
}

const fn flag(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}
