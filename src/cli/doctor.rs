//! `doctor`: diagnoses a cluster. Collects the nodes' alarms and adds problems that only a client
//! can detect: nodes that are unreachable from this machine, host names that resolve to the wrong
//! node, clock skew, and problems with a local data directory (`local`, `modes`). Also reports
//! quorums that depend on a single zone (`zones`), bad links between nodes (`network`), gaps in
//! encryption at rest (`encryption`, `key_files`), and whose data uses the space (`space`).

mod encryption;
mod issuers;
mod key_files;
mod local;
mod modes;
mod network;
mod space;
mod zones;

use std::sync::mpsc;
use std::time::Duration;

use futures::future::{join_all, join4};
use kvstore_net::Endpoint;
use kvstore_net::proto::admin::{
    Alarm, GetClusterHealthRequest, GetClusterHealthResponse, GetClusterSettingsRequest,
    ListNodesRequest, ListShardsRequest, Node, NodeHealth, ObserveRequest, ObserveResponse,
    StatusRequest,
};
use kvstore_net::proto::v1::{Feed, ListFeedsRequest};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use kvstore_tools::args::{ConfigArgs, Connection};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, count};
use serde_json::{Value, json};

use self::network::Network;
use self::space::LargestFolders;
use super::admin::{InspectArgs, cluster_health, request_health};
use super::findings::Finding;
use super::{feed, pending_split, shard_count};

pub(super) const HELP: &str =
    "Collects alarms from all nodes, and checks their links to each other and to this machine. On a node's
machine, also checks the data directory that `kvstore serve` would use with the same options.
Names the tenants near their quotas and, if disk space is short, the largest folders.
Recommends a shard count if the observed requests would gain from it; that advice is not a problem.
Exit codes: 0 no problems, 1 problems found.";

/// The notice for a response without the lag of the voters.
pub(super) const LAG_UNCHECKED: &str =
    "note: lagging replicas were not checked; for that check, use a member as --endpoint";

/// Follows the findings.
const INCIDENTS: &str = "note: docs/incidents.md has the procedures for common incidents";

/// Maximum tolerated clock skew in seconds. Token and certificate expiry depend on the clocks.
const CLOCK_SKEW_MAX: f64 = 1.0;

/// Timeout for the checks of this machine, whose disk may hang.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(10);

const FEEDS_TIMEOUT: Duration = Duration::from_secs(2);

/// `kvstore doctor`.
#[derive(clap::Args)]
pub(super) struct Doctor {
    #[command(flatten)]
    look: InspectArgs,
    #[command(flatten)]
    config: ConfigArgs,
}

/// The offset of a node's clock from this machine's clock.
#[derive(Debug, Clone, PartialEq)]
struct Offset {
    node: String,
    /// Seconds by which the node's clock is ahead.
    ahead: f64,
    /// Measurement uncertainty in seconds: half the round-trip time.
    error: f64,
}

/// A node's responses to this machine.
struct Probe {
    /// `None` if the node does not report its time.
    clock: Option<Offset>,
    alarms: Vec<Alarm>,
    /// The health of all members, as the node sees it.
    view: Vec<NodeHealth>,
}

/// The result of checking the cluster.
#[derive(Default)]
struct Diagnosis {
    findings: Vec<Finding>,
    /// The number of nodes that responded.
    answered: usize,
    /// Set if the cluster has too few nodes for its replication factor.
    missing_copies: Option<MissingCopies>,
    health: GetClusterHealthResponse,
}

/// A cluster with fewer nodes than its replication factor. This is not a finding, because a single
/// node is a valid deployment.
struct MissingCopies {
    copies: u32,
    replication_factor: u32,
}

impl MissingCopies {
    fn notice(&self) -> String {
        let Self { copies, replication_factor } = self;
        let kept = if *copies == 1 { "one copy".to_owned() } else { format!("{copies} copies") };
        format!(
            "note: the store keeps {kept} of the data, although the replication factor is {replication_factor}; each copy needs its own node"
        )
    }

    fn to_json(&self) -> Value {
        json!({"copies": self.copies, "replicationFactor": self.replication_factor})
    }
}

impl Doctor {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let Self { look, config } = self;
        let Diagnosis { mut findings, answered, missing_copies, health } =
            check_cluster(&look.connection).await?;
        findings.extend(issuers::check(&look.connection));
        findings.extend(check_machine(config));
        let largest = LargestFolders::explain(&look.connection, &findings).await;
        let feeds = list_feeds(&look.connection).await;

