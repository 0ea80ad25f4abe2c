//! A local cluster of processes for one test. The `operator` module adds the admin commands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use futures::future::join_all;
use kvstore_net::Client;
use kvstore_net::proto::admin::ListShardsRequest;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::harness::ports::free_address;
use crate::support::process::{Process, admin, current_program};
use crate::support::proxy::{Link, Network};
use crate::{Inconclusive, WAIT_TIMEOUT};

/// The setup of a cluster.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    pub(crate) shards: u32,
    /// True if the cluster starts with one unsplit shard.
    pub(crate) whole: bool,
    /// True if the traffic between nodes goes through proxies.
    pub(crate) proxied: bool,
    /// The binary that the nodes start with.
    pub(crate) program: PathBuf,
    /// Additional settings, as environment variables.
    pub(crate) settings: Vec<(&'static str, &'static str)>,
}

impl Setup {
    /// Returns a setup with this many nodes.
    pub(crate) fn of(nodes: usize) -> Self {
        Self {
            nodes,
            shards: 4,
            whole: false,
            proxied: false,
            program: current_program(),
            settings: Vec::new(),
        }
    }

    pub(crate) fn shards(self, shards: u32) -> Self {
        Self { shards, ..self }
    }

    pub(crate) fn whole(self) -> Self {
        Self { whole: true, ..self }
    }

    pub(crate) fn proxied(self) -> Self {
        Self { proxied: true, ..self }
    }

    pub(crate) fn with(mut self, settings: &[(&'static str, &'static str)]) -> Self {
        self.settings.extend(settings);
        self
    }
}

/// A node's name, and its address for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reach {
    pub(crate) name: String,
    pub(crate) grpc: SocketAddr,
}

/// The processes, their network and their directory.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Process>,
    pub(crate) network: Option<Network>,
    pub(crate) shards: u32,
    directory: Option<TempDir>,
    /// The settings of all nodes.
    environment: Vec<(String, String)>,
    /// Number of nodes created so far, used to generate the next node name.
    named: usize,
    reached: watch::Sender<Vec<Reach>>,
}

