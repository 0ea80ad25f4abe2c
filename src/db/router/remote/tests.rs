//! Wire format tests: messages round-trip, and arbitrary bytes never cause a panic.

use std::sync::Arc;

use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy};
use kvstore_core::command::TxnId;
use kvstore_core::types::Key;
use kvstore_json::{Field, FieldTest, MembershipTest, Pointer, Test};
use kvstore_storage::engine::Direction;
use kvstore_storage::fuzzing::seeds::run_sample;
use kvstore_storage::util::time::Timestamp;
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::raft::state::recent_txns::TxnIndexes;
use crate::router::fuzzing::{read_request, read_response};
use crate::router::index_statistics::{IndexReport, IndexUse};
use crate::router::ordered::SortKeys;
use crate::router::{Order, Query, ReadItem, ReadPage, ScanReport, Selection};
use crate::shard::ViewInfo;
use crate::shard::export::ExportRequest;
use crate::shard::key_history::maintenance::HistoryStatus;
use crate::state_machine::locks::Verdict;

fn keys() -> impl Strategy<Value = Key> {
    "\\PC{1,20}".prop_map(|text| Key::new(text).expect("one to eighty bytes"))
}

fn values() -> impl Strategy<Value = Value> {
    (any::<bool>(), any::<Vec<u8>>()).prop_map(|(json, bytes)| {
        if json { Value::Json(bytes.into()) } else { Value::Raw(bytes.into()) }
    })
}

fn nodes() -> impl Strategy<Value = NodeName> {
    "[a-z]{1,5}".prop_map(NodeName)
}

fn selection() -> Arc<Selection> {
    let pointer = Pointer::parse("/a~1b").expect("a pointer");
    let tests = vec![FieldTest::new(pointer.clone(), Test::Less, "7").expect("a test")];
    let (fields, delimiter) = (vec![pointer], "/".to_owned());
    Arc::new(Selection {
        tests,
        fields,
        delimiter,
        delimiter_from: 2,
        is_count: true,
        rows_max: 9,
        ..Selection::default()
    })
}

fn ordered_query() -> Query {
    let field = || Pointer::parse("/a").expect("a pointer");
    let memberships =
        [MembershipTest::contains(field(), "1"), MembershipTest::one_of(field(), "[1]")];
    let selection = Selection {
        memberships: memberships.map(|test| test.expect("a test")).into(),
        order: Some(Order { fields: vec![field().into()] }),
        readable_from: 3,
        explain: true,
        ..Selection::default()
    };

    let query = Query::of_bounds(b"a".into(), None, Direction::Reverse, false);
    query.selecting(Some(Arc::new(selection))).after(b"\x01\x02key")
}

fn ordered_page(items: Vec<Vec<u8>>, resume_after: Vec<u8>, rows_examined: u64) -> ReadResult {
    let indexes = ["by-a".to_owned()].into();
    let scan_reason = "why".to_owned();
    let report = ScanReport {
        indexes,
        shards: 2,
        scanned_shards: 1,
        scan_reason,
        rows_examined,
        ..ScanReport::default()
    };

    let sort_keys = Some(SortKeys { items, resume_after });
    ReadResult::Page(ReadPage { sort_keys, report: Some(report), ..ReadPage::default() })
}

fn query_with_options() -> Query {
    let field = |text| Field::parse(text).expect("a field");
    let selection = Selection {
        order: Some(Order { fields: vec![field("-/b"), field("/a")] }),
        index: Some("i".to_owned()),
        is_count: true,
        may_tally: true,
        ..ordered_query().selection().expect("a selection").clone()
    };
    let selection = selection.collating(vec![field("/a").pointer().clone()], Vec::new());

    let query = Query::of_bounds(b"a".into(), None, Direction::Forward, true);
    query.selecting(Some(Arc::new(selection)))
}

