//! Test harness for simulated clusters. Clients send requests to the routers of random nodes, while
//! nodes crash, join, leave and are partitioned.
//!
//! The history of a few shared keys must be linearizable. `split` and `txn_clusters` add their own
//! clients and checks.
//!
//! `KVSTORE_SIM_SEEDS=n` runs more seeds, starting at `KVSTORE_SIM_FIRST`.
//! `KVSTORE_SIM_LOG=kvstore=debug` prints the nodes' logs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kvstore_core::command::{Operation, Txn};
use kvstore_core::error::Kind;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::{Cluster, Shape, disturb, shape};
use linz::{Action, Answer, History, Outcome as Seen, STATES_MAX, Verdict, check};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::nodes::{router_of, within};
use super::*;

/// The number of keys that all clients share. Their operation histories are checked for
/// linearizability.
pub(super) const SHARED: usize = 4;

/// Maximum number of seeds to try before an injected bug counts as undetected.
const SEEDS_OF_BUG: u64 = 40;

const OPERATIONS_MAX: usize = 50_000;

/// Maximum calls per virtual millisecond. A standalone node responds in zero virtual time, so a
/// client that never sleeps would stop the clock forever.
const CALLS_AT_ONCE_MAX: u32 = 1_000;

/// Time within which the cluster must converge once faults stop.
const SETTLED_WITHIN: Duration = Duration::from_mins(1);

/// Returns the seeds to run. `usual` is the default number of seeds, which the environment can
/// override.
pub(super) fn seeds(usual: u64) -> Range<u64> {
    let variable =
        |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = variable("KVSTORE_SIM_FIRST").unwrap_or(0);
    first..first + variable("KVSTORE_SIM_SEEDS").unwrap_or(usual)
}

/// Returns a random request timeout.
pub(super) fn limit(random: &mut StdRng) -> Duration {
    Duration::from_millis(random.random_range(50..4_000))
}

/// The state that all clients of a run share.
pub(super) struct Play<T> {
    pub(super) cluster: Arc<Cluster>,
    /// The router of each node that runs.
    pub(super) routers: Mutex<BTreeMap<usize, Router>>,
    pub(super) history: History,
    /// The next value to write. Values are unique.
    pub(super) next: AtomicU64,
    /// The virtual time of the last call in milliseconds, and the number of calls made during that
    /// millisecond.
    calls: Mutex<(u64, u32)>,
    over: AtomicBool,
    wrong: Mutex<Option<String>>,
    /// Test-specific state.
    pub(super) own: T,
}

