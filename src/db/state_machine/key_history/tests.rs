//! Tests the row formats and the trimming rules. `raft/state/tests/key_history.rs` tests commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_core::command::{AttributionFields, TtlSeconds};
use kvstore_core::types::LeaseId;
use kvstore_storage::engine::{Direction, KeyRange, Reader};
use proptest::prelude::*;

use super::rows::{END, HistoryRowKey, TIMELINE, TimelineEntry, read_catalog, read_version};
use super::timeline::TIMELINE_BYTES_MAX;
use super::*;
use crate::state_machine::record::{StoredDocument, document_key};

/// Returns a policy that keeps versions for 10 seconds.
pub(crate) fn policy(id: u64, prefix: &str, versions: u32) -> HistoryPolicy {
    HistoryPolicy { versions, keep_seconds: 10, ..HistoryPolicy::new(id, prefix.into()) }
}

/// Asserts that the timelines match the catalog, the version rows and the existing documents.
pub(crate) fn assert_consistent(engine: &dyn Reader) {
    let catalog = read_catalog(engine).expect("reads").unwrap_or_default();
    let mut listed = BTreeMap::new();

    let range = KeyRange::new(&TIMELINE, Some(&END));
    let mut scan = engine.scan(range, Direction::Forward).expect("scans");
    while let Some(row) = scan.next().expect("reads") {
        let HistoryRowKey { id, key, version } = HistoryRowKey::decode(row.key).expect("valid");
        assert_eq!(catalog.covering(key).map(|policy| policy.id), Some(id));

        if let Some(version) = version {
            let stored = VersionRow::decode(&Bytes::copy_from_slice(row.value)).expect("valid");
            let summary = (stored.attribution.fields().time, stored.value.is_none());
            assert_eq!(listed.remove(&version_key(id, key, version)), Some(summary));
            continue;
        }

        let timeline = Timeline::decode(row.value).expect("valid");
        assert!(timeline.entries.is_sorted_by(|a, b| a.version < b.version), "{timeline:?}");
        for entry in &timeline.entries {
            listed.insert(version_key(id, key, entry.version), (entry.time, entry.is_removal));
        }

        if let Some(document) = engine.get(&document_key(key)).expect("reads") {
            let document = StoredDocument::decode(&document.value).expect("valid");
            assert_eq!(timeline.live_version(), Some(document.version));

            let newest = read_version(engine, id, key, document.version).expect("reads");
            assert!(newest.and_then(|row| row.value) == Some(document.value()));
        }
    }
    assert!(listed.is_empty(), "{} version rows are missing", listed.len());
}

fn entry((version, time, clock, is_removal): (u64, u64, u64, bool)) -> TimelineEntry {
    let [time, clock] = [time, clock].map(Timestamp::from_millis);
    let bytes = u32::try_from(version).unwrap_or(u32::MAX);
    TimelineEntry { version: Version(version), time, clock, is_removal, bytes }
}

fn timeline(entries: &[(u64, u64, u64, bool)]) -> Timeline {
    Timeline { entries: entries.iter().copied().map(entry).collect(), ..Timeline::default() }
}

#[test]
fn rows_have_fixed_encodings() {
    assert_eq!(&timeline_key(2, b"k")[..], b"\0G\0\0\0\0\0\0\0\x02k");
    assert_eq!(
        &version_key(2, b"k", Version(7))[..],
        b"\0H\0\0\0\0\0\0\0\x02k\xff\0\0\0\0\0\0\0\x07"
    );

    let timeline = timeline(&[(5, 20, 21, false), (7, 19, 22, true)]);
    assert_eq!(timeline.encode(), [0, 2, 10, 10, 40, 2, 15, 4, 1, 4]);

    let time = Timestamp::from_millis(9);
    let row = VersionRow {
        operation: VersionOperation::Patch,
        attribution: Attribution::new(AttributionFields {
            user: "u",
            ..AttributionFields::at(time)
        }),
        ttl: TtlSeconds::new(60),
        lease: LeaseId::new(8),
        value: Some(Value::Json("{}".into())),
    };
    assert_eq!(row.encode(), [3, 1, 60, 8, 5, 0, 9, 1, b'u', 0, b'{', b'}']);
}

