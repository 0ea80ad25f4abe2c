//! Tests watchers and resume tokens that cross the switches of reshardings.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::{join, join_all};
use kvstore_core::cluster::{KeyGroups, ShardLayout};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::{PATIENCE, wait};
use tokio::time::sleep;

use super::nodes::within;
use super::resharding_races::{Race, keys};
use super::*;

/// What a watcher has received.
#[derive(Default)]
struct Received {
    resets: usize,
    scanned: usize,
    events: Vec<(Key, Version)>,
    token: String,
}

impl Received {
    /// Asserts that there were `count` events, in the order of each key's versions, and nothing else.
    #[track_caller]
    fn assert_only_events(&self, count: usize) {
        assert_eq!((self.resets, self.scanned, self.events.len()), (0, 0, count), "wrong events");

        let mut events = self.events.clone();
        events.sort_by(|left, right| left.0.cmp(&right.0));
        assert!(events.is_sorted_by(|left, right| left < right), "{events:?}");
    }
}

fn below(prefix: &str) -> Arc<Filter> {
    Arc::new(Filter::new(Vec::new(), &[prefix.to_owned()], "", "").expect("a prefix"))
}

async fn watch(router: &Router, prefix: &str, start: Start<'_>) -> Watcher {
    router.watches().watch(below(prefix), false, start, within(PATIENCE)).await.expect("starts")
}

/// Reads for `seconds` of virtual time.
async fn receive(watcher: &mut Watcher, router: &Router, seconds: u64) -> Received {
    let until = within(Duration::from_secs(seconds));
    let mut received = Received::default();
    while tokio::time::Instant::now() < until {
        let message =
            next_message(watcher, router, Some(until)).await.expect("the watch continues");
        received.resets += usize::from(message.reset);
        received.scanned += message.state.len();
        received.events.extend(message.events.into_iter().map(|event| (event.key, event.version)));
        received.token = message.token.unwrap_or_default();
    }
    received
}

async fn read_from(router: &Router, prefix: &str, start: Start<'_>) -> Received {
    receive(&mut watch(router, prefix, start).await, router, 1).await
}

#[test]
fn watcher_of_1024_keys_gets_one_event_for_one_put_after_a_switch() {
    Race::run(async |race| {
        let router = race.router(1);
        race.store(&keys("k", 1_024)).await;
        let mut watcher = watch(&router, "k", Start::State).await;
        assert_eq!(receive(&mut watcher, &router, 1).await.scanned, 1_024);

        let operator = async {
            race.reshard(1, 2).await;
            race.store(&keys("k", 1)).await;
            tokio::time::Instant::now()
        };
        let (stored_at, message) = join(operator, next_message(&mut watcher, &router, None)).await;
        assert!(stored_at.elapsed() < Duration::from_millis(500), "no long poll delays the event");

        let message = message.expect("the watch continues");
        assert_eq!((message.reset, message.state.len(), message.events.len()), (false, 0, 1));
        receive(&mut watcher, &router, 1).await.assert_only_events(0);
    });
}

#[test]
fn stalled_watchers_and_tokens_cross_several_switches() {
    Race::run(async |race| {
        let router = race.router(1);
        race.store(&keys("g/k", 8)).await;
        let mut stalled = watch(&router, "g/", Start::Now).await;

        let snapshot = router.snapshots().snapshot(within(PATIENCE)).await.expect("taken");
        let of_snapshot = snapshot.watch_token(&router, &below("g/")).expect("joined");
        let of_watcher = stalled.current_token(&router);

        // With key groups, the watch needs only one shard.
        let key_groups = Some(KeyGroups { delimiter: '/', segments: 1 });
        let mut tokens = Vec::new();
        for layout in [
            ShardLayout::ungrouped(1),
            ShardLayout { shards: 4, key_groups },
            ShardLayout { shards: 3, key_groups },
        ] {
            race.store(&keys("g/k", 8)).await;
            tokens.push(read_from(&router, "g/", Start::Now).await.token);
            race.reshard_to(1, layout).await;
        }
        race.store(&keys("g/k", 8)).await;

        // The feeds free their buffers meanwhile.
        sleep(Duration::from_secs(6)).await;
        receive(&mut stalled, &router, 1).await.assert_only_events(32);

        tokens.extend([of_snapshot, of_watcher].map(|token| token.expect("a token")));
        for (token, count) in tokens.iter().zip([24, 16, 8, 32, 32]) {
            read_from(&race.router(2), "g/", Start::Token(token)).await.assert_only_events(count);
        }
    });
}

/// Converts the token of a watch of one shard to format 1, which has no checksums of positions.
fn in_format_1(token: &str) -> String {
    let mut bytes = URL_SAFE_NO_PAD.decode(token).expect("a token is base64url");
    bytes.truncate(bytes.len() - 2 * size_of::<u32>());
    bytes[0] = 1;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    URL_SAFE_NO_PAD.encode(bytes)
}

