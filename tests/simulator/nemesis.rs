//! The fault injector (a nemesis, as in Jepsen), which derives a run's faults from its seed.
//!
//! Nodes crash individually or together, at any file system call, even during startup. Links
//! between nodes fail in one or both directions, or become narrow and long. Messages are dropped or
//! delayed, disks are slow or fail, and clocks jump. Meanwhile operators take snapshots and
//! transfer leadership.
//!
//! If the cluster has crash hints, more crashes are process kills, and firewalls cause false hints.

use std::sync::Arc;
use std::time::Duration;

use kvstore_db::raft::types::{GroupId, NodeName};
use kvstore_storage::util::fs::sim::{Effect, Fault, Operation, Trigger};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use super::invariants::Invariants;
use super::network::{NodeIndex, Weather};
use super::record::Record;

/// Pause between two checks of invariants.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// The kinds of fault that a nemesis may inject.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each kind of fault is on or off")]
pub struct Appetite {
    /// Crashes and failing disks.
    pub disks: bool,
    /// Partitions, message loss and delay.
    pub network: bool,
    /// Membership changes by operators.
    pub members: bool,
    /// Disk loss, after which the node must rejoin with an empty disk.
    pub wipes: bool,
    /// Maximum clock skew, in milliseconds.
    pub clock_ms: i64,
}

/// Counts of the faults that happened.
#[derive(Debug, Clone, Copy, Default)]
pub struct Deeds {
    /// Nodes that lost power or were killed.
    pub crashes: u64,
    /// Power cuts during a file system call.
    pub torn: u64,
    /// Crashes of a node that was starting.
    pub crashed_starts: u64,
    /// Network partitions.
    pub cuts: u64,
    /// Disk faults that caused an I/O error.
    pub disk_errors: u64,
    /// Nodes that joined.
    pub joins: u64,
    /// Nodes that were removed.
    pub leaves: u64,
    /// Nodes that were drained.
    pub drains: u64,
    /// Nodes that were lost permanently.
    pub losses: u64,
    /// Nodes that rejoined under their old name after losing their disk.
    pub renewals: u64,
}

/// Injects random faults into a simulated cluster.
pub struct Nemesis {
    pub(super) cluster: Arc<Cluster>,
    record: Arc<Record>,
    appetite: Appetite,
    pub(super) random: StdRng,
    pub(super) deeds: Deeds,
    /// Nodes that were lost permanently and are not removed yet.
    pub(super) lost: Vec<NodeName>,
}

/// Injects faults and membership changes for `duration`, then repairs everything. Returns the first
/// invariant violation, if any.
pub async fn disturb(cluster: &Arc<Cluster>, seed: u64, duration: Duration) -> Option<String> {
    let record = Arc::new(Record::new());
    let appetite =
        Appetite { disks: true, network: true, members: true, wipes: false, clock_ms: 60_000 };
    let work = Nemesis::new(cluster, &record, &appetite, seed).work(duration);
    let mut invariants = Invariants::new(cluster, &record);
    tokio::pin!(work);
    while timeout(LOOK_INTERVAL, &mut work).await.is_err() {
        invariants.check_progress();
    }
    record.violation()
}