fn tallied_page([counted, entries_examined, rows_skipped]: [u64; 3]) -> ReadPage {
    let report = Some(ScanReport { entries_examined, rows_skipped, ..ScanReport::default() });
    ReadPage { report, counted, ..ReadPage::default() }
}

fn index_report([reads, last_read_ms, bytes]: [u64; 3]) -> ReadResult {
    let uses = vec![IndexUse { reads, last_read_ms }];
    ReadResult::IndexStatistics(IndexReport { uses, sizes: vec![(ShardId(1), vec![bytes])] })
}

fn one_policy_status([time, bytes]: [u64; 2]) -> ReadResult {
    let policy = HistoryPolicy { complete_since: Some(time), ..HistoryPolicy::new(1, "a/".into()) };
    let catalog =
        HistoryCatalog { generation: 2, policies: vec![policy], ..HistoryCatalog::default() };
    ReadResult::HistoryStatus(vec![HistoryStatus { catalog, sizes: vec![bytes] }])
}

#[test]
fn queries_keep_their_encoding_with_and_without_options() {
    let released: &[u8] = b"\x19\x01a\0\0\0\0\0\0\xa0\x8d\x06\
        \x02\x02/a\0\x011\x02/a\x01\x03[1]\x01\x02/a\x03\x01\x05\x01\x02key";
    let with_options: &[u8] = b"\xba\x01a\0\0\0\0\0\x01\xa0\x8d\x06\
        \x02\x02/a\0\x011\x02/a\x01\x03[1]\x01\x02/a\x03\x01\0\
        \x01\x02/b\x01\x01\x02/a\x01i\x03\x01\0";

    assert_eq!(read_query(&mut Cursor::new(released)), Some(ordered_query()));

    let mut bytes = Vec::new();
    put_query(&mut bytes, &query_with_options());
    assert_eq!(bytes, with_options);
    assert_eq!(read_query(&mut Cursor::new(with_options)), Some(query_with_options()));
}

#[test]
fn times_and_contains_any_keep_their_encoding() {
    let pointer = Pointer::parse("/a").expect("a pointer");
    let memberships = vec![MembershipTest::contains_any(pointer.clone(), "[]").expect("a test")];
    let selection = Selection { memberships, ..Selection::default() };
    let selection = selection.collating(Vec::new(), vec![pointer]);
    let query = Query::of_bounds(b"a".into(), None, Direction::Forward, false);
    let query = query.selecting(Some(Arc::new(selection)));

    let mut bytes = Vec::new();
    put_query(&mut bytes, &query);
    assert_eq!(
        bytes,
        b"\xf8\x01a\0\0\0\0\0\0\xa0\x8d\x06\x01\x02/a\x02\x02[]\0\0\0\0\0\0\0\0\0\x01\x02/a\0"
    );
    assert_eq!(read_query(&mut Cursor::new(&bytes)), Some(query));
}

#[test]
fn advice_and_totals_survive_encoding() {
    let mut page = ReadPage { totals: vec![4], ..tallied_page([1, 2, 3]) };
    page.report.as_mut().expect("a report").advice.push_str("kvstore index create");

    let mut bytes = Vec::new();
    put_page(&mut bytes, &page);
    let bytes = Bytes::from(bytes);
    assert_eq!(read_page(&bytes, &mut Cursor::new(&bytes)), Some(page));
}

#[test]
fn tally_and_counters_are_encoded_only_if_present() {
    let cases: [(_, &[u8]); 2] =
        [([0; 3], b"\x80\0\0\0\0\0\0"), ([1, 2, 3], b"\xb0\0\0\0\0\0\0\x02\x03\x01")];

    for (numbers, expected) in cases {
        let mut bytes = Vec::new();
        put_page(&mut bytes, &tallied_page(numbers));
        assert_eq!(bytes, expected);
    }
}

#[test]
fn plain_pages_keep_their_released_encoding() {
    let bytes = Bytes::from_static(b"\x01\x02\x00\x01\x01\x01k\x07\x00\x01\x02{}");
    assert_eq!(encode_response(&decode_response(&bytes).expect("a page")), bytes);
}

