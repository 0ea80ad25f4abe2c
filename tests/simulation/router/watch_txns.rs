//! A watch has each cross-shard transaction entirely or not at all at every token, also while transactions
//! keep overlapping.

use std::cell::Cell;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::{join, join_all};
use kvstore_core::command::{
    Commit, CommitDecision, DetailedStep, PRIMARY_POSITION, ParticipantResults, Prepare, Txn,
    TxnId, TxnStep, TxnStepResult,
};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_db::state_machine::EventKind;
use kvstore_simulator::{PATIENCE, simulate};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::nodes::{Nodes, wide, within};
use super::txn_scenarios::step;
use super::*;

const WRITERS: u64 = 8;
const BATCHES: u64 = 25;
const PRIMARY: ShardId = ShardId(0);

type Check<T = ()> = std::result::Result<T, String>;

async fn start_nodes(seed: u64) -> Nodes {
    let nodes = Nodes::start(wide(), seed).await;
    let limits = ChangeLogLimits { time: Duration::from_mins(10), bytes: 64 << 20 };
    for node in nodes.all() {
        for shard in nodes.router(node).shards() {
            shard.keep_history(limits, async { None }).await.expect("the change log starts");
        }
    }
    nodes
}

async fn watch(router: &Router, filter: &Arc<Filter>, start: Start<'_>) -> Watcher {
    let watcher = router.watches().watch(Arc::clone(filter), false, start, within(PATIENCE));
    watcher.await.expect("the watch starts")
}

/// Writes atomic batches of up to four of `keys`. Each value has the batch's number, and lists its keys.
async fn write_batches(router: Router, keys: &[Key], writer: u64, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed * WRITERS + writer);
    for number in writer * BATCHES..(writer + 1) * BATCHES {
        let count = random.random_range(1..=4);
        let chosen: Vec<_> = keys.sample(&mut random, count).collect();
        let names: Vec<_> = chosen.iter().map(|key| key.as_str()).collect();
        let value = json(&serde_json::to_string(&(number, names)).expect("JSON"));

        let entries = chosen.into_iter().map(|key| (key.clone(), value.clone())).collect();
        let stored =
            router.put_all(entries, None, None, within(PATIENCE)).expect("the write is admitted");
        stored.await.expect("the write does not starve");
    }
}

/// A consumer that resumes on another node after every few messages.
struct Consumer<'a> {
    nodes: &'a Nodes,
    filter: Arc<Filter>,
    versions: BTreeMap<Key, Version>,
    token: Option<String>,
    /// The number of tokens that have listed changes ahead of their positions.
    reordered: usize,
}

impl Consumer<'_> {
    /// Applies the messages of one watch. Returns false if it was idle.
    async fn follow(&mut self, node: usize, messages: usize) -> Check<bool> {
        let router = self.nodes.router(node % self.nodes.all().len());
        let start = self.token.as_deref().map_or(Start::Now, Start::Token);
        let mut watcher = watch(&router, &self.filter, start).await;

        let mut has_events = false;
        for _ in 0..messages {
            let until = Some(within(Duration::from_secs(1)));
            let message =
                next_message(&mut watcher, &router, until).await.expect("the watch continues");
            has_events |= !message.events.is_empty();
            self.apply(message)?;
        }
        Ok(has_events)
    }

    fn apply(&mut self, message: WatchMessage) -> Check {
        assert!(!message.reset, "all changes are retained");
        let mut batches = BTreeMap::<String, usize>::new();
        for event in message.events {
            let EventKind::Put { value, .. } = &event.kind else { panic!("{event:?}") };
            *batches.entry(text(value)).or_default() += 1;
            let previous = self.versions.insert(event.key, event.version);
            assert!(
                previous < Some(event.version),
                "the changes of a key arrive once and in order"
            );
        }

        for (batch, delivered) in batches {
            let (_, names): (u64, Vec<String>) = serde_json::from_str(&batch).expect("a batch");
            if names.iter().filter(|name| self.filter.contains(&key(name))).count() != delivered {
                return Err(format!("a message has {delivered} keys of {batch}"));
            }
        }

        let token = message.token.expect("every message has a token");
        self.reordered += usize::from(URL_SAFE_NO_PAD.decode(&token).expect("base64url")[0] == 3);
        self.token = Some(token);
        Ok(())
    }
}

