//! Scenarios in which the copy of a resharding is interrupted, or chases appended rows.

mod key_history;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{Capability, ShardGroups, VersionGate as _};
use kvstore_core::command::{
    Change, ChangeLogUpdate, LeaseCommand, LeaseUser, Prepare, TtlSeconds, Txn, TxnId, TxnStep,
};
use kvstore_core::types::{LeaseId, ShardId};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::{ReshardingPhase, ReshardingProgress};
use kvstore_db::raft::Replica;
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::key_history::rows::VERSION;
use kvstore_db::state_machine::record::{DOCUMENT, document_key};
use kvstore_db::state_machine::row_kinds::is_copied;
use kvstore_simulator::cluster::{Cluster, Shape};
use kvstore_simulator::run::simulate;
use kvstore_simulator::{NodeIndex, access};
use kvstore_storage::engine::{Direction, KeyRange};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::resharding::{begin, owner, reach, state};
use super::scenarios::{PATIENCE, shape, wait};

/// The size of a value, and the bytes that a node scans per second.
const VALUE_BYTES: usize = 1_000;

/// A row's key, the value of a document or a past version, and whether the row expires.
type Row = (Vec<u8>, Vec<u8>, bool);

/// Three nodes that reshard to three shards.
struct Scenario {
    cluster: Arc<Cluster>,
    sources: ShardGroups,
    /// The bytes that the copiers of the crashed processes have sent.
    crashed_bytes: Cell<u64>,
}

fn name(number: u64) -> String {
    format!("k{number:02}")
}

fn group_ids(groups: ShardGroups) -> impl Iterator<Item = GroupId> {
    groups.ids().map(|id| GroupId(id.0))
}

fn run<T>(sources: u32, keys: u64, script: impl AsyncFnOnce(&Scenario) -> T) -> T {
    run_at_version(Capability::ResumableCopies.since(), sources, keys, script)
}

fn run_at_version<T>(
    version: u32,
    sources: u32,
    keys: u64,
    script: impl AsyncFnOnce(&Scenario) -> T,
) -> T {
    simulate(1, async || {
        let whole = sources == 1;
        let groups = if whole { 3 } else { sources };
        let version_max = Some(version);
        let shape = Shape { groups, whole, version_max, large_memtables: true, ..shape() };
        let cluster = Cluster::new(shape, 1);
        let rate = NonZeroU64::new(VALUE_BYTES as u64).expect("not 0");
        cluster.each_start(move |_, node| node.set_resharding_rate(rate));
        cluster.enable_crash_hints(&[]);
        cluster.start_all().await.expect("empty disks that work");

        let is_upgraded = || {
            let nodes = cluster.all_running();
            nodes.iter().all(|(_, it)| it.node.active_version() == Some(version))
        };
        wait("the version is decided", is_upgraded).await;

        let sources = state(&cluster).current_groups();
        let scenario = Scenario { cluster, sources, crashed_bytes: Cell::new(0) };
        for number in 0..keys {
            scenario.put(&name(number), 1).await;
        }
        scenario.trim_logs(0).await;

        let output = Box::pin(script(&scenario)).await;
        scenario.cluster.end().await;
        output
    })
}

impl Scenario {
    async fn leader(&self, group: GroupId) -> (NodeIndex, Arc<Replica>) {
        wait("the shard has a leader", || self.cluster.leader(group).is_some()).await;
        let index = self.cluster.leader(group).expect("a leader");
        (index, self.cluster.running(index).expect("up").replica(group))
    }

    async fn propose(&self, group: GroupId, change: Change, id: Option<&str>) {
        let (leader, _) = self.leader(group).await;
        self.cluster.propose(leader, group, change, id, PATIENCE).await.expect("applied");
    }

    /// Applies `change` to the first source.
    async fn apply(&self, change: Change) {
        self.propose(GroupId(self.sources.first), change, None).await;
    }

    async fn put(&self, key: &str, value: u64) {
        let put = access::put(key, value, VALUE_BYTES, None);
        self.propose(owner(self.sources, key), put, None).await;
    }

    /// Also starts the change logs.
    async fn trim_logs(&self, from: u64) {
        for group in group_ids(self.sources) {
            let update = ChangeLogUpdate { from, is_whole: true, expiring: Vec::new() };
            self.propose(group, Change::History(update), None).await;
        }
    }

    /// Waits until `keys` are copied, and returns the coordinator.
    async fn copy(&self, keys: u64) -> NodeIndex {
        reach(&self.cluster, |it| it.copied_keys >= keys).await.0
    }

