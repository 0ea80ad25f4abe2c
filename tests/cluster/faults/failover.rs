//! Measures how long writes stall when a shard loses its leader.
//!
//! Each shard has one writer, which writes continuously with short deadlines to any responsive
//! node. A stall is the longest time without a successful write, from the signal to the leader until
//! a write succeeds that was sent after the leader's exit.
//!
//! Real time depends on the machine's load, so only `benches/time-limits` enforces the limits here.
//! The simulations `node::failover` and `everything::failover` assert them in virtual time.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kvstore_db::router::shard_of;
use linz::{Action, Outcome, Value};
use tokio::task::JoinSet;

use crate::harness::report_time;
use crate::support::client::Client;
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;
use crate::support::statistics::Distribution;
use crate::{WAIT_TIMEOUT, rounds};

/// Time limit of a write. The client then tries the next node.
const DEADLINE: Duration = Duration::from_millis(300);

/// Delay before retrying a failed attempt.
const AGAIN_AFTER: Duration = Duration::from_millis(5);

/// Minimum number of rounds for a meaningful p99.
const MIN_ROUNDS_FOR_P99: usize = 50;

/// Limits on the p99 write stall: for a killed leader (with default timeouts), and for a leader
/// that is stopped gracefully.
const KILLED_P99_MAX: Duration = Duration::from_millis(500);
const STOPPED_P99_MAX: Duration = Duration::from_millis(300);

/// How long the leaders serve before each kill. A leader waives its lease within a heartbeat interval
/// of its election, and until then a failover has to wait for the lease to expire.
const TERM_AGE_MIN: Duration = Duration::from_millis(500);

/// Part of the line that a node logs if it campaigns on a crash hint without waiting for a lease.
const EARLY_ELECTION: &str = "waived=true";

/// A loaded machine can make any single failover fall back to the election timeout, so the test kills
/// leaders until one is replaced early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_triggers_an_early_election() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole()).await;

    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !cluster.nodes.iter().any(|node| node.has_logged(EARLY_ELECTION)) {
        assert!(Instant::now() < deadline, "every election waited for the timeout");
        cluster.heal().await;
        tokio::time::sleep(TERM_AGE_MIN).await;

        if let Some(leader) = cluster.leader_of(0).await {
            cluster.kill_node(leader);
            cluster.kvstore_until_ok(&["put", "key", "1"]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn writes_resume_after_a_leader_is_killed() {
    let gaps = measure("failover, kill -9", async |cluster, node| cluster.kill_node(node)).await;
    report_p99(&gaps, KILLED_P99_MAX);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_hardly_stop_when_a_leader_is_stopped() {
    let gaps = measure("failover, SIGTERM", async |cluster, node| {
        let status = cluster.stop_node(node).await;
        assert_eq!(status.code(), Some(0));
    });
    report_p99(&gaps.await, STOPPED_P99_MAX);
}

fn report_p99(gaps: &Distribution, p99_max: Duration) {
    if rounds() >= MIN_ROUNDS_FOR_P99 {
        report_time("p99 write stall", gaps.percentile(99), p99_max);
    }
}

/// In each round, terminates the node that leads the most shards and measures the write stalls.
async fn measure(name: &str, mut end: impl AsyncFnMut(&mut Cluster, usize)) -> Distribution {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3)).await;
    let mut writers = JoinSet::new();
    let probes: Vec<Arc<Probe>> = (0..cluster.shards).map(|_| Arc::default()).collect();
    for (shard, probe) in (0..).zip(&probes) {
        let client = Client::new(cluster.reached(), shard as usize);
        writers.spawn(write(client, key_of(shard, cluster.shards), Arc::clone(probe)));
    }
    let mut gaps = Vec::new();
    for _ in 0..rounds() {
        tokio::time::sleep(TERM_AGE_MIN).await;
        for probe in &probes {
            probe.first_after(Instant::now()).await;
        }
        let leaders = cluster.leaders().await;
        let led = |node: usize| leaders.values().filter(|leader| **leader == node).count();
        let node = (0..cluster.nodes.len()).max_by_key(|node| led(*node)).expect("three nodes");

        let signalled = Instant::now();
        end(&mut cluster, node).await;
        let exited = Instant::now();
        for (shard, _) in leaders.iter().filter(|(_, leader)| **leader == node) {
            let probe = &probes[*shard as usize];
            let resumed = probe.first_after(exited).await;
            gaps.push(probe.longest_gap(signalled, resumed));
        }

        cluster.start_node(node);
        cluster.ready().await;
    }
    let gaps = Distribution::of(gaps);
    println!("{name}: time without a write in the shards that lost their leader, {gaps}");
    gaps
}

/// Returns any key of a shard.
fn key_of(shard: u32, shards: u32) -> String {
    let mut keys = (0..).map(|number| format!("probe/{number}"));
    keys.find(|key| shard_of(key.as_bytes(), shards).0 == shard).expect("every shard has keys")
}

/// Start and completion times of one shard's successful writes.
#[derive(Default)]
struct Probe {
    writes: Mutex<Vec<(Instant, Instant)>>,
}

/// Maximum number of write timings that a `Probe` stores. At this limit it discards the older half.
const REMEMBERED: usize = 100_000;

impl Probe {
    fn written(&self, called: Instant) {
        let mut writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        if writes.len() == REMEMBERED {
            writes.drain(..REMEMBERED / 2);
        }
        writes.push((called, Instant::now()));
    }

    /// Returns the longest time without a completed write from `start` until the write that
    /// completed at `end`.
    fn longest_gap(&self, start: Instant, end: Instant) -> Duration {
        let writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        let completions = writes.iter().map(|(_, returned)| *returned);

        let mut longest = Duration::ZERO;
        let mut previous = start;
        for returned in completions.filter(|returned| (start..=end).contains(returned)) {
            longest = longest.max(returned - previous);
            previous = returned;
        }
        longest
    }

    /// Waits for the first successful write that started after `at`, and returns its completion
    /// time.
    async fn first_after(&self, at: Instant) -> Instant {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            {
                let writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
                let first = writes.partition_point(|(called, _)| *called <= at);
                if let Some((_, returned)) = writes.get(first) {
                    return *returned;
                }
            }
            assert!(Instant::now() < deadline, "no write for {WAIT_TIMEOUT:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

async fn write(mut client: Client, key: String, probe: Arc<Probe>) {
    for number in 0..=u64::MAX {
        if !client.connect().await {
            tokio::time::sleep(AGAIN_AFTER).await;
            continue;
        }
        let called = Instant::now();
        let (outcome, _) = client.call(&key, Action::put(Value(number)), None, DEADLINE).await;
        match outcome {
            Outcome::Ok(_) => probe.written(called),
            _ => tokio::time::sleep(AGAIN_AFTER).await,
        }
    }
}
