//! Tests that a read that waits for the disk does not block its thread, which on a node serves many
//! connections.

use std::sync::mpsc::sync_channel;
use std::thread;

use kvstore_db::raft::stalling_disk::Disk;
use kvstore_storage::engine::Direction;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::*;

/// Returns a router over one shard, whose LSM engine is on `disk` and has no block cache.
pub(super) fn bench_on(disk: &Disk) -> Bench {
    let clock = ManualClock::new(NOON);
    let files = Files::default();
    let shared_clock = Arc::new(clock.clone());
    let replicas =
        vec![TestReplica::open(0, disk.environment(), &files, shared_clock, Level::Sync)];
    Bench { router: router(&replicas), clock, disks: vec![files], replicas }
}

#[tokio::test]
async fn cached_reads_and_writes_overtake_reads_that_wait_for_the_disk() {
    let disk = Disk::default();
    let bench = bench_on(&disk);
    let router = &bench.router;

    let document = format!("{:?}", "x".repeat(100));
    for name in ["a", "b", "c", "d"] {
        bench.put(name, &document).await;
    }
    router.flush().expect("flushes");
    assert_eq!(bench.text("a").await.as_ref(), Some(&document));
    let snapshot = router.snapshots().snapshot(deadline()).await.expect("taken");
    bench.put("hot", "1").await;
    let reads = || router.shards()[0].status().expect("it is here").reads;
    let reads_before = reads();

    let (resume, resumed) = sync_channel::<()>(0);
    let resumed = Mutex::new(resumed);
    let waiting = Arc::new(Semaphore::new(0));
    let signal = Arc::clone(&waiting);
    let runtime_thread = thread::current().id();
    disk.before_io(move || {
        assert_ne!(thread::current().id(), runtime_thread, "the runtime waits for the disk");
        signal.add_permits(1);
        let _ = resumed.lock().recv();
    });

    let fresh = Freshness::Linearizable;
    let limits = PageLimits { items: 1, bytes: 1 << 20 };
    let from = |start| Query::new(start, "", "", Direction::Forward, false).expect("a range");
    let cached = async {
        let _ = waiting.acquire().await.expect("it is open");
        assert_eq!(router.read_key_now(b"a", fresh).expect("no error"), std::task::Poll::Pending);
        assert_eq!(bench.text("hot").await.as_deref(), Some("1"));
        bench.put("hot", "2").await;
        drop(resume);
    };
    let (value, batch, page, snapshot_page, ()) = tokio::join!(
        bench.text("a"),
        router.read_keys(vec![key("b")], 1 << 20, fresh, deadline()),
        router.read_page(from("c"), limits, fresh, deadline()),
        router.read_page(from("d").within(snapshot.id), limits, fresh, deadline()),
        cached,
    );

    assert_eq!(value, Some(document));
    assert_eq!(batch.expect("reads")[0].key, key("b"));
    assert_eq!(page.expect("reads").items[0].key, key("c"));
    assert_eq!(snapshot_page.expect("reads").items[0].key, key("d"));
    assert_eq!(reads() - reads_before, 5, "a repeated read counts once");
}

#[tokio::test]
async fn large_value_is_read_from_the_disk() {
    let bench = bench_on(&Disk::default());
    let document = format!("{:?}", "x".repeat(100_000));
    bench.put("large", &document).await;
    bench.router.flush().expect("flushes");
    assert_eq!(bench.text("large").await, Some(document));
}
