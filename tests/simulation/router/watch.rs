//! Watch tests: on a standalone node, and on a node that reads changes from other nodes.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Context;

use kvstore_db::node::testing::set_apply_paused;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_db::state_machine::{Event, EventKind};
use kvstore_simulator::{PATIENCE, simulate};

use super::nodes::{Nodes, wide, within};
use super::*;

const LIMITS: ChangeLogLimits = ChangeLogLimits { time: Duration::from_mins(10), bytes: 2_000 };

fn below(prefix: &str) -> Arc<Filter> {
    Arc::new(Filter::new(Vec::new(), &[prefix.to_owned()], "", "").expect("it is a range"))
}

/// Starts or trims the change logs of the shards that this router's node leads.
async fn begin(router: &Router) {
    for shard in router.shards() {
        shard.keep_history(LIMITS, async { None }).await.expect("it begins");
    }
}

async fn watch(router: &Router, prefix: &str, start: Start<'_>) -> Result<Watcher> {
    router.watches().watch(below(prefix), false, start, deadline()).await
}

async fn next(watcher: &mut Watcher, router: &Router) -> WatchMessage {
    let next = tokio::time::timeout(DEADLINE, next_message(watcher, router, None)).await;
    next.expect("in time").expect("the watch continues")
}

fn told(event: Event) -> String {
    match event.kind {
        EventKind::Put { value, .. } => format!("{}={}", event.key.as_str(), text(&value)),
        EventKind::PutLeased { .. } => unreachable!("these tests use no leases"),
        EventKind::Deleted | EventKind::Expired => format!("{} gone", event.key.as_str()),
    }
}

/// Reads until `count` events have come. Returns them sorted, and the last token.
async fn events(watcher: &mut Watcher, router: &Router, count: usize) -> (Vec<String>, String) {
    let (mut events, mut token) = (Vec::new(), None);
    while events.len() < count || token.is_none() {
        let message = next(watcher, router).await;
        assert!(!message.reset, "nothing was lost");
        events.extend(message.events.into_iter().map(told));
        token = message.token;
    }
    events.sort();
    (events, token.expect("there is one"))
}

#[tokio::test]
async fn watcher_gets_changes_of_all_shards_and_resumes_from_a_token() {
    let mut bench = Bench::new(3);
    begin(&bench.router).await;
    let mut watcher = watch(&bench.router, "a/", Start::Now).await.expect("it begins");
    let first = next(&mut watcher, &bench.router).await.token.expect("at once");
    for number in 0..9 {
        bench.put(&format!("a/{number}"), "1").await;
        bench.put(&format!("b/{number}"), "1").await;
    }
    let (all, token) = events(&mut watcher, &bench.router, 9).await;
    assert_eq!((all.len(), all[0].as_str()), (9, "a/0=1"));
    bench.put("a/x", "2").await;
    bench.restart_router();
    let router = &bench.router;
    let mut later = watch(router, "a/", Start::Token(&token)).await.expect("its own token");
    assert_eq!(events(&mut later, router, 1).await.0, ["a/x=2"]);
    let mut again = watch(router, "a/", Start::Token(&first)).await.expect("its own token");
    assert_eq!(events(&mut again, router, 10).await.0.len(), 10);
    let refusal = watch(router, "b/", Start::Token(&first)).await.map(drop).expect_err("others");
    assert_eq!(refusal.reason(), Reason::InvalidToken);
}

#[tokio::test]
async fn watcher_behind_the_change_log_is_reset() {
    let bench = Bench::new(2);
    begin(&bench.router).await;
    let mut watcher = watch(&bench.router, "a/", Start::Now).await.expect("it begins");
    let token = next(&mut watcher, &bench.router).await.token.expect("at once");
    for number in 0..200 {
        bench.put(&format!("a/{}", number % 50), &number.to_string()).await;
    }
    let router = &bench.router;
    assert_eq!(events(&mut watcher, router, 200).await.0.len(), 200);
    // The node buffers recent changes for as long as the shard has a watcher.
    drop(watcher);
    begin(router).await;
    let mut late = watch(router, "a/", Start::Token(&token)).await.expect("its own token");
    assert!(next(&mut late, router).await.reset);
    let mut state = Vec::new();
    loop {
        let message = next(&mut late, router).await;
        state.extend(message.state.into_iter().map(|item| item.key));
        if message.token.is_some() {
            break;
        }
    }
    assert_eq!(state.len(), 50);
    bench.put("a/0", "new").await;
    assert_eq!(events(&mut late, router, 1).await.0, ["a/0=new"]);
}