fn result() -> impl Strategy<Value = ReadResult> {
    let ttl = || (proptest::option::of(1u32..), any::<Option<LeaseId>>());
    let document = (any::<usize>(), values(), any::<u64>(), ttl());
    let document = document.prop_map(|(position, value, version, (ttl_seconds, lease))| {
        (position, ReadDocument { value, version: Version(version), ttl_seconds, lease })
    });
    let item = (keys(), proptest::option::of(values()), any::<u64>(), ttl());
    let item = item.prop_map(|(key, value, version, (ttl_seconds, lease))| ReadItem {
        key,
        value,
        version: Version(version),
        ttl_seconds,
        lease,
    });
    let figures = (any::<[u64; 5]>(), proptest::option::of(nodes()), any::<u32>());
    let figures = (figures, proptest::collection::vec(nodes(), 0..3));
    let figures = figures.prop_map(|((numbers, leader, shard), replicas)| ShardStatistics {
        shard: ShardId(shard),
        last_version: Version(numbers[0]),
        writes: numbers[1],
        reads: numbers[2],
        keys: numbers[3],
        bytes: numbers[4],
        leader,
        replicas,
    });
    let figures = figures.boxed();
    let counts = (figures.clone(), any::<bool>())
        .prop_map(|(statistics, is_exact)| CountedShard { statistics, is_exact });
    let rows = proptest::collection::vec(any::<Vec<u8>>().prop_map(Bytes::from), 0..3);
    let kept = (1u64.., rows).prop_map(|(from, rows)| Changes { from, rows });
    let changes = (any::<u32>(), any::<u64>(), proptest::option::of(kept));
    let changes = changes.prop_map(|(shard, next, changes)| ShardChanges {
        shard: ShardId(shard),
        next,
        changes,
    });
    prop_oneof![
        proptest::collection::vec(document, 0..4).prop_map(ReadResult::Documents),
        (proptest::collection::vec(item, 1..4), any::<bool>())
            .prop_map(|(items, more)| ReadResult::Page(ReadPage::plain(items, more))),
        (proptest::collection::vec(keys(), 0..3), proptest::option::of(keys())).prop_map(
            |(prefixes, resume_after)| ReadResult::Page(ReadPage {
                items: Vec::new(),
                prefixes,
                resume_after,
                ..ReadPage::default()
            })
        ),
        (proptest::collection::vec(vec![any::<u8>(); 3], 0..3), vec![any::<u8>()], any::<u64>())
            .prop_map(|(items, resume_after, rows)| ordered_page(items, resume_after, rows)),
        any::<[u64; 3]>().prop_map(|numbers| ReadResult::Page(tallied_page(numbers))),
        any::<[u64; 2]>().prop_map(one_policy_status),
        any::<[u64; 3]>().prop_map(index_report),
        Just(ReadResult::Indexes(vec![ShardCatalog { generation: 7, indexes: Vec::new() }])),
        proptest::collection::vec(figures, 0..4).prop_map(ReadResult::Figures),
        proptest::collection::vec(counts, 0..4).prop_map(ReadResult::Counts),
        proptest::collection::vec(changes, 0..4).prop_map(ReadResult::Changes),
        proptest::collection::vec(decisions(), 0..3).prop_map(ReadResult::Decisions),
        proptest::collection::vec(taken(), 0..3).prop_map(ReadResult::Taken),
    ]
}

fn taken() -> impl Strategy<Value = (ShardId, ViewInfo)> {
    let held = (any::<u128>().prop_map(TxnId), any::<u32>().prop_map(ShardId), any::<u64>());
    let held = proptest::collection::vec(held, 0..3);
    (any::<u32>(), any::<u64>(), held)
        .prop_map(|(shard, next_change, held)| (ShardId(shard), ViewInfo { next_change, held }))
}