impl<T: Default + Send + Sync + 'static> Play<T> {
    pub(super) async fn start(shape: Shape, seed: u64) -> Arc<Self> {
        let cluster = Cluster::new(shape, seed);
        let play = Arc::new(Self {
            cluster: Arc::clone(&cluster),
            routers: Mutex::default(),
            history: History::new(OPERATIONS_MAX),
            next: AtomicU64::new(1),
            calls: Mutex::default(),
            over: AtomicBool::new(false),
            wrong: Mutex::default(),
            own: T::default(),
        });
        let (of_play, slices) = (Arc::downgrade(&play), cluster.shape.groups);
        cluster.each_start(move |index, node| {
            let router = router_of(node, slices);
            node.answer_with(Arc::new(RemoteReadServer::new(router.clone())));
            let (node, left) = (Arc::downgrade(node), router.clone());
            tokio::spawn(async move {
                while node.upgrade().is_some() {
                    sleep(Duration::from_millis(250)).await;
                    left.transactions().end_left_transactions().await;
                }
            });
            if let Some(play) = of_play.upgrade() {
                play.routers.lock().insert(index, router);
            }
        });
        cluster.start_all().await.expect("empty disks that work");
        play
    }

    /// Records a violation, which ends the run.
    pub(super) fn report_violation(&self, what: String) {
        self.wrong.lock().get_or_insert(what);
    }

    /// The first violation that a client has reported.
    pub(super) fn violation(&self) -> Option<String> {
        self.wrong.lock().clone()
    }

    pub(super) fn is_wrong(&self) -> bool {
        self.wrong.lock().is_some()
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::SeqCst) || self.is_wrong()
    }

    /// Injects faults for `duration`, waits for the cluster to converge, and stops the `clients`.
    pub(super) async fn disturb(
        &self,
        seed: u64,
        duration: Duration,
        clients: Vec<JoinHandle<()>>,
    ) -> Option<String> {
        let mut wrong = disturb(&self.cluster, seed, duration).await;
        let deadline = Instant::now() + SETTLED_WITHIN;
        while wrong.is_none()
            && let Err(how) = self.cluster.check_converged()
        {
            if Instant::now() > deadline {
                wrong = Some(format!("the cluster does not converge: {how}"));
            }
            sleep(Duration::from_millis(20)).await;
        }
        self.over.store(true, Ordering::SeqCst);
        for client in clients {
            client.await.expect("no client panics");
        }
        wrong
    }

    /// Returns a violation that a client reported, or else any linearizability violation.
    pub(super) fn verdict(&self) -> Option<String> {
        if let Some(wrong) = self.wrong.lock().take() {
            return Some(wrong);
        }
        match check(&self.history, STATES_MAX) {
            Verdict::Linearizable => None,
            verdict => Some(format!("{verdict:?}")),
        }
    }

    fn count_call(&self) {
        let (now, mut calls) = (self.cluster.now_ms(), self.calls.lock());
        *calls = (now, if calls.0 == now { calls.1 + 1 } else { 1 });
        assert!(calls.1 <= CALLS_AT_ONCE_MAX, "a client calls without a pause");
    }

    /// Runs a request at a random node. A node that crashes does not answer.
    pub(super) async fn ask<A>(
        &self,
        random: &mut StdRng,
        request: impl AsyncFnOnce(Router) -> Result<A>,
    ) -> Result<A> {
        self.count_call();
        let present = self.cluster.present();
        let node = present[random.random_range(0..present.len())];
        let down = |reason| Error::new(reason, "the node is down");
        let Some(running) = self.cluster.running(node) else {
            return Err(down(Reason::NotServing));
        };
        let router =
            self.routers.lock().get(&node).cloned().expect("the node's router is registered");
        tokio::select! {
            biased;
            () = running.crashed.cancelled() => Err(down(Reason::OutcomeUnknown)),
            answer = request(router) => answer,
        }
    }

    /// Reads one of the shared keys.
    pub(super) async fn get(&self, client: u32, random: &mut StdRng) {
        let name = format!("shared-{}", random.random_range(0..SHARED));
        let Some(call) = self.history.call(client, &name, Action::Get, self.cluster.now_ms())
        else {
            return;
        };
        let limit = limit(random);
        // Multi-key reads take a different code path.
        let many = random.random_ratio(1, 3);
        let found = self.ask(random, async |router: Router| {
            let fresh = Freshness::Linearizable;
            if many {
                let items =
                    router.read_keys(vec![key(&name)], 1 << 20, fresh, within(limit)).await?;
                return Ok(items.into_iter().next().map(|item| (item.value, item.version)));
            }
            let found = router.read_key(name.as_bytes(), fresh, within(limit)).await?;
            Ok(found.map(|document| (Some(document.value), document.version)))
        });
        let seen = match found.await {
            Ok(Some((value, version))) => {
                let text = text(&value.expect("values were asked for"));
                let number = text.parse().expect("clients store numbers");
                Seen::Ok(Answer::Found(linz::Value(number), linz::Version(version.0)))
            }
            Ok(None) => Seen::Ok(Answer::Missing),
            Err(_) => Seen::Failed,
        };
        self.history.returns(call, seen, self.cluster.now_ms());
    }

    /// Puts or deletes one of the shared keys, sometimes with a request id and retries.
    pub(super) async fn change(&self, client: u32, random: &mut StdRng) {
        let name = format!("shared-{}", random.random_range(0..SHARED));
        let number = self.next.fetch_add(1, Ordering::SeqCst);
        let removes = random.random_ratio(1, 5);
        let action = if removes { Action::delete() } else { Action::put(linz::Value(number)) };
        let Some(call) = self.history.call(client, &name, action, self.cluster.now_ms()) else {
            return;
        };
        let request_id =
            random.random::<bool>().then(|| RequestId::new(&format!("id-{number}"))).flatten();
        let tries = if request_id.is_some() { 5 } else { 1 };
        let mut seen = Seen::Failed;
        for _ in 0..tries {
            let limit = limit(random);
            let answer = self.ask(random, async |router: Router| {
                let (key, id) = (key(&name), request_id.clone());
                if removes {
                    let deleted = router.delete(key, None, id, within(limit))?.await?;
                    return Ok(Answer::Deleted(deleted));
                }
                let value = json(&number.to_string());
                let put = Put { key, value, ttl: None, if_version: None, request_id: id };
                let version = router.put(put, within(limit))?.await?;
                Ok(Answer::Stored(linz::Version(version.0)))
            });
            match answer.await {
                Ok(answer) => {
                    seen = Seen::Ok(answer);
                    break;
                }
                Err(error) if error.kind() == Kind::Unknown => seen = Seen::Unknown,
                Err(_) => {}
            }
        }
        self.history.returns(call, seen, self.cluster.now_ms());
    }
}

/// Returns a client's seeded random number generator.
pub(super) fn choices(client: u32, seed: u64) -> StdRng {
    StdRng::seed_from_u64(seed ^ (u64::from(client) << 32))
}

pub(super) fn get(key: Key) -> Operation {
    Operation::Get { key }
}

pub(super) fn put_text(key: Key, text: &str) -> Operation {
    Operation::Put { key, value: json(text), ttl: None }
}

pub(super) fn always(operations: Vec<Operation>) -> Txn {
    Txn { operations, found_bytes_max: 1 << 20, ..Txn::default() }
}

/// Returns a random cluster shape that has several shards or will be split.
pub(super) fn random_shape(random: &mut StdRng) -> Shape {
    let whole = random.random_ratio(1, 4);
    Shape {
        founders: random.random_range(if whole { 1..=3 } else { 3..=4 }),
        spares: random.random_range(2..=3),
        replication_factor: random.random_range(1..=3),
        groups: random.random_range(2..=5),
        whole,
        large_memtables: random.random(),
        follower_reads: random.random_ratio(3, 4),
        ..shape()
    }
}

/// Asserts that `run` detects the injected `bug` with at least one seed. `known` is the seed to try
/// first.
pub(super) fn is_caught(bug: Bug, known: u64, run: fn(u64) -> Option<String>) {
    let seeds = std::iter::once(known).chain((0..SEEDS_OF_BUG).filter(|seed| *seed != known));
    let found = (1..).zip(seeds).find_map(|(tried, seed)| {
        let wrong = injected_bugs::with(bug, || run(seed));
        Some((seed, tried, wrong?))
    });
    let Some((seed, tried, how)) = found else {
        panic!("{bug:?} was not caught within {SEEDS_OF_BUG} seeds");
    };
    let how: String = how.chars().take(300).collect();
    println!("{bug:?} was caught by seed {seed}, {tried} tried: {how}");
}