#[test]
fn version_is_trimmed_once_its_successor_is_old_by_both_clocks() {
    let dropped = |is_removed, clock_seconds: u64, wall_seconds: u64| {
        let entries =
            [(1, 0, 0, false), (2, 20_000, 20_000, false), (3, 25_000, 25_000, is_removed)];
        let [clock, wall] =
            [clock_seconds, wall_seconds].map(|it| Timestamp::from_millis(it * 1_000));
        timeline(&entries).trim(&policy(1, "", 20), clock, wall).len()
    };

    assert_eq!(dropped(false, 29, 29), 0);
    assert_eq!(dropped(false, 30, 30), 1);
    assert_eq!(dropped(false, 999, 999), 2, "a live key keeps its newest version");
    assert_eq!(dropped(true, 34, 34), 1);
    assert_eq!(dropped(true, 35, 35), 3);

    assert_eq!(dropped(true, 999, 29), 0, "the shard's clock is ahead");
    assert_eq!(dropped(true, 29, 999), 0, "the wall clock is ahead");
    assert_eq!(dropped(true, 35, 1), 3, "the recorded times are in the future");
}

proptest! {
    #[test]
    fn timelines_round_trip(
        entries in prop::collection::vec(any::<(u64, u64, u64, bool)>(), 1..=250),
        is_truncated: bool,
        cut: prop::sample::Index,
    ) {
        let timeline = Timeline { is_truncated, ..timeline(&entries) };
        let row = timeline.encode();

        prop_assert!(row.len() <= TIMELINE_BYTES_MAX);
        prop_assert_eq!(Timeline::decode(&row), Some(timeline));
        prop_assert_eq!(Timeline::decode(&row[..cut.index(row.len())]), None);
    }

    #[test]
    fn touches_keep_their_versions_in_any_order(
        entries in prop::collection::vec(any::<(u64, u64, u64, bool)>(), 1..=8),
        touched: prop::sample::Index,
        ttl: u32,
    ) {
        let mut timeline = timeline(&entries);
        let TimelineEntry { version, time, .. } = *touched.get(&timeline.entries);
        timeline.touches.push(rows::Touch { version, time, ttl: TtlSeconds::new(ttl) });

        prop_assert_eq!(Timeline::decode(&timeline.encode()), Some(timeline));
    }

    #[test]
    fn version_rows_round_trip(tag in 1..=7_u8, ttl: u32, lease: u64, value: Option<Vec<u8>>) {
        let row = VersionRow {
            operation: VersionOperation::from_tag(tag).expect("a known tag"),
            attribution: Attribution::new(AttributionFields::at(Timestamp::NEVER)),
            ttl: TtlSeconds::new(ttl),
            lease: LeaseId::new(lease),
            value: value.map(|bytes| Value::Raw(bytes.into())),
        };
        prop_assert_eq!(VersionRow::decode(&row.encode().into()), Some(row));
    }

    #[test]
    fn row_keys_round_trip(id: u64, key: String, version: Option<u64>) {
        let parts = HistoryRowKey { id, key: key.as_bytes(), version: version.map(Version) };
        let row_key = parts.encode();
        prop_assert_eq!(HistoryRowKey::decode(&row_key), Some(parts));
    }

    /// Otherwise the sweep would miss a timeline, or propose it forever.
    #[test]
    fn trimming_is_due_exactly_if_it_changes_the_timeline(
        entries in prop::collection::vec((0..9_u64, 0..99_000_u64, 0..99_000_u64, any::<bool>()), 1..8),
        versions in 2..8_u32,
        times in [0..99_000_u64, 0..99_000_u64],
    ) {
        let policy = policy(1, "", versions);
        let [clock, wall] = times.map(Timestamp::from_millis);
        let before = timeline(&entries);

        let mut after = before.clone();
        after.trim(&policy, clock, wall);
        prop_assert_eq!(before.is_trim_due(&policy, clock, wall), after != before);
        prop_assert!(!after.is_trim_due(&policy, clock, wall));
    }
}