impl Nemesis {
    pub fn new(
        cluster: &Arc<Cluster>,
        record: &Arc<Record>,
        appetite: &Appetite,
        seed: u64,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            record: Arc::clone(record),
            appetite: appetite.clone(),
            random: StdRng::seed_from_u64(seed),
            deeds: Deeds::default(),
            lost: Vec::new(),
        }
    }

    /// Causes faults for `duration`, then repairs everything: links, disks and clocks work, and all
    /// nodes run.
    pub(super) async fn work(mut self, duration: Duration) -> Deeds {
        let deadline = Instant::now() + duration;
        for node in self.cluster.present() {
            self.turn_clock(node);
        }
        while Instant::now() < deadline && self.record.violation().is_none() {
            self.pause(800).await;
            self.strike().await;
        }
        self.calm().await;
        self.deeds
    }

    async fn pause(&mut self, most_ms: u64) {
        sleep(Duration::from_millis(self.random.random_range(1..most_ms))).await;
    }

    pub fn some_node(&mut self) -> NodeIndex {
        let present = self.cluster.present();
        present[self.random.random_range(0..present.len())]
    }

    fn some_group(&mut self) -> GroupId {
        let groups: Vec<_> = self.cluster.groups().collect();
        groups[self.random.random_range(0..groups.len())]
    }

    /// Picks the node for the next fault, preferably the leader of a Raft group.
    pub fn victim(&mut self) -> NodeIndex {
        let group = self.some_group();
        let any = self.some_node();
        if self.random.random_ratio(1, 2) { self.cluster.leader(group).unwrap_or(any) } else { any }
    }

    pub async fn strike(&mut self) {
        if self.appetite.wipes && self.random.random_ratio(1, 3) {
            return self.wipe_or_renew().await;
        }
        if self.appetite.members && self.random.random_ratio(1, 2) {
            return self.operate().await;
        }
        let what = self.random.random_range(0..26);
        self.record.trace((self.cluster.now_ms(), what));
        match what {
            0..5 if self.appetite.disks => self.crash_one().await,
            5..7 if self.appetite.disks => self.crash_many().await,
            7..9 if self.appetite.disks => self.break_disk().await,
            9..16 if self.appetite.network => self.cut().await,
            16..18 if self.appetite.network => {
                let weather = self.some_weather();
                if weather.lost_of_1000 <= 10 {
                    self.slow_down_links();
                }
                self.cluster.network.set_weather(weather);
            }
            18 => {
                let node = self.victim();
                let most = self.random.random_range(1..120);
                self.cluster.set_sync_ms_max(node, most);
            }
            19 | 20 => {
                let node = self.victim();
                if let Some(running) = self.cluster.running(node) {
                    for group in running.node.replicas() {
                        group.snapshot().await;
                    }
                }
            }
            21 => self.move_leader(),
            22..25 => {
                let node = self.victim();
                self.turn_clock(node);
            }
            _ => self.cluster.network.heal(),
        }
    }

    fn some_weather(&mut self) -> Weather {
        let slowest = self.random.random_range(1..60);
        let lost_of_1000 = [0, 10, 100, 300][self.random.random_range(0..4)];
        Weather { delay_ms: 0..=slowest, lost_of_1000 }
    }

    /// Limits the bandwidth of one node, and delays one of its links.
    fn slow_down_links(&mut self) {
        let node = self.victim();
        let peer = self.some_node();
        let delay = Duration::from_millis(self.random.random_range(1..150));

        self.cluster.network.set_bandwidth(node, Some(self.random.random_range(20_000..500_000)));
        self.cluster.network.set_delay(node, peer, delay);
    }

    pub fn turn_clock(&mut self, node: NodeIndex) {
        let most = self.appetite.clock_ms;
        if most > 0 {
            // Counting downtime relies on a quorum of wall clocks that do not jump during it.
            self.cluster.ignore_downtime();
        }
        let offset = self.random.random_range(-most..=most);
        self.cluster.clock(node).turn(offset);
    }

    /// Crashes a node during or between file system calls, and restarts it.
    pub async fn crash_one(&mut self) {
        let node = self.victim();
        self.crash_at_some_call(node).await;
        self.pause(1_200).await;
        self.start(node).await;
    }

    async fn crash_at_some_call(&mut self, node: NodeIndex) {
        if self.cluster.running(node).is_none() {
            return;
        }
        let fs = self.cluster.fs(node);
        let causes_hints = self.chooses_hints();
        if !causes_hints && self.random.random_ratio(2, 3) {
            fs.crash_at(fs.steps() + self.random.random_range(0..60));
            let patience = Instant::now() + Duration::from_millis(500);
            while !fs.crashed() && Instant::now() < patience {
                sleep(Duration::from_millis(1)).await;
            }
            self.deeds.torn += u64::from(fs.crashed());
        }
        self.deeds.crashes += 1;
        let killed = !fs.crashed() && (causes_hints || self.random.random_ratio(1, 4));
        self.cluster.crash(node, killed);
    }

    /// Crashes several or all nodes simultaneously.
    async fn crash_many(&mut self) {
        let mut nodes = self.cluster.present();
        let count = self.random.random_range(1..nodes.len().max(2)) + 1;
        nodes.shuffle(&mut self.random);
        nodes.truncate(count);
        for &node in &nodes {
            if self.cluster.running(node).is_some() {
                self.deeds.crashes += 1;
                self.cluster.crash(node, false);
            }
        }
        for node in nodes {
            self.pause(400).await;
            self.start(node).await;
        }
    }

    /// Starts a node, sometimes with a power cut during startup.
    pub async fn start(&mut self, node: NodeIndex) {
        if self.cluster.running(node).is_some() {
            return;
        }
        loop {
            let fs = self.cluster.fs(node);
            if self.appetite.disks && self.random.random_ratio(1, 5) {
                fs.crash_at(self.random.random_range(0..40));
            }
            match self.cluster.start(node).await {
                Ok(()) if !fs.crashed() => {
                    // Startup finished before the scheduled crash, so cancel the crash.
                    fs.crash_at(u64::MAX);
                    return;
                }
                Ok(()) => self.cluster.crash(node, false),
                Err(_) if fs.crashed() => self.cluster.lose_power(node),
                Err(error) => {
                    self.record.violate(format!("node {node} does not start: {error}"));
                    return;
                }
            }
            self.deeds.crashed_starts += 1;
        }
    }

    /// Injects I/O errors into a node's disk, and restarts the node if any of them occurred.
    async fn break_disk(&mut self) {
        let node = self.victim();
        let fs = self.cluster.fs(node);
        let operations = [Operation::Sync, Operation::Sync, Operation::Write, Operation::SyncDir];
        let operation = operations[self.random.random_range(0..operations.len())];
        let path = ["/node/log", "/node/log", "/node/data"][self.random.random_range(0..3)];
        let effects = [Effect::Io, Effect::Io, Effect::ShortWrite];
        let effect = effects[self.random.random_range(0..effects.len())];
        let times = if self.random.random_ratio(1, 2) { 1 } else { u64::MAX };
        let trigger = Trigger::Calls { operation, path: path.to_owned(), skip: 0, times };
        let before = fs.faults_struck();
        fs.inject(Fault { trigger, effect });
        self.pause(1_500).await;
        fs.clear_faults();
        if fs.faults_struck() > before {
            self.deeds.disk_errors += 1;
            self.pause(300).await;
            self.deeds.crashes += 1;
            self.cluster.crash(node, false);
            self.pause(600).await;
            self.start(node).await;
        }
    }

    /// True if the next fault should cause crash hints. Draws no random number in a run without
    /// hints, whose faults therefore do not depend on this choice.
    fn chooses_hints(&mut self) -> bool {
        self.cluster.network.has_crash_hints() && self.random.random()
    }

    /// Refuses some or all connections of a running node, for one or several periods.
    async fn raise_firewall(&mut self) {
        let network = Arc::clone(&self.cluster.network);
        let node = self.victim();
        let mut peers = self.cluster.present();
        peers.retain(|peer| *peer != node && self.random.random_ratio(5, 6));

        let periods = self.random.random_range(1..=3);
        for _ in 0..periods {
            for &peer in &peers {
                network.refuse(peer, node);
                if self.random.random_ratio(5, 6) {
                    network.refuse(node, peer);
                }
            }
            self.pause(1_500 / periods).await;
            network.heal();
            self.pause(200).await;
        }
    }

    pub async fn cut(&mut self) {
        if self.chooses_hints() {
            return self.raise_firewall().await;
        }

        let nodes = self.cluster.present();
        let network = Arc::clone(&self.cluster.network);
        self.deeds.cuts += 1;
        match self.random.random_range(0..5) {
            0 | 1 => network.isolate(self.victim()),
            // Cuts one link in one direction.
            2 => {
                let (from, to) = (self.victim(), self.some_node());
                network.cut(from, to);
            }
            // Cuts both directions between two nodes. All other nodes still reach both.
            3 => {
                let (one, other) = (self.victim(), self.some_node());
                network.cut(one, other);
                network.cut(other, one);
            }
            _ => {
                for &from in &nodes {
                    for &to in &nodes {
                        if self.random.random_ratio(1, 3) {
                            network.cut(from, to);
                        }
                    }
                }
            }
        }
        self.pause(2_000).await;
        if self.random.random_ratio(3, 4) {
            network.heal();
        }
    }

    fn move_leader(&mut self) {
        let group = self.some_group();
        let to = self.some_node();
        let Some(running) = self.cluster.leader(group).and_then(|node| self.cluster.running(node))
        else {
            return;
        };
        let name = self.cluster.name(to).clone();
        tokio::spawn(async move {
            // Ignore errors, because a leadership transfer may not be possible at the moment.
            if let Some(route) = running.node.route(group) {
                let _ = route.move_leader(&name).await;
            }
        });
    }

    /// Repairs all faults and starts all nodes. More faults may follow.
    pub async fn heal(&mut self) {
        let disks = self.appetite.disks;
        self.calm().await;
        self.appetite.disks = disks;
    }

    async fn calm(&mut self) {
        self.cluster.network.heal();
        self.cluster.network.set_weather(Weather::FINE);
        for node in self.cluster.present() {
            self.cluster.set_sync_ms_max(node, 3);
            let fs = self.cluster.fs(node);
            fs.clear_faults();
            fs.crash_at(u64::MAX);
            let failed = self.cluster.running(node).is_some_and(|running| {
                running.node.status().iter().any(|status| status.failed.is_some())
            });
            if failed || fs.crashed() {
                self.cluster.crash(node, false);
            }
        }
        self.appetite.disks = false;
        for node in self.cluster.present() {
            self.start(node).await;
        }
        if self.appetite.members || self.appetite.wipes {
            self.finish_operations().await;
        }
    }
}