#[test]
fn node_without_replica_watches_by_asking_others() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let routers: Vec<_> = nodes.all().map(|node| nodes.router(node)).collect();
        for router in &routers {
            begin(router).await;
        }
        let until = Instant::now() + PATIENCE;
        let watcher = routers[0].watches().watch(below(""), false, Start::Now, until).await;
        let mut watcher = watcher.expect("all shards have a change log");
        next(&mut watcher, &routers[0]).await;
        let keys = nodes.one_each("k").await;
        let (all, _) = events(&mut watcher, &routers[0], keys.len()).await;
        let mut expected: Vec<_> =
            keys.iter().map(|key| format!("{0}={0}", key.as_str())).collect();
        expected.sort();
        assert_eq!(all, expected);
        drop((watcher, routers));
        nodes.end().await;
    });
}

/// Runs `work`, and counts how often it is woken.
async fn counted<T>(work: impl Future<Output = T>, woken: Arc<AtomicU32>) -> T {
    let mut work = pin!(work);
    let poll = |context: &mut Context<'_>| {
        woken.fetch_add(1, Ordering::Relaxed);
        work.as_mut().poll(context)
    };
    poll_fn(poll).await
}

#[tokio::test]
async fn change_wakes_only_matching_watchers() {
    let bench = Bench::new(3);
    begin(&bench.router).await;
    let mut witness = watch(&bench.router, "witness/", Start::Now).await.expect("it begins");
    let (mut watching, mut wakes) = (Vec::new(), Vec::new());
    for number in 0..50 {
        let watcher = watch(&bench.router, &format!("{number}/"), Start::Now).await;
        let (mut watcher, router) = (watcher.expect("it begins"), bench.router.clone());
        next(&mut watcher, &router).await;
        let woken = Arc::<AtomicU32>::default();
        wakes.push(Arc::clone(&woken));
        let wait = async move {
            next_message(&mut watcher, &router, None).await.expect("the watch continues").events
        };
        watching.push(tokio::spawn(counted(wait, woken)));
    }
    let counts = || wakes.iter().map(|woken| woken.load(Ordering::Relaxed)).collect::<Vec<_>>();
    bench.put("witness/first", "1").await;
    events(&mut witness, &bench.router, 1).await;
    let before = counts();
    for number in 0..100 {
        bench.put(&format!("witness/{number}"), "1").await;
    }
    events(&mut witness, &bench.router, 100).await;
    assert_eq!(counts(), before, "no other watcher is woken");
    bench.put("7/x", "1").await;
    let changes = watching.remove(7).await.expect("no panic");
    assert_eq!(changes.into_iter().map(told).collect::<Vec<_>>(), ["7/x=1"]);
    let (mut after, mut expected) = (counts(), before);
    assert!(after.remove(7) > expected.remove(7));
    assert_eq!(after, expected, "no other watcher is woken");
}

/// Writes to unwatched keys exceed what the feed and the change log retain. The idle watcher skips
/// those changes without needing a reset.
#[tokio::test]
async fn quiet_watcher_stays_near_the_last_change() {
    // The node keeps 4 MiB of the recent changes of each shard.
    let bench = Bench::new(16);
    let router = &bench.router;
    begin(router).await;
    let (busy, quiet) = (bench.key_in(0, "busy"), bench.key_in(0, "quiet"));
    let mut witness = watch(router, "busy/", Start::Now).await.expect("it begins");
    let mut watcher = watch(router, "quiet/", Start::Now).await.expect("it begins");
    next(&mut watcher, router).await;
    let mebibyte = "1".repeat(1 << 20);
    let mut change_others = async || {
        for value in [&mebibyte[..]; 6].into_iter().chain(["last"]) {
            bench.put(busy.as_str(), value).await;
        }
        events(&mut witness, router, 7).await;
        begin(router).await;
    };
    change_others().await;
    bench.put(quiet.as_str(), "1").await;
    let expected = format!("{}=1", quiet.as_str());
    assert_eq!(events(&mut watcher, router, 1).await.0, [expected]);
    change_others().await;
    let message = next_message(&mut watcher, router, Some(Instant::now()))
        .await
        .expect("the watch continues");
    let token = message.token.expect("it is asked for");
    drop((watcher, witness));
    bench.put(quiet.as_str(), "2").await;
    let mut later = watch(router, "quiet/", Start::Token(&token)).await.expect("its own token");
    let expected = format!("{}=2", quiet.as_str());
    assert_eq!(events(&mut later, router, 1).await.0, [expected]);
}