fn decisions() -> impl Strategy<Value = Decisions> {
    let votes = proptest::collection::vec((any::<u32>().prop_map(ShardId), any::<u64>()), 0..3);
    let verdict = any::<(bool, Option<u64>)>().prop_map(|(succeeded, time)| Verdict {
        succeeded,
        time: time.map(Timestamp::from_millis),
    });
    let committed = (any::<u128>().prop_map(TxnId), verdict, votes);
    let committed = proptest::collection::vec(committed, 0..3);
    (any::<u32>(), any::<[u64; 2]>(), committed).prop_map(|(shard, clocks, committed)| Decisions {
        shard: ShardId(shard),
        clocks: clocks.map(Timestamp::from_millis),
        committed,
    })
}

fn locks() -> impl Strategy<Value = Vec<EncounteredLock>> {
    let lock = any::<([u32; 2], u128, [u64; 2])>();
    let lock = lock.prop_map(|([shard, home], id, [vote, not_after])| EncounteredLock {
        shard: ShardId(shard),
        home: ShardId(home),
        id: TxnId(id),
        vote,
        not_after: Timestamp::from_millis(not_after),
    });
    proptest::collection::vec(lock, 0..3)
}

fn freshness() -> impl Strategy<Value = Freshness> {
    prop_oneof![Just(Freshness::Linearizable), Just(Freshness::Lease), Just(Freshness::Stale)]
}

