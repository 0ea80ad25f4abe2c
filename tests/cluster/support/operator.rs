//! Runs `kvstore` admin commands against a test cluster, and waits for shard placement to converge.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use kvstore_net::proto::admin::{ListNodesRequest, ListShardsRequest, Node, Shard};
use serde_json::Value;

use crate::harness::program;
use crate::support::cluster::Cluster;
use crate::support::process::admin;

/// Timeout for every shard to reach its target placement.
pub(crate) const SETTLES_WITHIN: Duration = Duration::from_mins(3);

/// Polling interval.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time limit for finding the leader of the meta group.
const META_LED_WITHIN: Duration = Duration::from_secs(30);

/// A cluster as one of its nodes sees it.
#[derive(Debug)]
pub(crate) struct Seen {
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) shards: Vec<Shard>,
}

impl Seen {
    /// Returns a node's view, or `None` if the node does not respond.
    async fn of(grpc: SocketAddr) -> Option<Self> {
        let mut admin = admin(grpc).await?;
        let nodes = admin.list_nodes(ListNodesRequest {}).await.ok()?.into_inner().nodes;
        let shards = admin.list_shards(ListShardsRequest {}).await.ok()?.into_inner().shards;
        Some(Self {
            nodes: nodes.into_iter().map(|node| (node.id.clone(), node)).collect(),
            shards,
        })
    }

    /// Returns why the cluster has not converged, if the members differ from `names` or a shard
    /// does not have its target placement.
    fn unsettled(&self, names: &BTreeSet<&str>, shards: u32) -> Option<String> {
        let members: BTreeSet<&str> = self.nodes.keys().map(String::as_str).collect();
        if members != *names {
            return Some(format!("the members are {members:?}"));
        }
        if self.shards.len() != shards as usize {
            return Some(format!("{} shards are known", self.shards.len()));
        }
        let moves = self.shards.iter().find(|shard| !has_target_placement(shard));
        moves.map(|shard| format!("a shard moves: {shard:?}"))
    }
}

/// True if a shard has its target placement and no membership change is in progress.
fn has_target_placement(shard: &Shard) -> bool {
    let here: BTreeSet<&String> = shard.voters.iter().collect();
    let wanted: BTreeSet<&String> = shard.target.iter().collect();
    here == wanted && shard.change.is_none() && shard.learners.is_empty()
}