#[test]
#[ignore = "long"]
fn watcher_on_a_partitioned_node_gets_an_error() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        let routers: Vec<_> = nodes.all().map(|node| nodes.router(node)).collect();
        for router in &routers {
            begin(router).await;
        }
        let key = nodes.key_in(ShardId(0), "k");
        let filter = Arc::new(Filter::new(vec![key.clone()], &[], "", "").expect("it is a key"));
        for node in [nodes.leader(ShardId(0)), nodes.node_without_replica(ShardId(0))] {
            let router = &routers[node];
            let watcher =
                router.watches().watch(Arc::clone(&filter), false, Start::Now, within(PATIENCE));
            let mut watcher = watcher.await.expect("it begins");
            next(&mut watcher, router).await;
            nodes.cluster.network.isolate(node);
            let told = tokio::time::timeout(
                Duration::from_secs(15),
                next_message(&mut watcher, router, None),
            );
            let error = told.await.expect("before the next token").expect_err("it may be behind");
            assert_eq!(error.kind(), kvstore_core::error::Kind::Unavailable, "{error}");
            nodes.cluster.network.heal();
            tokio::time::sleep(Duration::from_secs(15)).await;
            nodes.store(node, vec![(key.clone(), json("1"))]).await;
            assert_eq!(events(&mut watcher, router, 1).await.0, [format!("{}=1", key.as_str())]);
        }
        drop(routers);
        nodes.end().await;
    });
}

#[test]
fn catching_up_from_a_lagging_replica_skips_no_change() {
    simulate(1, async || {
        let nodes = Nodes::start(wide(), 1).await;
        for node in nodes.all() {
            begin(&nodes.router(node)).await;
        }
        let key = nodes.key_in(ShardId(0), "k");
        let filter = Arc::new(Filter::new(vec![key.clone()], &[], "", "").expect("it is a key"));
        let router = nodes.router(nodes.node_without_replica(ShardId(0)));
        let watcher =
            router.watches().watch(Arc::clone(&filter), false, Start::Now, within(PATIENCE));
        let token = next(&mut watcher.await.expect("it begins"), &router).await.token;
        let token = token.expect("the first message has a token");
        tokio::time::sleep(Duration::from_secs(1)).await;

        let cluster = &nodes.cluster;
        let group = kvstore_db::raft::types::GroupId(0);
        let leader = nodes.leader(ShardId(0));
        let follower = cluster.holders(group).into_iter().find(|node| *node != leader);
        let follower = follower.expect("the shard has followers");
        let lagging = cluster.running(follower).expect("up").replica(group);
        set_apply_paused(&lagging, true);
        nodes.store(leader, vec![(key.clone(), json("1"))]).await;

        // The watch starts at the leader, and then reads the missed change from the follower.
        let redirect = |from, to| {
            let hint = Some(cluster.name(to).clone());
            router.shards()[0].route().is_not_served_by(cluster.name(from), hint);
        };
        redirect(follower, leader);
        let watcher = router.watches().watch(filter, false, Start::Token(&token), within(PATIENCE));
        let mut watcher = watcher.await.expect("its own token");
        redirect(leader, follower);

        let message = next(&mut watcher, &router).await;
        let events: Vec<_> = message.events.into_iter().map(told).collect();
        assert_eq!(events, [format!("{}=1", key.as_str())]);

        set_apply_paused(&lagging, false);
        drop((watcher, router, lagging));
        nodes.end().await;
    });
}

/// A transport may poll a stream once more and then stall, because its client stops reading.
#[tokio::test]
async fn stalled_watchers_do_not_block_other_initial_scans() {
    let bench = Bench::new(1);
    let router = &bench.router;
    begin(router).await;
    bench.put("a/1", "1").await;
    let mut watchers = Vec::new();
    for _ in 0..40 {
        watchers.push(watch(router, "a/", Start::State).await.expect("it begins"));
    }
    let mut stalled: Vec<_> =
        watchers.iter_mut().map(|it| Box::pin(next_message(it, router, None))).collect();
    for next in &mut stalled {
        drop(futures::poll!(next));
    }
    let mut watcher = watch(router, "a/", Start::State).await.expect("it begins");
    assert_eq!(next(&mut watcher, router).await.state.len(), 1);
}