proptest! {
    #[test]
    fn responses_round_trip_and_truncated_ones_are_rejected(
        result in result(), missing in proptest::collection::vec((any::<u32>(), proptest::option::of(nodes())), 0..3),
        locks in locks(), indexes in proptest::collection::vec(any::<(u32, u64, u64)>(), 0..3),
    ) {
        let missing = missing
            .into_iter()
            .map(|(shard, leader)| UnservedShard { shard: ShardId(shard), leader })
            .collect();
        let txn_indexes = indexes
            .into_iter()
            .map(|(shard, of_read, of_shard)| (ShardId(shard), TxnIndexes { of_read, of_shard }))
            .collect();
        let answer = ReadResponse { result, missing, locks, txn_indexes };
        let bytes = encode_response(&Ok(answer.clone()));
        run_sample(("read_response", read_response), bytes[1].into(), &bytes);
        let read = decode_response(&bytes).and_then(Result::ok);
        prop_assert_eq!(read.as_ref(), Some(&answer));
        for end in 0..bytes.len() {
            prop_assert!(decode_response(&bytes.slice(..end)).is_none(), "cut at {}", end);
        }
    }

    #[test]
    fn requests_round_trip_and_truncated_ones_are_rejected(
        keys in proptest::collection::vec(keys(), 1..5), bytes_max in 0usize..1 << 30,
        freshness in freshness(), millis in 0u64..1 << 40, shards in proptest::collection::vec(any::<u32>(), 1..4),
        reverse: bool, keys_only: bool, bounds in ("[a-m]{0,3}", "[n-z]{0,3}"), limits in (1usize..1000, 1usize..1 << 20),
    ) {
        let direction = if reverse { Direction::Reverse } else { Direction::Forward };
        let query = Query::new(&bounds.0, &bounds.1, "", direction, keys_only).expect("the range is valid");
        let query = query.selecting((millis % 2 == 0).then(selection));
        let shards: Vec<_> = shards.into_iter().map(ShardId).collect();
        let positions = vec![(shards[0], (0..keys.len()).collect())];
        let detached = (ReadRequest::DetachedValues { revision: millis, keys: keys.clone() }, shards.clone());
        let wanted = KeyBatch { keys, positions, bytes_max };
        let questions = [
            (ReadRequest::Documents(wanted.clone()), shards[..1].to_vec()),
            (ReadRequest::Page { query: query.clone(), limits: PageLimits { items: limits.0, bytes: limits.1 } }, shards.clone()),
            (ReadRequest::Figures, shards.clone()),
            (ReadRequest::Counts, shards.clone()),
            (ReadRequest::Changes { from: Some(millis + 1), bytes_max }, shards.clone()),
            (ReadRequest::Decisions(vec![TxnId(7), TxnId(1 << 100)]), shards.clone()),
        ];
        let steps = [
            Step::Hold,
            Step::Take { held: limits.0 % 2 == 0 },
            Step::Decisions(vec![TxnId(7)]),
            Step::Decide(vec![(TxnId(1 << 100), Verdict { succeeded: true, time: None }), (TxnId(0), Verdict { succeeded: false, time: Some(Timestamp::from_millis(9)) })]),
            Step::Page { query, limits: PageLimits { items: limits.0, bytes: limits.1 } },
            Step::End { after_ms: millis },
            Step::Export(ExportRequest::Changes { number: millis, skip: limits.0 }),
            Step::Documents(wanted),
        ];
        let id = Uuid::from_u128(limits.1 as u128);
        let steps = steps.map(|step| (ReadRequest::Snapshot { id, step }, shards.clone()));
        let ordered = ReadRequest::Page { query: ordered_query(), limits: PageLimits { items: 1, bytes: 1 } };
        let key = Key::new("k".to_owned()).expect("a key");
        let history = ReadRequest::KeyHistory(KeyHistoryQuery { key, max_revision: millis, limit: 7, omits_values: true });
        let indexed = [ordered, ReadRequest::Indexes, ReadRequest::HistoryStatus, history].map(|request| (request, shards.clone()));
        let with_options = ReadRequest::Page { query: query_with_options(), limits: PageLimits { items: 1, bytes: 1 } };
        let planned = [with_options, ReadRequest::IndexStatistics(vec![1, millis])].map(|request| (request, shards.clone()));
        let questions = questions.into_iter().chain(steps).chain(indexed).chain([detached]).chain(planned);
        for (number, (request, shards)) in (1..).zip(questions) {
            let left = Duration::from_millis(millis);
            let bytes = RemoteRead { request: &request, shards: shards.clone(), freshness, left }.encode();
            run_sample(("read_request", read_request), number, &bytes);
            let read = RemoteRead::decode(&bytes).expect("just encoded");
            prop_assert_eq!((&read.shards, read.freshness, read.left), (&shards, freshness, left));
            let again = RemoteRead { request: &read.request, shards, freshness, left }.encode();
            prop_assert_eq!(again, bytes.clone());
            for end in 0..bytes.len() {
                prop_assert!(RemoteRead::decode(&bytes[..end]).is_none(), "cut at {}", end);
            }
        }
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(kind in 0u8..6, bytes: Vec<u8>) {
        let with = |head: &[u8]| Bytes::from([head, &bytes].concat());
        let _ = RemoteRead::decode(&with(&[VERSION, kind, 0]));
        let _ = decode_response(&with(&[VERSION, kind]));
        let _ = (RemoteRead::decode(&bytes), decode_response(&Bytes::from(bytes.clone())));
    }
}

#[test]
fn errors_round_trip() {
    let sent = Error::limit("kvstore.limits.page-size", "the answer", 10, 11, "bytes");
    let read = decode_response(&encode_response(&Err(sent.clone())));
    let read = read.expect("just encoded").expect_err("it is an error");
    assert_eq!((read.reason(), read.message()), (sent.reason(), sent.message()));
    let reasons = [Reason::NoLeader, Reason::NoQuorum, Reason::Corruption, Reason::ReadOnly];
    for reason in reasons {
        let bytes = encode_response(&Err(Error::new(reason, "why")));
        run_sample(("read_response", read_response), bytes[1].into(), &bytes);
        let read = decode_response(&bytes).expect("just encoded").expect_err("an error");
        assert_eq!((read.reason(), read.message()), (reason, "why"));
    }
}