        if look.form.is_json() {
            output.json(&json!({
                "nodes": answered,
                "lagChecked": health.lag_checked,
                "findings": findings.iter().map(Finding::to_json).collect::<Vec<Value>>(),
                "missingCopies": missing_copies.as_ref().map(MissingCopies::to_json),
                "largestFolders": largest.to_json(),
                "feeds": feeds.iter().map(feed::to_json).collect::<Vec<Value>>(),
                "resharding": shard_count::resharding_to_json(&health),
                "recommendation": shard_count::recommendation_to_json(&health),
            }))?;
        } else {
            let mut lines: Vec<_> = findings.iter().flat_map(Finding::lines).collect();
            if findings.is_empty() {
                let nodes = count(answered as u64, "node answers", "nodes answer");
                lines.push(format!("nothing is wrong: {nodes}"));
            } else {
                lines.push(INCIDENTS.to_owned());
            }
            lines.extend(missing_copies.as_ref().map(MissingCopies::notice));
            lines.extend(largest.lines);
            lines.extend(feeds.iter().filter_map(feed::notice));
            if answered > 1 && !health.lag_checked {
                lines.push(LAG_UNCHECKED.to_owned());
            }
            lines.extend(shard_count::resharding_notice(&health));
            lines.extend(shard_count::recommendation_notice(&health));
            lines.iter().try_for_each(|line| output.line(line))?;
        }

        if findings.is_empty() { Ok(()) } else { Err(Error::AlreadyReported) }
    }
}

/// Returns the feeds, or none if the cluster cannot list them. Their problems also arrive as alarms.
async fn list_feeds(connection: &Connection) -> Vec<Feed> {
    let client = connection.client();
    let listed = tokio::time::timeout(FEEDS_TIMEOUT, client.list_feeds(ListFeedsRequest {})).await;
    listed.ok().and_then(Result::ok).map_or_default(|listed| listed.feeds)
}

/// Checks this machine on a detached thread, because a file system call cannot be cancelled.
fn check_machine(config: ConfigArgs) -> Vec<Finding> {
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::spawn(move || sender.send(local::check_machine(config)));

    receiver.recv_timeout(LOCAL_TIMEOUT).unwrap_or_else(|_| {
        let text = format!("the check of the data directory did not finish in {LOCAL_TIMEOUT:?}");
        vec![Finding::warn("data_unreadable", &[], text, "check whether the disk hangs")]
    })
}

/// Returns the nodes' alarms and the problems detected from this machine.
async fn check_cluster(connection: &Connection) -> Result<Diagnosis> {
    let client = connection.client();
    let observed = match client.observe(ObserveRequest {}).await {
        Ok(observed) => observed,
        Err(failure) if failure.is_unconnected() => {
            let remedy = "start the nodes, or pass a running node's address with --endpoint";
            let alone = Finding::warn("unreachable", &[], failure.to_string(), remedy);
            return Ok(Diagnosis { findings: vec![alone], ..Diagnosis::default() });
        }
        Err(failure) => return Err(failure.into()),
    };

    let request =
        GetClusterHealthRequest { all_links: true, recommend_shards: true, check_lag: true };

    let membership = client.list_nodes(ListNodesRequest {}).await?;
    let nodes = membership.nodes;
    if nodes.is_empty() {
        let text = "the contacted node has not joined a cluster, and serves nothing";
        let mut findings: Vec<_> = observed.alarms.into_iter().map(Finding::from).collect();
        findings.push(Finding::warn(
            "not_joined",
            &[],
            text.to_owned(),
            "its log gives the reason",
        ));
        return Ok(Diagnosis { findings, answered: 1, ..Diagnosis::default() });
    }

    let probes = join_all(nodes.iter().map(|node| probe_node(connection, node)));
    let keys = super::encryption::request(&client);
    let members: Vec<_> = nodes.iter().map(|node| node.id.as_str()).collect();
    let tenants = space::check_tenants(&client, &members);
    let (health, probes, keys, tenants) =
        join4(request_health(&client, request), probes, keys, tenants).await;
    let health = health?;
    let exposures = keys?.map(|keys| encryption::check(&keys, &observed.silent));

    let answered = observed.nodes.len();
    let responds =
        |node: &&NodeHealth| node.reachable && observed.silent.iter().all(|it| it.id != node.id);
    let lagging: Vec<_> = health.nodes.iter().filter(responds).filter_map(check_lag).collect();

    let mut findings = check_nodes(observed, &health.nodes, nodes.iter().zip(probes));
    findings.extend(lagging);
    findings.extend(exposures.unwrap_or_default());
    findings.extend(tenants);
    if let Some(split) = &health.pending_split {
        findings.push(pending_split::finding(split, &members));
    }
    for node in health.nodes.iter().filter(|node| node.cordoned) {
        let text = "is cordoned, so it gives up its leaderships and is not replaced automatically";
        let remedy = format!("after the maintenance, run kvstore node uncordon {}", node.id);
        findings.push(Finding::warn("cordoned", &[&node.id], text.to_owned(), &remedy));
    }
    if nodes.iter().any(|node| !node.zone.is_empty()) {
        let listed = client.list_shards(ListShardsRequest {}).await;
        if let Err(failure) = &listed {
            let text = format!("cannot check the zones of the shards: {failure}");
            let remedy = "run doctor again when all nodes are up";
            findings.push(Finding::warn("zones_unchecked", &[], text, remedy));
        }

        let shards = listed.unwrap_or_default().shards;
        findings.extend(zones::check(&nodes, &shards));
        findings.extend(zones::check_leader_zone(&health.leader_zones, &nodes, &shards));
    }
    let missing_copies = check_copies(connection, nodes.len()).await;
    Ok(Diagnosis { findings, answered, missing_copies, health })
}