#[test]
fn token_of_format_1_crosses_a_switch() {
    Race::run(async |race| {
        race.reshard(1, 1).await;
        race.store(&keys("k", 8)).await;
        let token = in_format_1(&read_from(&race.router(1), "k", Start::Now).await.token);

        race.store(&keys("k", 8)).await;
        race.reshard(1, 3).await;
        race.store(&keys("k", 8)).await;
        read_from(&race.router(2), "k", Start::Token(&token)).await.assert_only_events(16);
    });
}

#[test]
#[should_panic(expected = "wrong events")]
fn skipped_start_of_a_target_is_found() {
    injected_bugs::with(Bug::SkippedTargetHead, stalled_watchers_and_tokens_cross_several_switches);
}

/// The node also misses a whole layout, and resumes a token of a layout that it does not know.
#[test]
fn watchers_of_a_lagging_node_share_the_changes_that_it_has_missed() {
    Race::run(async |race| {
        let router = race.router(2);
        let mut watchers = join_all((0..50).map(|_| watch(&router, "k", Start::Now))).await;

        race.0.cluster.network.isolate(2);
        sleep(Duration::from_secs(3)).await;
        for shards in [2, 1] {
            race.store(&keys("k", 1)).await;
            race.reshard(0, shards).await;
        }
        let newer = read_from(&race.router(0), "k", Start::Now).await.token;
        race.store(&keys("k", 1)).await;

        race.0.cluster.network.heal();
        let resumed = async {
            loop {
                let start = router.watches().watch(
                    below("k"),
                    false,
                    Start::Token(&newer),
                    within(PATIENCE),
                );
                match start.await {
                    Ok(mut watcher) => break receive(&mut watcher, &router, 2).await,
                    Err(_) => sleep(Duration::from_millis(1)).await,
                }
            }
        };

        // Equal hashes show that the changes were read and decoded only once.
        let next_hash = async |watcher: &mut Watcher| {
            let until = within(PATIENCE);
            loop {
                assert!(tokio::time::Instant::now() < until, "wrong events");
                match watcher.next_update(&router, Some(until)).await {
                    Ok(WatchUpdate::Changes(batch)) if batch.events > 0 => break batch.key_hash(),
                    Ok(update) => assert!(!update.into_message().reset),
                    Err(_) => sleep(Duration::from_millis(1)).await,
                }
            }
        };
        let live = async {
            for _ in 0..3 {
                let hashes = join_all(watchers.iter_mut().map(&next_hash)).await;
                assert_eq!(BTreeSet::from_iter(hashes).len(), 1);
            }
        };
        join(resumed, live).await.0.assert_only_events(1);
    });
}

#[test]
fn watcher_finishes_a_retired_log_that_needs_several_messages() {
    Race::run(async |race| {
        let router = race.router(0);
        let token = read_from(&router, "k", Start::Now).await.token;
        let large = format!("\"{}\"", "x".repeat(600 << 10));
        for key in (0..3).flat_map(|position| race.keys_in(position, "k", 1)) {
            let stored = router.put(put(key.as_str(), &large), within(PATIENCE));
            stored.expect("proposed").await.expect("stored");
            race.store(&[key]).await;
        }

        race.reshard(0, 2).await;
        read_from(&router, "k", Start::Token(&token)).await.assert_only_events(6);
    });
}

#[test]
#[should_panic(expected = "wrong events")]
fn skipped_end_of_a_retired_log_is_found() {
    injected_bugs::with(
        Bug::SkippedRetiredLog,
        watcher_finishes_a_retired_log_that_needs_several_messages,
    );
}

#[test]
fn scan_continues_across_a_switch_and_withholds_the_token() {
    Race::run(async |race| {
        let router = race.router(1);
        race.store(&keys("k", 1_024)).await;
        let mut watcher = watch(&router, "k", Start::State).await;
        let mut scanned =
            next_message(&mut watcher, &router, None).await.expect("a page").state.len();

        race.store(&keys("k", 4)).await;
        race.reshard(1, 2).await;
        race.store(&keys("k", 4)).await;

        let mut events = 0;
        let mut token = None;
        while token.is_none() {
            let message =
                next_message(&mut watcher, &router, None).await.expect("the watch continues");
            assert!(!message.reset);
            scanned += message.state.len();
            events += message.events.len();
            token = message.token;
        }
        assert_eq!((scanned, events), (1_024, 8));
    });
}

#[test]
fn only_a_token_at_the_final_positions_outlives_the_retired_logs() {
    Race::run(async |race| {
        let router = race.router(0);
        let sources = router.base_route().current_groups().expect("joined");
        let behind = read_from(&router, "k", Start::Now).await.token;
        race.store(&keys("k", 8)).await;
        let at_the_end = read_from(&router, "k", Start::Now).await.token;
        race.reshard(0, 2).await;
        race.store(&keys("k", 1)).await;

        let running = race.0.cluster.running(0).expect("up");
        let expired = running.node.meta().change(|state| {
            state.age_retired_logs(sources, None);
            Ok(())
        });
        expired.await.expect("committed");
        wait("the retired logs are erased", || running.node.retired_logs.retired_log_bytes() == 0)
            .await;

        read_from(&router, "k", Start::Token(&at_the_end)).await.assert_only_events(1);
        let received = read_from(&router, "k", Start::Token(&behind)).await;
        assert_eq!((received.resets, received.scanned), (1, 8));
    });
}
