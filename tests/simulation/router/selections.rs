//! Compares filters, projections and delimiters with a model, over local and remote shards and with
//! tiny page limits.

use std::collections::BTreeMap;

use kvstore_db::router::merge::scan_order;
use kvstore_db::router::remote::{ReadRequest, ReadResponse, ReadResult};
use kvstore_db::router::shard_map::ShardMap;
use kvstore_db::router::validate_response::validate_response;
use kvstore_json::{FieldTest, Pointer, Test};
use kvstore_simulator::seeds::sized_test;
use kvstore_simulator::{PATIENCE, simulate};
use kvstore_storage::engine::Direction;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::harness::seeds;
use super::nodes::{Nodes, wide, within};
use super::*;

const ONE_PAGE: PageLimits = PageLimits { items: 100, bytes: 1 << 20 };

/// A key with its value, or a common prefix with the text "prefix".
type Line = (String, Option<String>);

fn pointer() -> Pointer {
    Pointer::parse("/n").expect("a pointer")
}

fn less_than(bound: u32) -> FieldTest {
    FieldTest::new(pointer(), Test::Less, &bound.to_string()).expect("a test")
}

fn stored(number: Option<u32>) -> Value {
    number.map_or(Value::Raw(r#"{"n":0}"#.into()), |it| json(&format!(r#"{{"x":1,"n":{it}}}"#)))
}

fn word(random: &mut StdRng, length_max: usize) -> String {
    let length = random.random_range(0..=length_max);
    (0..length).filter_map(|_| ['a', '/', '0', 'é', '\0'].choose(random).copied()).collect()
}

pub(super) fn all_keys(selection: Selection) -> Query {
    let query = Query::new("", "", "", Direction::Forward, false).expect("a range");
    query.selecting(Some(Arc::new(selection)))
}

/// Returns a random query and its expected results.
fn random_query(random: &mut StdRng, model: &BTreeMap<String, Option<u32>>) -> (Query, Vec<Line>) {
    let (prefix, delimiter) = (word(random, 1), word(random, 2));
    let mut bounds = [word(random, 3), word(random, 3)];
    bounds.sort();
    let [start, end] = bounds.map(|bound| if random.random() { bound } else { String::new() });
    let below = random.random::<bool>().then(|| random.random_range(0..6));
    let keys_only = random.random_ratio(1, 4);
    let projects = !keys_only && random.random();
    let mut expected = Vec::new();
    for (name, &number) in model {
        let is_in_range = *name >= start && (end.is_empty() || *name < end);
        let Some(rest) = name.strip_prefix(&prefix).filter(|_| is_in_range) else { continue };
        if let Some((folder, _)) = rest.split_once(&delimiter).filter(|_| !delimiter.is_empty()) {
            expected.push((format!("{prefix}{folder}{delimiter}"), Some("prefix".to_owned())));
        } else if below.is_none_or(|below| number.is_some_and(|number| number < below)) {
            let value = match number {
                _ if !projects => text(&stored(number)),
                Some(number) => format!(r#"{{"/n":{number}}}"#),
                None => "{}".to_owned(),
            };
            expected.push((name.clone(), (!keys_only).then_some(value)));
        }
    }
    expected.dedup();
    let direction = if random.random() { Direction::Forward } else { Direction::Reverse };
    expected.sort_by(|a, b| scan_order(direction, a, b));
    let selection = Selection {
        tests: below.map(less_than).into_iter().collect(),
        fields: projects.then(pointer).into_iter().collect(),
        is_count: keys_only && delimiter.is_empty(),
        delimiter,
        delimiter_from: prefix.len(),
        rows_max: 1 << random.random_range(0..8),
        ..Selection::default()
    };
    let query = Query::new(&start, &end, &prefix, direction, keys_only).expect("a range");
    (query.selecting(Some(Arc::new(selection))), expected)
}

fn pages_match_the_model((count, rounds): (u64, u32)) {
    for seed in seeds(count) {
        simulate(seed, async || {
            let (nodes, random) =
                (Nodes::start(wide(), seed).await, &mut StdRng::seed_from_u64(seed));
            let entry = |number: u32| (word(random, 6), Some(number % 10).filter(|it| *it < 9));
            let mut model: BTreeMap<_, _> = (0..500).map(entry).collect();
            model.remove("");
            nodes.store(0, model.iter().map(|(name, it)| (key(name), stored(*it))).collect()).await;
            let snapshot =
                nodes.router(0).snapshots().snapshot(within(PATIENCE)).await.expect("a snapshot");
            for round in 0..rounds {
                let (query, expected) = random_query(random, &model);
                let query = if round < rounds / 4 { query.within(snapshot.id) } else { query };
                let freshness =
                    if round < rounds * 3 / 4 { Freshness::Linearizable } else { Freshness::Stale };
                let (mut rest, mut lines) = (query.clone(), Vec::<Line>::new());
                for number in 0.. {
                    assert!(number <= model.len(), "seed {seed}: no progress in {query:?}");
                    let limits = PageLimits {
                        items: random.random_range(1..9),
                        bytes: random.random_range(1..150),
                    };
                    let router = nodes.router(random.random_range(nodes.all()));
                    let page = router.read_page(rest, limits, freshness, within(PATIENCE));
                    let page = page.await.expect("all nodes are up");
                    assert!(page.len() <= merge::join_limits(&query, limits).items);
                    let first = lines.len();
                    for item in page.items {
                        lines.push((item.key.into_string(), item.value.as_ref().map(text)));
                    }
                    for prefix in page.prefixes {
                        lines.push((prefix.into_string(), Some("prefix".to_owned())));
                    }
                    lines[first..].sort_by(|a, b| scan_order(query.direction(), a, b));
                    let Some(last) = page.resume_after else { break };
                    rest = query.clone().resume(&query.token(last.as_bytes())).expect("its token");
                }
                assert_eq!(lines, expected, "seed {seed}: {query:?}");
            }
            nodes.end().await;
        });
    }
}
sized_test!(pages_match_the_model, quick = (1, 24), full = (2, 120));

#[tokio::test]
async fn a_page_examines_few_rows_and_seeks_past_prefixes() {
    let bench = Bench::new(1);
    let entries = (0..600).map(|it| (key(&format!("{}/{it:03}", it / 200)), stored(Some(1))));
    bench.batch_put(entries.collect()).await.expect("stored");
    let read = async |selection: Selection| {
        let query = all_keys(Selection { rows_max: 32, ..selection });
        bench.router.read_page(query, ONE_PAGE, Freshness::Stale, deadline()).await.expect("reads")
    };
    let page = read(Selection { tests: vec![less_than(0)], ..Selection::default() }).await;
    assert_eq!(page, ReadPage { resume_after: Some(key("0/031")), ..ReadPage::default() });
    let page = read(Selection { delimiter: "/".to_owned(), ..Selection::default() }).await;
    assert_eq!((page.prefixes, page.resume_after), (["0/", "1/", "2/"].map(key).into(), None));
}

#[test]
fn invalid_prefixes_and_resume_keys_are_rejected() {
    let query = all_keys(Selection { delimiter: "/".to_owned(), ..Selection::default() });
    let request = ReadRequest::Page { query: query.after(b"b/"), limits: ONE_PAGE };
    let is_valid = |prefixes: &[&str], last: &str| {
        let prefixes = prefixes.iter().copied().map(key).collect();
        let page = ReadPage { prefixes, resume_after: Some(key(last)), ..ReadPage::default() };
        let response = ReadResponse { result: ReadResult::Page(page), ..ReadResponse::empty() };
        validate_response(response, &request, &[ShardId(0)], ShardMap::ungrouped(0, 1)).is_ok()
    };
    assert!(is_valid(&["c/", "d/"], "d/") && is_valid(&[], "e"));
    for prefixes in [&["b/"][..], &["c"], &["c/d/"], &["c/", "c/"], &["d/", "c/"], &["f/"]] {
        assert!(!is_valid(prefixes, "e"), "{prefixes:?}");
    }
    assert!(!is_valid(&[], "a") && !is_valid(&[], "c/"));
}