    fn crash(&self, index: NodeIndex) {
        let sent = self.cluster.running(index).expect("up").node.resharding_sent_bytes();
        self.crashed_bytes.update(|bytes| bytes + sent);
        self.cluster.crash(index, true);
    }

    fn sent_bytes(&self) -> u64 {
        let nodes = self.cluster.all_running();
        let sent: u64 = nodes.iter().map(|(_, it)| it.node.resharding_sent_bytes()).sum();
        sent + self.crashed_bytes.get()
    }

    async fn expiry(&self, groups: ShardGroups, key: &str) -> Instant {
        let (_, leader) = self.leader(owner(groups, key)).await;
        let row = leader.state().engine().get(&document_key(key.as_bytes())).expect("reads");
        let at = row.and_then(|row| row.expires_at).expect("a TTL");
        Instant::now() + at.saturating_since(leader.now())
    }

    async fn rows(&self, groups: ShardGroups) -> BTreeSet<Row> {
        let mut rows = BTreeSet::new();
        for group in group_ids(groups) {
            let engine = self.leader(group).await.1.state().engine();
            let mut scan = engine.scan(KeyRange::ALL, Direction::Forward).expect("reads");
            while let Some(row) = scan.next().expect("reads") {
                let is_exact = row.key[0] == DOCUMENT || row.key.starts_with(&VERSION);
                let value = if is_exact { row.value } else { &[] };
                if is_copied(row.key) {
                    rows.insert((row.key.to_vec(), value.to_vec(), row.expires_at.is_some()));
                }
            }
        }
        rows
    }

    /// Waits for the switch. Returns the final progress, or the keys of the rows that differ.
    async fn finish(&self) -> Result<ReshardingProgress, BTreeSet<String>> {
        let (_, progress) = reach(&self.cluster, |it| it.phase == ReshardingPhase::Switching).await;
        let expected = self.rows(self.sources).await;
        wait("the layout switches", || !state(&self.cluster).is_splitting()).await;

        let found = self.rows(state(&self.cluster).current_groups()).await;
        if found == expected {
            return Ok(progress);
        }
        let differing = found.symmetric_difference(&expected);
        Err(differing.map(|(key, ..)| String::from_utf8_lossy(&key[1..]).into_owned()).collect())
    }

    async fn assert_monotonic_progress(&self) -> Infallible {
        let mut highest = 0;
        loop {
            let nodes = self.cluster.all_running();
            let reports = nodes.iter().filter_map(|(_, it)| it.node.coordinated_resharding());
            if let Some(copied) = reports.map(|it| it.copied_keys).max() {
                assert!(copied >= highest, "the progress fell from {highest} to {copied} keys");
                highest = copied;
            }
            sleep(Duration::from_millis(2)).await;
        }
    }
}

#[test]
#[ignore = "long"]
fn rolling_restart_copies_little_twice() {
    const KEYS: u64 = 40;

    for sources in [1, 4] {
        run(sources, KEYS, async |it| {
            begin(&it.cluster).await;
            let restarts = async {
                for (index, keys) in [(0, 6), (1, 14), (2, 22)] {
                    it.copy(keys).await;
                    it.crash(index);
                    it.put(&name(index as u64), 2).await;
                    it.cluster.start(index).await.expect("starts");
                }
                it.finish().await.expect("equal rows")
            };
            let progress = tokio::select! {
                biased;
                progress = restarts => progress,
                never = it.assert_monotonic_progress() => match never {},
            };

            let sent = it.sent_bytes();
            assert!(progress.resumptions > 0 && progress.copied_keys == KEYS, "{progress:?}");
            assert!(sent <= KEYS * VALUE_BYTES as u64 * 13 / 10, "{sent} bytes were sent");
        });
    }
}

/// Crashes the copier between a chunk and its checkpoint, and then changes every kind of row.
async fn change_rows_while_down(it: &Scenario) -> Result<ReshardingProgress, BTreeSet<String>> {
    let source = GroupId(it.sources.first);
    let [kept, revoked, granted] = [1, 2, 3].map(|id| LeaseId::new(id).expect("not 0"));
    let grant = |id| {
        let owner = String::new();
        Change::Lease(LeaseCommand::Grant { id, ttl: TtlSeconds::MAX, owner, leases_max: 9 })
    };
    it.apply(grant(kept)).await;
    it.apply(grant(revoked)).await;

    let id = TxnId(1);
    let part = Txn::of_batch(vec![(access::key("held"), access::value(2, 0))], None);
    let not_after = it.leader(source).await.1.now().saturating_add(Duration::from_secs(5));
    let prepare = Prepare { id, age: 1, home: ShardId(0), not_after, part };
    it.apply(access::put_for("held", 1, 600)).await;
    it.apply(Change::txn_step(TxnStep::Prepare(prepare))).await;

    begin(&it.cluster).await;
    let copier = it.copy(3).await;
    let sent = it.sent_bytes();
    wait("the next chunk is sent", || it.sent_bytes() > sent).await;
    it.cluster.network.stall(source);
    sleep(it.cluster.shape.heartbeat_interval).await;
    it.crash(copier);
    it.cluster.network.heal();

    it.propose(source, access::put("k00", 2, 0, None), Some("retried")).await;
    for key in ["k01", "k02"].map(access::key) {
        it.apply(Change::Delete { key, if_version: None }).await;
    }
    it.apply(grant(granted)).await;
    it.apply(Change::Lease(LeaseCommand::Revoke { id: revoked, user: LeaseUser::Any })).await;
    it.apply(Change::txn_step(TxnStep::Finish { id, decided: None })).await;
    it.finish().await
}

