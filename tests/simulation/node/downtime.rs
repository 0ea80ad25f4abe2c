//! Scenarios in which replicas restart while keys have a TTL.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::command::Change;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::state_machine::record::document_key;
use kvstore_simulator::access;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_simulator::seeds::sized_test;
use kvstore_storage::engine::StorageEngine;
use tokio::time::{Instant, sleep};

use super::scenarios::{GROUP, PATIENCE, SEEDS, shape, wait};

const HOUR_MS: i64 = 3_600_000;
const TTL_SECONDS: u32 = 100;

/// Long enough for every node to save its clocks.
const SAVED: Duration = Duration::from_secs(2);

/// A cluster that has stored the key `long` with a TTL of [`TTL_SECONDS`].
struct Scenario {
    cluster: Arc<Cluster>,
    stored: Instant,
}

impl Scenario {
    /// Starts the cluster, stores the key, and lets 20 idle seconds pass.
    async fn start(shape: Shape, seed: u64) -> Self {
        let cluster = Cluster::new(shape, seed);
        cluster.start_all().await.expect("empty disks that work");
        wait("a leader", || cluster.leader(GROUP).is_some()).await;
        let scenario = Self { cluster, stored: Instant::now() };
        scenario.write(access::put_for("long", 1, TTL_SECONDS)).await;
        sleep(Duration::from_secs(20)).await;
        scenario
    }

    async fn write(&self, change: Change) {
        self.cluster.propose(0, GROUP, change, None, PATIENCE).await.expect("a leader");
    }

    /// Crashes `nodes` for ten seconds. Meanwhile the wall clocks in `jumps` are set.
    async fn restart(&self, nodes: &[usize], jumps: &[(usize, i64)]) {
        for &node in nodes {
            self.cluster.crash(node, false);
        }
        sleep(Duration::from_secs(10)).await;
        for &(node, offset_ms) in jumps {
            self.cluster.clock(node).turn(offset_ms);
        }
        for &node in nodes {
            self.cluster.start(node).await.expect("a disk that works");
        }
    }