impl Cluster {
    /// Builds a `kvstore` command whose endpoints are the running nodes.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let running =
            self.nodes.iter().filter(|node| node.is_running() && !node.is_waiting_to_rejoin());
        let endpoints: Vec<String> = running.map(|node| format!("http://{}", node.grpc)).collect();
        let mut command = program();
        command.env("KVSTORE_ENDPOINTS", endpoints.join(",")).args(arguments);
        command
    }

    /// Runs a `kvstore` command. Returns its stdout, or its stderr if it fails.
    pub(crate) async fn kvstore(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = self.command(arguments);
        let output = tokio::task::spawn_blocking(move || command.output());
        let output = output.await.expect("it does not panic").expect("the program is built");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text").trim_end().to_owned();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Retries [`Self::kvstore`] until it succeeds, as an operator would during node failures.
    pub(crate) async fn kvstore_until_ok(&self, arguments: &[&str]) {
        let deadline = Instant::now() + SETTLES_WITHIN;
        while let Err(why) = self.kvstore(arguments).await {
            assert!(Instant::now() < deadline, "{arguments:?}: {why}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the view of the first node that responds.
    pub(crate) async fn seen(&self) -> Option<Seen> {
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            let seen = Seen::of(node.grpc).await;
            if seen.is_some() {
                return seen;
            }
        }
        None
    }

    /// Waits until every named node reports exactly these members, and the target placement for
    /// every shard.
    pub(crate) async fn settles(&self, names: &[&str]) {
        self.settles_when(names, |_| true).await;
    }

    /// Like [`Self::settles`], but also waits until the predicate `more` is true for every node's
    /// view of the cluster.
    pub(crate) async fn settles_when(&self, names: &[&str], more: impl Fn(&Seen) -> bool) {
        let members: BTreeSet<&str> = names.iter().copied().collect();
        let deadline = Instant::now() + SETTLES_WITHIN;
        for name in names {
            let node = &self.nodes[self.position(name).expect("a node of this test")];
            loop {
                let why = match Seen::of(node.grpc).await {
                    None => "it does not answer".to_owned(),
                    Some(seen) => match seen.unsettled(&members, self.shards) {
                        Some(why) => why,
                        None if more(&seen) => break,
                        None => format!("it sees {seen:?}"),
                    },
                };
                assert!(
                    Instant::now() < deadline,
                    "{name} has not converged on members {members:?}: {why}\n{}",
                    self.tails()
                );
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Waits until every running node sees a member in this state.
    pub(crate) async fn all_see(&self, name: &str, state: &str) {
        let deadline = Instant::now() + SETTLES_WITHIN;
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            let sees = |seen: &Seen| seen.nodes.get(name).is_some_and(|node| node.state == state);
            while !Seen::of(node.grpc).await.is_some_and(|seen| sees(&seen)) {
                assert!(Instant::now() < deadline, "{} does not see {name} {state}", node.name);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Waits until a node has logged `text`.
    pub(crate) async fn logs(&self, node: usize, text: &str) {
        let deadline = Instant::now() + SETTLES_WITHIN;
        while !self.nodes[node].has_logged(text) {
            assert!(Instant::now() < deadline, "{text}:\n{}", self.nodes[node].tail());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until any node has logged `text`.
    pub(crate) async fn logs_anywhere(&self, text: &str) {
        let deadline = Instant::now() + SETTLES_WITHIN;
        while !self.nodes.iter().any(|node| node.has_logged(text)) {
            assert!(Instant::now() < deadline, "{text}:\n{}", self.tails());
            tokio::time::sleep(POLL_INTERVAL / 10).await;
        }
    }

    /// Returns the addresses of the nodes that have a replica of `shard`, or an empty list if the
    /// placement is not known yet.
    pub(crate) async fn holders(&self, shard: u32) -> Vec<SocketAddr> {
        let seen = self.seen().await;
        let shards = seen.map_or_default(|seen| seen.shards);
        let shard = shards.into_iter().find(|other| other.id == shard);
        let names = shard.map_or_default(|shard| shard.replicas);
        names.iter().filter_map(|name| Some(self.nodes[self.position(name)?].grpc)).collect()
    }

    /// Waits until a node's health report gives `why` as the reason that it is not serving.
    pub(crate) async fn serves_nothing(&self, node: usize, why: &str) {
        let deadline = Instant::now() + SETTLES_WITHIN;
        loop {
            let health = health_of_shards(self.nodes[node].http).await.unwrap_or_default();
            let reason = health["details"]["reason"].as_str().unwrap_or_default();
            if reason.contains(why) {
                return;
            }
            assert!(Instant::now() < deadline, "{}: {health}", self.nodes[node].name);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the node that leads the meta group.
    pub(crate) async fn meta_leader(&self) -> usize {
        let deadline = Instant::now() + META_LED_WITHIN;
        loop {
            for (position, node) in self.nodes.iter().enumerate() {
                if node.is_running() && leads_meta(node.http).await {
                    return position;
                }
            }
            assert!(Instant::now() < deadline, "the meta group has no leader");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// True if a node's health says that it leads the meta group.
async fn leads_meta(http: SocketAddr) -> bool {
    let Some(shards) = health_of_shards(http).await else { return false };
    shards["components"]["meta group"]["details"]["role"] == "leader"
}

/// Returns the health of a node's shards.
async fn health_of_shards(http: SocketAddr) -> Option<Value> {
    let answer = reqwest::get(format!("http://{http}/actuator/health")).await.ok()?;
    let mut health = answer.json::<Value>().await.ok()?;
    Some(health["components"]["shards"].take())
}