#[test]
fn resumed_copy_has_every_write_from_its_downtime() {
    let progress = run(1, 4, change_rows_while_down).expect("equal rows");
    assert_eq!((progress.restarts, progress.resumptions), (0, 1));
}

#[test]
fn copy_starts_again_at_cluster_version_7() {
    let progress = run_at_version(7, 1, 4, change_rows_while_down).expect("equal rows");
    assert_eq!((progress.restarts, progress.resumptions), (1, 0));
}

#[test]
#[ignore = "long"]
fn injected_bugs_of_a_resumption_are_found() {
    for (bug, row) in [
        (Bug::ResumeWithoutReplay, "k00"),
        (Bug::ResumeKeepsLateRows, "k02"),
        (Bug::ResumeKeepsLeases, "L"),
        (Bug::ResumeWithoutRequestIds, "retried"),
        (Bug::UnloggedUnlock, "held"),
    ] {
        let result = injected_bugs::with(bug, || run(1, 4, change_rows_while_down));
        let is_found = result.as_ref().is_err_and(|keys| keys.iter().any(|key| key.contains(row)));
        assert!(is_found, "{bug:?}: {result:?}");
    }
}

#[test]
fn copy_starts_again_if_the_log_was_trimmed() {
    let script = async |it: &Scenario| {
        begin(&it.cluster).await;
        it.crash(it.copy(2).await);
        it.put("k00", 2).await;
        it.trim_logs(u64::MAX).await;
        it.finish().await
    };

    let progress = run(1, 4, script).expect("equal rows");
    assert_eq!((progress.restarts, progress.resumptions), (1, 0));
    assert!(progress.last_error.expect("a cause").contains("shard 0 has trimmed its change log"));
    assert!(injected_bugs::with(Bug::ResumeAfterTrim, || run(1, 4, script)).is_err());
}

/// The two remaining nodes scan four sources at a time, so the other sources wait for their turn.
#[test]
#[ignore = "long"]
fn checkpoints_of_scanning_and_waiting_sources_stay_ahead_of_trimming() {
    run(6, 60, async |it| {
        begin(&it.cluster).await;
        let first = it.copy(6).await;
        it.crash(first);
        let (second, _) = reach(&it.cluster, |it| it.resumptions > 0).await;

        for number in 0..20 {
            it.put(&name(number), 2).await;
        }
        it.cluster.start(first).await.expect("starts");
        sleep(it.cluster.shape.election_timeout * 3).await;
        it.trim_logs(u64::MAX).await;
        it.crash(second);

        assert_eq!(it.finish().await.expect("equal rows").restarts, 0);
    });
}

#[test]
fn copy_resumes_after_the_targets_have_opened() {
    run(2, 4, async |it| {
        let targets = begin(&it.cluster).await;
        let (coordinator, _) =
            reach(&it.cluster, |it| it.phase == ReshardingPhase::Switching).await;
        it.cluster.network.stall(GroupId(targets.first));
        let (_, target) = it.leader(GroupId(targets.first + 1)).await;
        wait("a target opens", || !target.state().is_receiving()).await;

        let sent = it.sent_bytes();
        it.crash(coordinator);
        it.cluster.network.heal();
        assert_eq!(it.finish().await.expect("equal rows").resumptions, 1);
        assert_eq!(it.sent_bytes(), sent);
    });
}