/// Compares the number of nodes with the replication factor, unless the settings cannot be read.
async fn check_copies(connection: &Connection, nodes: usize) -> Option<MissingCopies> {
    let response = connection.client().get_cluster_settings(GetClusterSettingsRequest {}).await;
    let replication_factor = response.ok()?.settings?.replication_factor;
    let copies = u32::try_from(nodes).ok()?;
    (copies < replication_factor).then_some(MissingCopies { copies, replication_factor })
}

/// Returns a finding if a quorum cannot rely on some of the node's voters.
fn check_lag(node: &NodeHealth) -> Option<Finding> {
    let shards = count(node.lagging_shards.len() as u64, "shard", "shards");
    let groups = match (node.meta_lagging, node.lagging_shards.is_empty()) {
        (false, true) => return None,
        (false, false) => shards,
        (true, true) => "the meta group".to_owned(),
        (true, false) => format!("the meta group and {shards}"),
    };

    let text = format!("is catching up in {groups}, where it cannot acknowledge writes yet");
    let remedy = "keep the other nodes running until it has caught up; if it does not, check its disk, its links and kvstore.cluster.move-rate";
    Some(Finding::warn("catching_up", &[&node.id], text, remedy))
}

/// Returns findings for all alarms, followed by those for links, unresponsive nodes and clocks.
fn check_nodes<'a>(
    observed: ObserveResponse,
    health: &[NodeHealth],
    probes: impl Iterator<Item = (&'a Node, Result<Probe, Finding>)>,
) -> Vec<Finding> {
    let ObserveResponse { mut alarms, silent, .. } = observed;
    let mut network = Network::default();
    network.add_reports(health);

    let mut clocks = vec![Offset { node: "this machine".to_owned(), ahead: 0.0, error: 0.0 }];
    let mut unreachable = Vec::new();
    for (node, probe) in probes {
        let is_silent = silent.iter().any(|silent| silent.id == node.id);
        let shows_full_disk = |it: &NodeHealth| it.id == node.id && it.disk_full;
        let mut is_disk_full = health.iter().any(shows_full_disk);
        match probe {
            Ok(probe) => {
                clocks.extend(probe.clock);
                network.add_view(&node.id, &probe.view);
                // The contacted node could not collect the alarms of a node behind a broken link.
                if is_silent {
                    alarms.extend(probe.alarms);
                }
                is_disk_full |= probe.view.iter().any(shows_full_disk);
            }
            Err(_) if is_silent => {}
            Err(finding) => unreachable.push(finding),
        }

        if is_disk_full {
            add_full_disk(&mut alarms, &node.id);
        }
    }

    alarms.sort_by_key(|alarm| alarm.severity != "page");
    let mut findings = network.diagnose(alarms.into_iter().map(Finding::from).collect(), &silent);
    findings.extend(unreachable);
    findings.extend(compare(&clocks));
    findings
}

/// Reports a node that rejects writes, unless its alarm, which takes a few seconds, already does.
fn add_full_disk(alarms: &mut Vec<Alarm>, node: &str) {
    let name = "disk_full";
    if alarms.iter().any(|alarm| alarm.name == name && alarm.nodes.iter().any(|id| id == node)) {
        return;
    }

    alarms.push(Alarm {
        name: name.to_owned(),
        severity: "page".to_owned(),
        text: "rejects writes for lack of disk space".to_owned(),
        remedy: "free up disk space, or delete keys; see docs/incidents.md, The disk fills"
            .to_owned(),
        nodes: vec![node.to_owned()],
    });
}