    /// Returns the remaining TTL of `key` at the first read that succeeds on `node`.
    async fn ttl(&self, node: usize, key: &str) -> Option<Duration> {
        let (row, deadline) = (document_key(key.as_bytes()), Instant::now() + PATIENCE);
        loop {
            let expiry =
                |engine: &dyn StorageEngine| Ok(engine.get(&row)?.and_then(|row| row.expires_at));
            match self.cluster.get(node, GROUP, PATIENCE, expiry).await {
                Ok(expiry) => {
                    let now = self.cluster.running(node).expect("up").replica(GROUP).now();
                    return Some(expiry?.saturating_since(now));
                }
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns by how many seconds the key `long` would outlive its TTL, according to `node`.
    async fn extension(&self, node: usize) -> f64 {
        let left = self.ttl(node, "long").await.unwrap_or_default();
        (self.stored.elapsed() + left).as_secs_f64() - f64::from(TTL_SECONDS)
    }

    /// Stores the key `long` again, waits for `pause`, and restarts `nodes` with correct clocks while
    /// the other nodes stay down. Asserts that the key's TTL is not shortened.
    async fn assert_survives_correction(&self, pause: Duration, nodes: &[usize]) {
        // Wait for a leader.
        self.ttl(0, "long").await;
        let scenario = Self { cluster: Arc::clone(&self.cluster), stored: Instant::now() };
        scenario.write(access::put_for("long", 2, TTL_SECONDS)).await;
        sleep(pause).await;

        self.crash_all();
        self.restart(nodes, &self.all_clocks(0)).await;
        let extension = scenario.extension(nodes[0]).await;
        assert!(extension > -0.1, "shortened by {} s", -extension);
    }

    /// Asserts that a restart of all nodes with correct clocks counts as downtime.
    async fn assert_downtime_counts(&self) {
        sleep(SAVED).await;
        let scenario = Self { cluster: Arc::clone(&self.cluster), stored: Instant::now() };
        scenario.write(access::put_for("long", 3, TTL_SECONDS)).await;
        scenario.restart(&self.cluster.present(), &[]).await;
        scenario.assert_on_time().await;
    }

    fn crash_all(&self) {
        for node in self.cluster.present() {
            self.cluster.crash(node, false);
        }
    }

    fn all_clocks(&self, offset_ms: i64) -> Vec<(usize, i64)> {
        self.cluster.present().into_iter().map(|node| (node, offset_ms)).collect()
    }

    async fn assert_on_time(&self) {
        for node in self.cluster.holders(GROUP) {
            let extension = self.extension(node).await;
            assert!((-0.1..1.0).contains(&extension), "node {node}: extended by {extension} s");
        }
    }
}

fn on_each_seed(seeds: u64, shape: &Shape, test: impl AsyncFn(&Scenario)) {
    for seed in 0..seeds {
        println!("seed {seed}, {} nodes", shape.founders);
        simulate(seed, async || {
            let scenario = Scenario::start(shape.clone(), seed).await;
            test(&scenario).await;
            scenario.cluster.end().await;
        });
    }
}

#[test]
#[ignore = "long"]
fn downtime_counts_before_the_first_read() {
    for founders in [1, 3, 5] {
        on_each_seed(SEEDS, &Shape { founders, ..shape() }, async |scenario| {
            scenario.write(access::put_for("short", 1, 3)).await;
            let reader = scenario.cluster.holders(GROUP)[0];
            scenario.restart(&scenario.cluster.present(), &[]).await;
            assert_eq!(scenario.ttl(reader, "short").await, None);
            scenario.assert_on_time().await;
        });
    }
}

#[test]
#[ignore = "long"]
fn rolling_restart_keeps_the_time_without_wall_clocks() {
    on_each_seed(SEEDS, &shape(), async |scenario| {
        for node in 0..3 {
            scenario.restart(&[node], &[(node, HOUR_MS)]).await;
            scenario.assert_on_time().await;
        }
    });
}

fn surviving_replica_overrules_the_wall_clocks_of_the_majority(seeds: u64) {
    on_each_seed(seeds, &shape(), async |scenario| {
        scenario.restart(&[0, 1], &[(0, HOUR_MS), (1, HOUR_MS)]).await;
        scenario.assert_on_time().await;
    });
}
sized_test!(surviving_replica_overrules_the_wall_clocks_of_the_majority, quick = 1, full = SEEDS);

#[test]
#[ignore = "long"]
fn wall_clock_jump_before_the_crash_is_not_downtime() {
    for founders in [1, 3] {
        on_each_seed(SEEDS, &Shape { founders, ..shape() }, async |scenario| {
            let nodes = scenario.cluster.present();
            for &node in &nodes {
                scenario.cluster.clock(node).turn(HOUR_MS);
            }
            sleep(Duration::from_secs(1)).await;
            scenario.restart(&nodes, &[]).await;
            scenario.assert_on_time().await;
        });
    }
}

#[test]
fn one_fast_and_one_slow_wall_clock_are_outvoted() {
    on_each_seed(SEEDS, &shape(), async |scenario| {
        scenario.restart(&[0, 1, 2], &[(0, HOUR_MS), (1, -HOUR_MS)]).await;
        scenario.assert_on_time().await;
    });
}

#[test]
#[should_panic(expected = "extended by")]
fn leader_that_trusts_only_its_own_wall_clock_is_detected() {
    injected_bugs::with(Bug::DowntimeWithoutQuorum, one_fast_and_one_slow_wall_clock_are_outvoted);
}

#[test]
#[ignore = "long"]
fn downtime_is_not_counted_if_disabled() {
    on_each_seed(SEEDS, &shape(), async |scenario| {
        scenario.cluster.ignore_downtime();
        scenario.write(Change::Tick).await;
        scenario.restart(&[0, 1, 2], &[]).await;
        let extension = scenario.extension(0).await;
        assert!((9.9..15.0).contains(&extension), "extended by {extension} s");
    });
}

#[test]
#[ignore = "long"]
fn correcting_clocks_that_were_behind_at_startup_is_not_downtime() {
    // The smaller setback leaves the clock later than the time in `clocks.json`.
    for (founders, setbacks_ms) in
        [(1, &[HOUR_MS][..]), (1, &[20_000]), (3, &[9 * HOUR_MS, HOUR_MS])]
    {
        on_each_seed(SEEDS, &Shape { founders, ..shape() }, async |scenario| {
            let nodes = scenario.cluster.present();
            scenario.write(Change::Tick).await;
            for setback_ms in setbacks_ms {
                scenario.restart(&nodes, &scenario.all_clocks(-setback_ms)).await;
                assert!(scenario.extension(0).await > 0.0);
                sleep(SAVED).await;
            }
            scenario.assert_survives_correction(SAVED, &nodes).await;
            scenario.assert_downtime_counts().await;
        });
    }
}

#[test]
#[should_panic(expected = "shortened by")]
fn correction_that_counts_as_downtime_is_detected() {
    injected_bugs::with(
        Bug::CorrectionIsDowntime,
        correcting_clocks_that_were_behind_at_startup_is_not_downtime,
    );
}

#[test]
fn downtime_counts_exactly_after_a_running_clock_was_set_and_corrected() {
    for offsets_ms in [&[-HOUR_MS][..], &[HOUR_MS, 0]] {
        on_each_seed(SEEDS, &Shape { founders: 1, ..shape() }, async |scenario| {
            for &offset_ms in offsets_ms {
                scenario.cluster.clock(0).turn(offset_ms);
                sleep(SAVED).await;
            }
            scenario.restart(&[0], &[(0, 0)]).await;
            scenario.assert_on_time().await;
        });
    }
}

fn fast_clocks_that_never_had_a_quorum_leave_no_trace(seeds: u64) {
    on_each_seed(seeds, &shape(), async |scenario| {
        for node in [0, 1] {
            scenario.crash_all();
            scenario.restart(&[node], &[(node, HOUR_MS)]).await;
            sleep(SAVED).await;
        }
        scenario.restart(&[0, 1, 2], &scenario.all_clocks(0)).await;
        scenario.assert_on_time().await;
    });
}
sized_test!(fast_clocks_that_never_had_a_quorum_leave_no_trace, quick = 1, full = SEEDS);

/// The clock of node 0 stands still during an outage, and node 2 stays down after it.
#[test]
#[ignore = "long"]
fn downtime_that_was_not_counted_is_not_counted_at_a_later_restart() {
    for (pause, nodes) in [(SAVED, &[0, 1, 2][..]), (SAVED, &[0, 2]), (Duration::ZERO, &[0, 1, 2])]
    {
        on_each_seed(SEEDS, &shape(), async |scenario| {
            scenario.crash_all();
            scenario.restart(&[0, 1], &[(0, -10_000)]).await;
            scenario.assert_survives_correction(pause, nodes).await;
            scenario.assert_downtime_counts().await;
        });
    }
}

#[test]
#[should_panic(expected = "shortened by")]
fn outdated_guess_is_detected() {
    injected_bugs::with(
        Bug::OutdatedGuess,
        downtime_that_was_not_counted_is_not_counted_at_a_later_restart,
    );
}

fn replica_that_missed_a_restart_with_correct_clocks_still_confirms_downtime(seeds: u64) {
    on_each_seed(seeds, &shape(), async |scenario| {
        for nodes in [[0, 1], [0, 2]] {
            scenario.crash_all();
            scenario.restart(&nodes, &[]).await;
            let extension = scenario.extension(0).await;
            assert!((-0.1..2.0).contains(&extension), "extended by {extension} s");
            sleep(SAVED).await;
        }
    });
}
sized_test!(
    replica_that_missed_a_restart_with_correct_clocks_still_confirms_downtime,
    quick = 1,
    full = SEEDS
);

fn outdated_saved_offset_does_not_shorten_ttls_on_a_sole_voter(seeds: u64) {
    for founders in [1, 3] {
        on_each_seed(
            seeds,
            &Shape { founders, replication_factor: 1, ..shape() },
            async |scenario| {
                let node = scenario.cluster.holders(GROUP)[0];
                // The node does not save a change of its offset that is this small.
                scenario.cluster.clock(node).turn(45);
                sleep(Duration::from_secs(1)).await;
                scenario.restart(&[node], &[]).await;
                let extension = scenario.extension(node).await;
                assert!((-0.005..1.0).contains(&extension), "extended by {extension} s");
            },
        );
    }
}
sized_test!(outdated_saved_offset_does_not_shorten_ttls_on_a_sole_voter, quick = 1, full = SEEDS);