/// Runs consumers during overlapping batches. With `is_resumed`, each must end with the stored versions.
/// Otherwise each watch starts now. Returns the number of tokens with reordered changes.
fn consume_batches(seed: u64, is_resumed: bool) -> Check<usize> {
    simulate(seed, async || {
        let nodes = start_nodes(seed).await;
        let names = (0..6).flat_map(|number| [format!("a/{number}"), format!("b/{number}")]);
        let in_all_shards =
            |name: String| nodes.shards().map(|it| nodes.key_in(it, &name)).collect::<Vec<_>>();
        let keys: Vec<_> = names.flat_map(in_all_shards).collect();

        // The last filter leaves out the primary shard of many batches.
        let others = nodes
            .shards()
            .skip(1)
            .flat_map(|it| ["a/0", "a/1", "b/0"].map(|name| nodes.key_in(it, name)));
        let filters =
            [(Vec::new(), vec![]), (Vec::new(), vec!["a/".to_owned()]), (others.collect(), vec![])]
                .map(|(keys, prefixes)| {
                    Arc::new(Filter::new(keys, &prefixes, "", "").expect("a filter"))
                });

        let mut consumers = Vec::new();
        for filter in filters {
            let mut consumer = Consumer {
                nodes: &nodes,
                filter,
                versions: BTreeMap::new(),
                token: None,
                reordered: 0,
            };
            consumer.follow(0, 1).await?;
            consumers.push(consumer);
        }

        let is_writing = Cell::new(true);
        let writes = async {
            let router =
                |writer| nodes.router(usize::try_from(writer).expect("small") % nodes.all().len());
            join_all((0..WRITERS).map(|it| write_batches(router(it), &keys, it, seed))).await;
            is_writing.set(false);
        };
        let reads = consumers.iter_mut().map(async |consumer| {
            for round in 0.. {
                let was_writing = is_writing.get();
                consumer.token.take_if(|_| !is_resumed);
                if !consumer.follow(round, 2 + round % 5).await? && !was_writing {
                    break;
                }
            }
            Check::Ok(())
        });
        let result = join(writes, join_all(reads)).await.1.into_iter().collect::<Check>();

        let stored = nodes.get_all(0, &keys).await.expect("the keys are readable");
        for consumer in consumers.iter().filter(|_| is_resumed && result.is_ok()) {
            let watched = stored.iter().filter(|item| consumer.filter.contains(&item.key));
            assert_eq!(consumer.versions, watched.map(|it| (it.key.clone(), it.version)).collect());
        }
        let reordered = consumers.into_iter().map(|consumer| consumer.reordered).sum();
        nodes.end().await;
        result.map(|()| reordered)
    })
}

#[test]
fn every_message_has_whole_transactions() {
    let reordered: usize =
        (0..4).map(|seed| consume_batches(seed, true).expect("none is torn")).sum();
    assert!(reordered > 0, "some tokens lie within the overlap of transactions");
    assert!(injected_bugs::with(Bug::TornTxnInWatch, || consume_batches(0, true)).is_err());
}

#[test]
fn watch_from_now_starts_between_transactions() {
    for seed in 0..4 {
        consume_batches(seed, false).expect("none is torn");
    }
    let is_torn =
        |seed| injected_bugs::with(Bug::TornWatchStart, || consume_batches(seed, false)).is_err();
    assert!((0..4).any(is_torn));
}

/// Commits a batch of two keys, and leaves the participant prepared. Returns that shard and its Finish.
async fn commit_without_finish(nodes: &Nodes) -> (ShardId, TxnStep) {
    let (id, other, node) = (TxnId(1), ShardId(1), nodes.leader(PRIMARY));
    let (router, primary) =
        (nodes.router(node), nodes.cluster.running(node).expect("up").replica(GroupId(PRIMARY.0)));
    let not_after = primary.now().saturating_add(Duration::from_secs(10));
    let part = |shard| Txn::of_batch(vec![(nodes.key_in(shard, "k"), json("1"))], None);

    let prepare =
        TxnStep::Prepare(Prepare { id, age: 1, home: PRIMARY, not_after, part: part(other) });
    let prepared = router.transactions().take_txn_step(other, prepare, within(PATIENCE)).await;
    let Ok(Ok(DetailedStep {
        result: TxnStepResult::Prepared { vote, .. },
        next_change: Some(position),
        ..
    })) = prepared.map(DetailedStep::try_from)
    else {
        panic!("the participant reports its position")
    };

    let positions = vec![(other, position.get()), (PRIMARY, PRIMARY_POSITION)];
    let rest =
        ParticipantResults { lists: [vec![None], Vec::new()], positions, ..Default::default() };
    let votes = vec![(other, vote)];
    let commit =
        Commit { id, age: 1, not_after, fingerprint: [0; 16], votes, part: part(PRIMARY), rest };
    step(&router, PRIMARY, TxnStep::Commit(commit)).await;

    let decided = Some(CommitDecision { succeeded: true, vote, positions: Vec::new() });
    (other, TxnStep::Finish { id, decided })
}

#[test]
fn transaction_waits_for_a_part_that_a_reader_or_a_leader_finishes() {
    for is_read in [true, false] {
        simulate(0, async || {
            let nodes = start_nodes(0).await;
            let (router, all) = (
                nodes.router(0),
                Arc::new(Filter::new(Vec::new(), &[], "", "").expect("all keys")),
            );
            let mut watcher = watch(&router, &all, Start::Now).await;
            next_message(&mut watcher, &router, None).await.expect("the first token");

            let (other, _) = commit_without_finish(&nodes).await;
            let until = Some(within(Duration::from_secs(6)));
            assert_eq!(
                next_message(&mut watcher, &router, until).await.expect("a token").events,
                []
            );

            if is_read {
                nodes.get(0, &nodes.key_in(other, "k")).await.expect("the key is readable");
            } else {
                // A leader judges the age of a lock by its shard's clock.
                sleep(Duration::from_secs(1)).await;
                nodes.router(nodes.leader(other)).transactions().end_left_transactions().await;
            }
            assert_eq!(
                next_message(&mut watcher, &router, None).await.expect("events").events.len(),
                2
            );
            nodes.end().await;
        });
    }
}

#[test]
fn watcher_resets_if_a_part_never_arrives() {
    simulate(0, async || {
        let nodes = start_nodes(0).await;
        let (router, all) =
            (nodes.router(0), Arc::new(Filter::new(Vec::new(), &[], "", "").expect("all keys")));
        let mut watcher = watch(&router, &all, Start::Now).await;
        let (other, unmarked_finish) = commit_without_finish(&nodes).await;
        step(&router, other, unmarked_finish).await;

        let started = Instant::now();
        while !next_message(&mut watcher, &router, None).await.expect("the watch continues").reset {
            assert!(started.elapsed() < Duration::from_mins(2), "the watcher is stuck");
        }
        nodes.end().await;
    });
}