#[test]
fn copy_starts_again_if_an_opened_target_has_expired_a_key() {
    run(2, 4, async |it| {
        it.propose(owner(it.sources, "brief"), access::put_for("brief", 1, 10), None).await;
        let expiry = it.expiry(it.sources, "brief").await;
        let targets = begin(&it.cluster).await;
        let opened = owner(targets, "brief");
        let stalled = group_ids(targets).find(|group| *group != opened).expect("three targets");

        let (coordinator, _) =
            reach(&it.cluster, |it| it.phase == ReshardingPhase::Switching).await;
        it.cluster.network.stall(stalled);
        let (_, target) = it.leader(opened).await;
        wait("the target opens", || !target.state().is_receiving()).await;
        it.crash(coordinator);

        // No attempt can start until the key has expired.
        it.cluster.network.stall(GroupId::META);
        sleep_until(expiry + Duration::from_secs(1)).await;
        it.propose(opened, Change::Tick, None).await;
        it.cluster.network.heal();

        let progress = it.finish().await.expect("equal rows");
        let cause = progress.last_error.expect("a cause");
        assert!(progress.restarts > 0 && cause.contains("has expired keys"), "{cause}");
    });
}

#[test]
fn cancelled_copy_is_not_resumed_although_its_ids_are_reused() {
    run(1, 4, async |it| {
        let targets = begin(&it.cluster).await;
        let coordinator = it.cluster.running(it.copy(2).await).expect("up").node;
        coordinator.cancel_split().await.expect("cancelled");
        wait("the targets are erased", || it.cluster.check_erased().is_ok()).await;

        assert_eq!(begin(&it.cluster).await, targets);
        let progress = it.finish().await.expect("equal rows");
        assert_eq!((progress.restarts, progress.resumptions), (0, 0));
    });
}

#[test]
#[ignore = "long"]
fn ttls_from_before_and_after_a_power_failure_are_preserved() {
    run(2, 16, async |it| {
        let put = async |key| {
            it.propose(owner(it.sources, key), Change::Tick, None).await;
            let expiry = Instant::now() + Duration::from_mins(5);
            it.propose(owner(it.sources, key), access::put_for(key, 1, 300), None).await;
            (key, expiry)
        };
        let before = put("before").await;
        let targets = begin(&it.cluster).await;
        it.copy(8).await;

        (0..3).for_each(|index| it.cluster.crash(index, false));
        sleep(Duration::from_secs(20)).await;
        for index in 0..3 {
            it.cluster.start(index).await.expect("starts");
        }
        let after = put("after").await;

        // A restart deliberately undercounts the downtime by this margin, so that no key expires early.
        let downtime_margin = it.cluster.shape.election_timeout / 2;
        reach(&it.cluster, |it| it.phase == ReshardingPhase::CatchingUp).await;
        let mut expected = Vec::new();
        for ((key, expiry), margin) in [(before, downtime_margin), (after, Duration::ZERO)] {
            let by_real_time = expiry + margin + Duration::from_millis(500);
            let by_source = it.expiry(it.sources, key).await + Duration::from_millis(100);
            expected.push((key, expiry..by_real_time.min(by_source)));
        }

        let progress = it.finish().await.expect("equal rows");
        assert_eq!((progress.restarts, progress.failed_switches), (0, 0));

        for (key, allowed) in expected {
            let actual = it.expiry(targets, key).await;
            assert!(allowed.contains(&actual), "{key}: {actual:?} is not in {allowed:?}");
        }
    });
}

/// True if the scan ends while documents with `prefix`, or else request ids, are appended at twice
/// the move rate.
fn scan_ends_despite_appends(prefix: Option<&str>) -> bool {
    run(1, 4, async |it| {
        let append = async |number: u32| {
            if let Some(prefix) = prefix {
                return it.put(&format!("{prefix}{number:05}"), 1).await;
            }
            for part in 0..10 {
                let delete = Change::Delete { key: access::key("absent"), if_version: None };
                let id = format!("{number:060}{part}");
                it.propose(GroupId(it.sources.first), delete, Some(&id)).await;
            }
        };
        for number in 0..3 {
            append(number).await;
        }

        begin(&it.cluster).await;
        let appends = async {
            for number in 3..u32::MAX {
                tokio::join!(append(number), sleep(Duration::from_millis(500)));
            }
        };
        tokio::select! {
            biased;
            _ = reach(&it.cluster, |it| it.phase > ReshardingPhase::Copying) => {}
            _ = timeout(Duration::from_secs(20), appends) => return false,
        }
        it.finish().await.expect("equal rows");
        true
    })
}

#[test]
#[ignore = "long"]
fn appended_rows_do_not_prolong_the_scan() {
    for prefix in [Some("last/"), Some("k01/middle/"), None] {
        let ends = || scan_ends_despite_appends(prefix);
        assert!(ends(), "{prefix:?}");
        assert!(!injected_bugs::with(Bug::ThrottledAppends, ends), "{prefix:?}");
    }
}