impl Cluster {
    /// Starts all nodes and waits until they are ready.
    pub(crate) async fn start(setup: &Setup) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let listen: Vec<SocketAddr> = (0..setup.nodes).map(|_| free_address()).collect();
        let network = if setup.proxied { Some(Network::start(&listen).await) } else { None };
        let reached = network.as_ref().map_or(&listen, |network| &network.addresses);
        let members = (1..).zip(reached).map(|(number, address)| format!("n{number}={address}"));
        let members = members.collect::<Vec<_>>().join(",");
        let mut environment = vec![
            ("KVSTORE_HASHRING_SHARDS".to_owned(), setup.shards.to_string()),
            ("KVSTORE_HASHRING_SPLITATSTART".to_owned(), (!setup.whole).to_string()),
            ("LOGGING_LEVEL".to_owned(), "info".to_owned()),
        ];
        for (name, value) in &setup.settings {
            environment.push(((*name).to_owned(), (*value).to_owned()));
        }
        let mut cluster = Self {
            nodes: Vec::new(),
            network,
            shards: if setup.whole { 1 } else { setup.shards },
            directory: Some(directory),
            environment,
            named: 0,
            reached: watch::Sender::default(),
        };
        for grpc in listen {
            let node = cluster.new_node(grpc);
            cluster.nodes[node].program.clone_from(&setup.program);
            if setup.nodes > 1 {
                cluster.nodes[node].set("KVSTORE_CLUSTER_MEMBERS", &members);
            }
            cluster.start_node(node);
        }
        cluster.ready().await;
        cluster
    }

    /// Changes a setting for the nodes that join from now on.
    pub(crate) fn set_for_new_nodes(&mut self, name: &str, value: &str) {
        self.environment.retain(|(other, _)| other != name);
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Adds a node under a new name, without starting it.
    fn new_node(&mut self, grpc: SocketAddr) -> usize {
        self.named += 1;
        let name = format!("n{}", self.named);
        let directory = self.directory.as_ref().expect("it is there until the end").path();
        let node = Process::new(&name, grpc, &directory.join(&name), self.environment.clone());
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Starts a new node that joins the cluster, waits until it is ready, and publishes the new
    /// node list to the clients.
    pub(crate) async fn join(&mut self) -> usize {
        assert!(self.network.is_none(), "nodes that join have no proxies");
        let seeds = self.seeds();
        let node = self.new_node(free_address());
        self.nodes[node].set("KVSTORE_CLUSTER_JOIN", &seeds);
        self.start_node(node);
        self.nodes[node].ready().await;
        self.publish_addresses();
        node
    }

    /// Assigns a new port to a stopped node, and configures the other nodes as its seeds.
    pub(crate) fn move_node(&mut self, node: usize) {
        let seeds: Vec<String> = self.others(node).map(|other| other.grpc.to_string()).collect();
        self.nodes[node].set("KVSTORE_CLUSTER_JOIN", &seeds.join(","));
        self.nodes[node].grpc = free_address();
        self.publish_addresses();
    }

    /// Forgets a node that was removed from the cluster. Stops it first if it runs.
    pub(crate) async fn forget(&mut self, node: usize) {
        if self.nodes[node].is_running() {
            let status = self.nodes[node].stop().await;
            assert_eq!(status.code(), Some(0), "{} does not stop cleanly", self.nodes[node].name);
        }
        self.nodes.remove(node);
        self.publish_addresses();
    }

    /// Returns the seed addresses for a joining node.
    fn seeds(&self) -> String {
        self.nodes.iter().map(|node| node.grpc.to_string()).collect::<Vec<_>>().join(",")
    }

    fn others(&self, node: usize) -> impl Iterator<Item = &Process> {
        let others = self.nodes.iter().enumerate().filter(move |(other, _)| *other != node);
        others.map(|(_, other)| other)
    }

    /// Returns the index of the named node.
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == name)
    }

    /// Subscribes to the list of the nodes' client addresses.
    pub(crate) fn reached(&self) -> watch::Receiver<Vec<Reach>> {
        self.reached.subscribe()
    }

    /// Publishes the current node addresses to the clients.
    pub(crate) fn publish_addresses(&self) {
        let reach = |node: &Process| Reach { name: node.name.clone(), grpc: node.grpc };
        let reached = self.nodes.iter().map(reach).collect();
        self.reached.send_if_modified(|known| {
            let changed = *known != reached;
            *known = reached;
            changed
        });
    }

    pub(crate) fn start_node(&mut self, node: usize) {
        self.nodes[node].start();
        self.update_proxy_pid(node);
    }

    pub(crate) fn kill_node(&mut self, node: usize) {
        self.nodes[node].kill();
        self.update_proxy_pid(node);
    }

    /// Stops a node gracefully and waits for it to exit.
    pub(crate) async fn stop_node(&mut self, node: usize) -> ExitStatus {
        let status = self.nodes[node].stop().await;
        self.update_proxy_pid(node);
        status
    }

    /// Kills all nodes simultaneously.
    pub(crate) fn kill_all(&mut self) {
        for node in &self.nodes {
            node.signal(Signal::KILL);
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].wait();
            self.update_proxy_pid(node);
        }
    }

    fn update_proxy_pid(&self, node: usize) {
        if let Some(network) = &self.network {
            network.set_pid(node, self.nodes[node].pid());
        }
    }

    /// Heals all faults: restores the links, resumes or restarts all processes, and waits until
    /// they are ready.
    pub(crate) async fn heal(&mut self) {
        if let Some(network) = &self.network {
            network.set_all(Link::default());
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_running() {
                self.nodes[node].resume();
            } else {
                self.start_node(node);
            }
        }
        self.ready().await;
    }

    /// Waits until all nodes are ready, and the nodes that hold a shard agree on its leader.
    pub(crate) async fn ready(&mut self) {
        for node in &mut self.nodes {
            node.ready().await;
        }
        self.publish_addresses();
        let nodes = self.reached.borrow().clone();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let views = views(&nodes).await;
            if views.iter().all(Option::is_some) && agree(&views, self.shards) {
                return;
            }
            assert!(Instant::now() < deadline, "no agreement on leaders: {views:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the leader of each shard, as reported by most of the responding nodes.
    pub(crate) async fn leaders(&self) -> BTreeMap<u32, usize> {
        let nodes = self.reached.borrow().clone();
        let leaders = leaders(&nodes).await.into_iter();
        leaders.filter_map(|(shard, name)| Some((shard, self.position(&name)?))).collect()
    }

    /// Returns the node that leads a shard.
    pub(crate) async fn leader_of(&self, shard: u32) -> Option<usize> {
        self.leaders().await.remove(&shard)
    }

    /// Waits until a node other than `old` leads the shard, which proves that the fault took
    /// effect.
    pub(crate) async fn leader_moves(&self, shard: u32, old: usize) -> Result<usize, Inconclusive> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match self.leader_of(shard).await {
                Some(leader) if leader != old => return Ok(leader),
                _ if Instant::now() > deadline => {
                    let old = &self.nodes[old].name;
                    return Err(Inconclusive(format!(
                        "{old} still leads shard {shard} after {WAIT_TIMEOUT:?}"
                    )));
                }
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// Kills the leader of a shard, and starts it again once another node leads.
    pub(crate) async fn replace_leader(&mut self, shard: u32) {
        let leader = self.leader_of(shard).await.expect("the shard has a leader");
        self.kill_node(leader);
        self.leader_moves(shard, leader).await.expect("another node leads");
        self.start_node(leader);
        self.ready().await;
    }

    /// Returns a client that retries across all nodes, starting with node `first`.
    pub(crate) fn client(&self, first: usize) -> Client {
        let nodes = self.nodes.iter().cycle().skip(first).take(self.nodes.len());
        let endpoints =
            nodes.map(|node| format!("http://{}", node.grpc).parse().expect("an address"));
        Client::new(endpoints, WAIT_TIMEOUT)
    }

    /// Returns the tail of each node's log, for failure reports.
    pub(crate) fn tails(&self) -> String {
        self.nodes.iter().map(Process::tail).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(directory) = self.directory.take()
        {
            println!("{}\nall files are kept in {}", self.tails(), directory.keep().display());
        }
    }
}

/// One node's view of the leader of each shard that it hosts.
pub(crate) type View = BTreeMap<u32, String>;

/// Returns each node's view, or `None` for a node that does not respond.
pub(crate) async fn views(nodes: &[Reach]) -> Vec<Option<View>> {
    join_all(nodes.iter().map(|node| async {
        let shards = admin(node.grpc).await?.list_shards(ListShardsRequest {}).await.ok()?;
        let shards = shards.into_inner().shards.into_iter();
        // A node's leader information is less reliable for shards that it does not host.
        let held = shards.filter(|shard| shard.replicas.contains(&node.name));
        Some(held.map(|shard| (shard.id, shard.leader)).collect())
    }))
    .await
}

/// True if every shard has exactly one leader.
fn agree(views: &[Option<View>], shards: u32) -> bool {
    let mut leaders: BTreeMap<u32, BTreeSet<&str>> = BTreeMap::new();
    for (shard, leader) in views.iter().flatten().flatten() {
        leaders.entry(*shard).or_default().insert(leader);
    }
    let one = |leaders: &BTreeSet<&str>| leaders.len() == 1 && !leaders.contains("");
    leaders.len() == shards as usize && leaders.values().all(one)
}

/// Returns the leader of each shard, as reported by most of the replicas that know a leader.
pub(crate) async fn leaders(nodes: &[Reach]) -> View {
    let mut votes: BTreeMap<u32, BTreeMap<String, usize>> = BTreeMap::new();
    for (shard, leader) in views(nodes).await.into_iter().flatten().flatten() {
        if !leader.is_empty() {
            *votes.entry(shard).or_default().entry(leader).or_default() += 1;
        }
    }
    let most = |votes: BTreeMap<String, usize>| votes.into_iter().max_by_key(|(_, count)| *count);
    votes.into_iter().filter_map(|(shard, votes)| Some((shard, most(votes)?.0))).collect()
}
