//! Tests that deleted rows count as work. Each read gets its own engine, because an engine remembers
//! the dead ranges that it has scanned.

use kvstore_core::cluster::{IndexCatalog, IndexDefinition};
use kvstore_db::raft::stalling_disk::Disk;
use kvstore_db::shard::{BuildState, ShardReader};
use kvstore_json::{FieldTest, Pointer, Test};
use kvstore_storage::engine::Direction;

use super::cold_reads::bench_on;
use super::selections::all_keys;
use super::*;

const DEAD: u64 = 2_500;
const LIMITS: PageLimits = PageLimits { items: 10, bytes: 1 << 20 };

/// Returns a shard with an index on `n`, in which [`DEAD`] deleted keys precede the key `live`.
async fn churned() -> (Bench, [ShardReader; 1]) {
    let bench = bench_on(&Disk::default());
    let shard = &bench.router.shards()[0];

    let index = IndexDefinition::new("n", "", &["/n".to_owned()], None).expect("valid");
    let catalog = IndexCatalog { generation: 1, indexes: [(1, Arc::new(index))].into() };
    while shard.advance_indexes(&catalog, &mut BuildState::default()).await.expect("builds") {}

    let dead: Vec<_> = (0..DEAD).map(|number| key(&format!("dead-{number}"))).collect();
    let keys = dead.iter().cloned().chain([key("live")]);
    bench.batch_put(keys.map(|key| (key, json(r#"{"n":1}"#))).collect()).await.expect("stored");
    for keys in dead.chunks(500) {
        let change = Change::DeleteMany { keys: keys.to_vec(), upto: None };
        let ticket = shard.propose_command(Command::from(change));
        ticket.expect("accepted").await.expect("deleted");
    }

    let reader = shard.reader(&shard.read_handle(Freshness::Stale).expect("it is local"));
    (bench, [reader])
}

fn indexed() -> Selection {
    let test = FieldTest::new(Pointer::parse("/n").expect("a pointer"), Test::Equal, "1");
    Selection { tests: vec![test.expect("a test")], ..Selection::default() }
}

#[tokio::test]
async fn page_with_many_dead_rows_leaves_the_runtime_thread() {
    let plain = Query::new("", "", "", Direction::Forward, false).expect("a range");
    for query in [plain, all_keys(indexed())] {
        let (_bench, readers) = churned().await;
        assert_eq!(merge::short_page(&readers, &query, LIMITS).expect("reads"), None);
        assert_eq!(merge::page(&readers, &query, LIMITS).expect("reads").items.len(), 1);
    }
}

#[tokio::test]
async fn page_ends_among_dead_rows_and_reports_them() {
    for selection in [Selection::default(), indexed()] {
        let (_bench, readers) = churned().await;
        let mut rest = Some(all_keys(Selection { rows_max: 100, ..selection }));
        let mut keys = Vec::new();
        let mut skipped = 0;

        while let Some(query) = rest {
            let mut page = merge::page(&readers, &query, LIMITS).expect("reads");
            let report = page.report.take().expect("a selection has a report");
            assert!(report.rows_skipped < DEAD / 2, "{report:?}");

            skipped += report.rows_skipped;
            rest = page.take_position().map(|last| query.after(&last));
            keys.extend(page.items.into_iter().map(|item| item.key));
        }

        assert_eq!(keys, [key("live")]);
        assert!(skipped >= DEAD, "{skipped}");
    }
}