/// Contacts a node at its advertised address.
async fn probe_node(connection: &Connection, node: &Node) -> Result<Probe, Finding> {
    let Node { id, address, .. } = node;
    let trouble = |text: String| {
        let remedy = "clients that connect directly to shard leaders must reach every node; see kvstore.node.host";
        Finding::warn("unreachable", &[id], text, remedy)
    };
    let endpoint = address.parse::<Endpoint>();
    let endpoint =
        endpoint.map_err(|why| trouble(format!("has an invalid client address: {why}")))?;
    let secure = connection.endpoints.iter().find(|given| given.is_secure());
    let endpoint = endpoint.with_scheme_of(secure.unwrap_or(&connection.endpoints[0]));
    let client = connection.client_of([endpoint]);
    let (before, begun) = (SystemClock.now(), SystemClock.steady());
    let status = client.status(StatusRequest {}).await;
    let status =
        status.map_err(|why| trouble(format!("is unreachable from this machine: {why}")))?;
    if status.node != *id {
        let text = format!(
            "from this machine, address {address} reaches a different node, {}",
            status.node
        );
        let remedy = "make the name resolve to the same machine here and on the nodes";
        return Err(Finding::warn("other_node", &[id], text, remedy));
    }
    let error = SystemClock.steady().saturating_sub(begun).as_secs_f64() / 2.0;
    // Older releases do not report their time.
    let clock = (status.now_ms > 0).then(|| {
        let ahead = seconds(status.now_ms) - seconds(before.as_millis()) - error;
        Offset { node: id.clone(), ahead, error }
    });

    // Without this view, the diagnosis relies on the reports of the other nodes.
    let view = cluster_health(&client).await.unwrap_or_default().nodes;
    Ok(Probe { clock, alarms: status.alarms, view })
}

#[expect(clippy::cast_precision_loss, reason = "milliseconds of this century are below 2^53")]
fn seconds(millis: u64) -> f64 {
    millis as f64 / 1e3
}

/// Returns a finding if the fastest and slowest clocks differ by more than `CLOCK_SKEW_MAX`, after
/// allowing for measurement uncertainty.
fn compare(clocks: &[Offset]) -> Option<Finding> {
    let least = |clock: &Offset| clock.ahead - clock.error;
    let most = |clock: &Offset| clock.ahead + clock.error;
    let first = clocks.iter().max_by(|one, two| least(one).total_cmp(&least(two)))?;
    let last = clocks.iter().min_by(|one, two| most(one).total_cmp(&most(two)))?;
    let apart = least(first) - most(last);
    (apart > CLOCK_SKEW_MAX).then(|| {
        let text = format!("the clock is {apart:.1} s ahead of that of {}", last.node);
        let remedy = "synchronize all machines with a time server, for example with chrony";
        Finding::warn("clocks_apart", &[&first.node], text, remedy)
    })
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::admin::SilentNode;

    use super::*;

    #[test]
    fn clock_skew_beyond_the_uncertainty_is_reported() {
        let clock = |node: &str, ahead, error| Offset { node: node.to_owned(), ahead, error };
        let here = clock("this machine", 0.0, 0.0);
        assert_eq!(compare(std::slice::from_ref(&here)), None);
        assert_eq!(compare(&[here.clone(), clock("n1", 1.2, 0.3)]), None, "it may be the network");
        let both = [here.clone(), clock("n1", 0.9, 0.01), clock("n2", -0.9, 0.01)];
        let finding = compare(&both).expect("they differ by more than a second");
        assert_eq!(finding.lines()[0], "warn  n1: the clock is 1.8 s ahead of that of n2");
        let finding = compare(&[here, clock("n1", -60.0, 0.5)]).expect("this one is ahead");
        assert_eq!(finding.nodes, ["this machine"]);
    }

    #[test]
    fn unresponsive_nodes_are_listed_after_alarms() {
        let silent = SilentNode { id: "n3".to_owned(), reason: "it is off".to_owned() };
        let alarm = Alarm { name: "at_risk".to_owned(), ..Default::default() };
        let observed = ObserveResponse {
            alarms: vec![alarm],
            silent: vec![silent],
            ..ObserveResponse::default()
        };
        let findings = check_nodes(observed, &[], std::iter::empty());
        let names: Vec<_> = findings.into_iter().map(|finding| finding.name).collect();
        assert_eq!(names, ["at_risk", "silent"]);
    }
}
