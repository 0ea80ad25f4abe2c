//! Watchers mirror the store while nodes crash, join and leave, and shards move or split.
//!
//! Writers increment two keys of one shard in one transaction. A mirror often switches nodes, and
//! resumes from its last token. It checks that:
//!
//! * after a token, each increment arrives once and in order;
//! * at each token, both keys of a pair are equal;
//! * at the end, the mirror equals the store.

use std::collections::BTreeMap;

use kvstore_core::command::{ChangeLogUpdate, Operation};
use kvstore_db::injected_bugs::Bug;
use kvstore_db::state_machine::EventKind;
use kvstore_simulator::{PATIENCE, simulate};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::harness::{self, always, choices, is_caught, limit, random_shape, seeds};
use super::nodes::within;
use super::*;

type Play = harness::Play<()>;
type Counts = BTreeMap<Key, u64>;

fn count(value: &Value) -> u64 {
    text(value).parse().expect("writers count")
}

/// A copy of the store's contents at the position of the last watch resume token.
#[derive(Default)]
struct Mirror {
    counts: Counts,
    token: Option<String>,
    /// The number of events that were checked for order. Events are checked only once the watch has
    /// delivered a resume token.
    events: usize,
}

impl Play {
    /// Two keys of each shard.
    fn pairs(&self) -> Vec<[Key; 2]> {
        let shards = self.cluster.shape.groups;
        let key_in = |shard, name| {
            let mut keys = (0..).map(|number| key(&format!("{name}/{number}")));
            keys.find(|key| shard_of(key.as_bytes(), shards).0 == shard).expect("there is one")
        };
        (0..shards).map(|shard| ["a", "b"].map(|name| key_in(shard, name))).collect()
    }

    /// Starts the change log of each shard that has none, as its leader does on a real node.
    async fn begin_histories(&self, random: &mut StdRng) {
        let begun = self.ask(random, async |router: Router| {
            for shard in router.shards() {
                let change = Change::History(ChangeLogUpdate {
                    is_whole: true,
                    ..ChangeLogUpdate::default()
                });
                let ticket = shard.propose_command(Command::from(change))?;
                wait(ticket, within(Duration::from_secs(1))).await?;
            }
            Ok(())
        });
        // Ignore errors, because the next call tries again.
        let _ = begun.await;
    }

    async fn count_pairs(self: Arc<Self>, mut random: StdRng) {
        let pairs = self.pairs();
        self.begin_histories(&mut random).await;
        while !self.is_over() {
            if random.random_ratio(1, 40) {
                self.begin_histories(&mut random).await;
            }
            let first = random.random_range(0..pairs.len());
            let keys = pairs[first..].iter().take(random.random_range(1..=2)).flatten();
            let txn = always(keys.map(|key| Operation::Add { key: key.clone(), by: 1 }).collect());
            let limit = within(limit(&mut random));
            // A failed transaction is still atomic, so the error does not matter.
            let _ = self
                .ask(&mut random, async |it: Router| it.transactions().txn(txn, None, limit)?.await)
                .await;
            sleep(Duration::from_millis(random.random_range(1..30))).await;
        }
    }

    /// Updates `mirror` from a short watch on one node. Changes received after the last resume
    /// token are discarded.
    async fn follow(&self, mirror: &mut Mirror, random: &mut StdRng) {
        let (pairs, until) = (self.pairs(), within(limit(random) / 10));
        let filter = Arc::new(Filter::new(pairs.concat(), &[], "", "").expect("they are keys"));
        let followed = self.ask(random, async |router: Router| {
            let start = mirror.token.as_deref().map_or(Start::State, Start::Token);
            let mut watcher = router.watches().watch(filter, false, start, until).await?;
            let (mut counts, mut is_exact) = (mirror.counts.clone(), mirror.token.is_some());
            while Instant::now() < until {
                let message = next_message(&mut watcher, &router, Some(until)).await?;
                if message.reset {
                    (counts, is_exact) = (Counts::new(), false);
                }
                counts.extend(counts_of(message.state));
                for event in message.events {
                    let EventKind::Put { value, .. } = &event.kind else { panic!("{event:?}") };
                    let before = counts.insert(event.key.clone(), count(value)).unwrap_or(0);
                    if is_exact && count(value) != before + 1 {
                        self.report_violation(format!("{event:?} follows {before}"));
                    }
                    mirror.events += usize::from(is_exact);
                }
                if message.token.is_some() {
                    if pairs.iter().any(|[one, other]| counts.get(one) != counts.get(other)) {
                        self.report_violation(format!(
                            "a token is in the middle of a transaction: {counts:?}"
                        ));
                    }
                    (mirror.counts, mirror.token, is_exact) = (counts.clone(), message.token, true);
                }
            }
            Ok(())
        });
        // After an error the mirror resumes on another node.
        let _ = tokio::time::timeout(Duration::from_secs(2), followed).await;
        sleep(Duration::from_millis(10)).await;
    }

    /// Applies watch events until the mirror equals the store. Returns the difference if the mirror
    /// never catches up.
    async fn catch_up(&self, mirror: &mut Mirror, random: &mut StdRng) -> Option<String> {
        let deadline = within(PATIENCE);
        loop {
            self.begin_histories(random).await;
            self.follow(mirror, random).await;
            let stored = self.ask(random, async |router: Router| {
                router
                    .read_keys(self.pairs().concat(), 1 << 20, Freshness::Linearizable, deadline)
                    .await
            });
            let stored = stored.await.map(counts_of);
            if stored.as_ref().is_ok_and(|stored| *stored == mirror.counts) {
                return None;
            }
            if Instant::now() > deadline {
                return Some(format!("the mirror has {:?}, the store {stored:?}", mirror.counts));
            }
        }
    }
}

fn counts_of(items: Vec<ReadItem>) -> Counts {
    items.into_iter().map(|item| (item.key, count(&item.value.expect("a value")))).collect()
}

/// Runs one seed. Returns any violation, and the number of events that the long-lived mirror
/// checked.
fn run(seed: u64) -> (Option<String>, usize) {
    simulate(seed, async || {
        let mut random = StdRng::seed_from_u64(seed);
        let play = Play::start(random_shape(&mut random), seed).await;
        let writer = |client| tokio::spawn(Arc::clone(&play).count_pairs(choices(client, seed)));
        let disturbed = play.disturb(seed, Duration::from_secs(8), (1..4).map(writer).collect());
        let mut mirror = Mirror::default();
        let followed = async {
            while !play.is_over() {
                play.follow(&mut mirror, &mut random).await;
                play.follow(&mut Mirror::default(), &mut random).await;
            }
        };
        let (wrong, ()) = futures::future::join(disturbed, Box::pin(followed)).await;
        let differs = Box::pin(play.catch_up(&mut mirror, &mut random)).await;
        play.cluster.end().await;
        (play.verdict().or(wrong).or(differs), mirror.events)
    })
}

#[test]
#[ignore = "long"]
fn mirror_under_faults_equals_the_store() {
    let mut events = 0;
    for seed in seeds(3) {
        let (wrong, checked) = run(seed);
        assert_eq!(wrong, None, "KVSTORE_SIM_FIRST={seed} KVSTORE_SIM_SEEDS=1 repeats it");
        events += checked;
    }
    println!("{events} events were checked");
    assert!(events > 50 * seeds(3).count(), "only {events} events were checked");
}

#[test]
#[ignore = "long"]
fn token_in_the_middle_of_a_transaction_is_caught() {
    is_caught(Bug::EarlyToken, 1, |seed| run(seed).0);
}
