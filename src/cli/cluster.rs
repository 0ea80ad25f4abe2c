//! Cluster administration commands: `node`, `shard` and `cluster`. Any node can serve them.

use clap::Subcommand;
use kvstore_api::SPLITTING;
use kvstore_net::proto::admin::{
    AddNodeRequest, ClusterSettings, DrainNodeRequest, FinishUpgradeRequest,
    GetClusterSettingsRequest, LeaderZones, ListNodesRequest, ListShardsRequest, MoveLeaderRequest,
    Node, RemoveNodeRequest, RenewNodeRequest, ReplaceNodeRequest, Shard, ShardChange,
    UncordonNodeRequest, UpdateClusterSettingsRequest,
};
use kvstore_net::proto::v1::StatsRequest;
use kvstore_tools::args::period_or_zero;
use kvstore_tools::error::Result;
use kvstore_tools::output::{Output, age, print_message, size, to_count};
use serde_json::{Value, json};

use super::admin::{InspectArgs, cluster_health, mark_estimate, pair, row};
use super::{check, cordon, links, pending_split, recover, split};

/// Maximum length of a node's detail text within the table.
const DETAIL_CHARS_MAX: usize = 80;

/// `kvstore node ...`.
#[derive(Subcommand)]
pub(super) enum NodeCommand {
    /// List the nodes of the cluster
    List(InspectArgs),
    /// Show the state and round-trip time of the link between each pair of nodes
    ///
    /// A link is up, slow, flapping or down. Each node reports its own measurements, so a pair has two rows.
    Links(InspectArgs),
    /// Register a new node, or undo a drain
    ///
    /// For a new node, prints the command that starts it.
    Add {
        /// Id of the node
        id: String,
        /// gRPC address of the node
        #[arg(value_name = "HOST:PORT")]
        address: String,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Move a node's replicas away and remove it permanently
    Remove {
        /// Id of the node
        id: String,
        /// Remove a node that is down without copying from it. Data that only this node had is lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Move all replicas off a node, but keep it as a member
    Drain {
        /// Id of the node
        id: String,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Move all leaders off a node for maintenance; its data stays
    ///
    /// The node keeps its replicas and serves requests, and is not replaced automatically however
    /// long it is down. `kvstore node list` shows when its leaders have left. Fails if stopping the
    /// node would leave a shard or the meta group without a quorum.
    Cordon {
        /// Id of the node
        id: String,
        /// Cordon the node even if stopping it would cause an outage
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// End a node's maintenance, so that it can lead again
    Uncordon {
        /// Id of the node
        id: String,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Permanently replace a node with another
    Replace {
        /// Id of the node to remove
        id: String,
        /// Id of the replacement node, which may join later
        by: String,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Let a node that lost its data rejoin under its old id
    ///
    /// The old instance must have been unreachable for 30 s. The node waits with an empty data
    /// directory until it is admitted, and then receives its data from the other nodes.
    Renew {
        /// Id of the node
        id: String,
        #[command(flatten)]
        look: InspectArgs,
    },
}

impl NodeCommand {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::List(look) => list_nodes(&look, output).await,
            Self::Links(look) => links::list(&look, output).await,
            Self::Add { id, address, look } => {
                let request = AddNodeRequest { id: id.clone(), address };
                let client = look.connection.client();
                let command = client.add_node(request).await?.start_command;
                let said = if command.is_empty() {
                    format!("{id} is already a member and remains in the cluster")
                } else {
                    command.clone()
                };
                look.form.done(output, &said, &json!({ "node": id, "startCommand": command }))?;

                let joining = (!command.is_empty()).then_some(id.as_str());
                pending_split::announce(&client, joining, output).await
            }
            Self::Remove { id, force, look } => {
                let said = format!("{id} is being removed");
                let request = RemoveNodeRequest { id: id.clone(), force };
                let client = look.connection.client();
                client.remove_node(request).await?;
                look.form.done(output, &said, &json!({ "node": id }))?;
                pending_split::announce(&client, None, output).await
            }
            Self::Drain { id, look } => {
                let said = format!("{id} is being drained");
                let client = look.connection.client();
                client.drain_node(DrainNodeRequest { id: id.clone() }).await?;
                look.form.done(output, &said, &json!({ "node": id }))?;
                pending_split::announce(&client, None, output).await
            }
            Self::Cordon { id, force, look } => cordon::run(&id, force, &look, output).await,
            Self::Uncordon { id, look } => {
                let mut request = UncordonNodeRequest::default();
                request.id.clone_from(&id);
                look.connection.client().uncordon_node(request).await?;

                let text = format!("{id} is uncordoned");
                look.form.done(output, &text, &json!({ "node": id, "cordoned": false }))
            }
            Self::Replace { id, by, look } => {
                let said = format!("{id} is being replaced by {by}");
                let object = json!({ "node": id, "by": by });
                let client = look.connection.client();
                client.replace_node(ReplaceNodeRequest { id, by }).await?;
                look.form.done(output, &said, &object)?;
                pending_split::announce(&client, None, output).await
            }
            Self::Renew { id, look } => {
                let said = format!("{id} can now rejoin with an empty data directory");
                let client = look.connection.client();
                client.renew_node(RenewNodeRequest { id: id.clone() }).await?;
                look.form.done(output, &said, &json!({ "node": id }))?;
                pending_split::announce(&client, None, output).await
            }
        }
    }
}

async fn list_nodes(look: &InspectArgs, output: &mut Output) -> Result<()> {
    let client = look.connection.client();
    let found = client.list_nodes(ListNodesRequest {}).await?;
    if look.form.is_json() {
        let health = cluster_health(&client).await?;
        let split = pending_split::to_json(health.pending_split.as_ref());
        let reports = health.nodes;
        let node = |node: Node| {
            let health = reports.iter().find(|report| report.id == node.id);
            json!({
                "id": node.id,
                "address": node.address,
                "state": node.state,
                "detail": node.detail,
                "cordoned": health.is_some_and(|health| health.cordoned),
                "degradation": health.map_or("", |health| &health.degradation),
                "replicas": node.replicas,
                "leaders": node.leaders,
                "moving": node.moving,
                "zone": node.zone,
                "weight": node.weight,
                "metaVoter": node.meta_voter,
            })
        };
        let nodes: Vec<Value> = found.nodes.into_iter().map(node).collect();
        return output
            .json(&json!({ "epoch": found.epoch, "nodes": nodes, "pendingSplit": split }));
    }
    let heading =
        ["NODE", "ADDRESS", "STATE", "REPLICAS", "LEADS", "MOVING", "WEIGHT", "META", "ZONE"];
    let mut rows = vec![row(heading)];
    // Long details are printed below the table.
    let is_long = |node: &&Node| node.detail.chars().count() > DETAIL_CHARS_MAX;
    let notes = found.nodes.iter().filter(is_long);
    let notes: Vec<_> = notes.map(|node| format!("{}: {}", node.id, node.detail)).collect();
    let node = |node: Node| {
        let state = match &node.detail {
            detail if detail.is_empty() || is_long(&&node) => node.state,
            detail => format!("{} ({detail})", node.state),
        };
        let meta = if node.meta_voter { "votes" } else { "-" };
        let zone = if node.zone.is_empty() { "-" } else { &node.zone };
        row([
            &node.id,
            &node.address,
            &state,
            &node.replicas.to_string(),
            &node.leaders.to_string(),
            &node.moving.to_string(),
            &node.weight.to_string(),
            meta,
            zone,
        ])
    };
    rows.extend(found.nodes.into_iter().map(node));
    output.table(&rows)?;
    notes.iter().try_for_each(|note| output.line(note))?;
    output.finish()?;

    // The notice goes to standard error, because scripts parse the table.
    if let Some(split) = cluster_health(&client).await?.pending_split {
        print_message(&pending_split::notice(&split));
    }
    Ok(())
}

/// `kvstore shard ...`.
#[derive(Subcommand)]
pub(super) enum ShardCommand {
    /// List shards with their leaders, replicas and ongoing moves
    List(InspectArgs),
    /// Transfer a shard's leadership to another node
    ///
    /// Leader balancing undoes the transfer after about 5 seconds. To keep leaders off a node, use
    /// `kvstore node cordon`.
    MoveLeader {
        /// Shard number
        shard: u32,
        /// Id of the new leader
        node: String,
        #[command(flatten)]
        look: InspectArgs,
    },
}

impl ShardCommand {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::List(look) => list_shards(&look, output).await,
            Self::MoveLeader { shard, node, look } => {
                let said = format!("{node} leads shard {shard}");
                let object = json!({ "shard": shard, "leader": node });
                let request = MoveLeaderRequest { shard, node };
                look.connection.client().move_leader(request).await?;
                look.form.done(output, &said, &object)
            }
        }
    }
}

/// Returns the shards, each with a flag that is true if its key and byte counts are exact.
async fn counted_shards(look: &InspectArgs) -> Result<Vec<(Shard, bool)>> {
    let client = look.connection.client();
    let (listed, stats) =
        tokio::join!(client.list_shards(ListShardsRequest {}), client.stats(StatsRequest {}));
    let shards = listed?.shards;
    // Keep the listing's estimates unless both responses cover the same shards, because a resharding
    // changes the meaning of shard numbers.
    let counts = stats.ok().map(|stats| stats.shards).filter(|it| it.len() == shards.len());
    let mut counts = counts.into_iter().flatten();
    let counted = shards.into_iter().map(|shard| match counts.next() {
        Some(count) => (Shard { keys: count.keys, bytes: count.bytes, ..shard }, count.exact),
        None => (shard, false),
    });
    Ok(counted.collect())
}

async fn list_shards(look: &InspectArgs, output: &mut Output) -> Result<()> {
    let shards = Box::pin(counted_shards(look)).await?;
    if look.form.is_json() {
        let shards: Vec<Value> =
            shards.iter().map(|(it, exact)| shard_object(it, *exact)).collect();
        return output.json(&json!({ "shards": shards }));
    }
    let mut rows = vec![row(["SHARD", "LEADER", "REPLICAS", "KEYS", "DATA", "MOVES"])];
    rows.extend(shards.into_iter().map(|(shard, exact)| {
        let leader = if shard.leader.is_empty() { "none" } else { &shard.leader };
        row([
            &shard.id.to_string(),
            leader,
            &shard.replicas.join(","),
            &mark_estimate(to_count(shard.keys), exact),
            &mark_estimate(size(to_count(shard.bytes)), exact),
            &shard.change.as_ref().map_or_else(|| "-".to_owned(), format_change),
        ])
    }));
    output.table(&rows)
}

fn shard_object(shard: &Shard, exact: bool) -> Value {
    let change = shard.change.as_ref().map(|change| {
        json!({
            "from": change.from,
            "to": change.to,
            "step": change.step,
            "entriesBehind": change.entries_behind,
            "progress": change.progress,
            "secondsLeft": change.seconds_left,
        })
    });
    json!({
        "id": shard.id,
        "leader": shard.leader,
        "replicas": shard.replicas,
        "voters": shard.voters,
        "learners": shard.learners,
        "target": shard.target,
        "change": change,
        "keys": to_count(shard.keys),
        "bytes": to_count(shard.bytes),
        "exact": exact,
    })
}

/// Describes a shard's ongoing replica move or split, for example `n1 to n4: copying, 43 %, 120
/// entries behind, about 2m 5s left`.
fn format_change(change: &ShardChange) -> String {
    if change.step == SPLITTING {
        return "resharding".to_owned();
    }
    let route = match (change.from.as_str(), change.to.as_str()) {
        ("", to) => format!("to {to}"),
        (from, "") => format!("off {from}"),
        (from, to) => format!("{from} to {to}"),
    };
    let mut words = vec![
        format!("{route}: {}", change.step),
        format!("{} %", to_count(100.0 * change.progress)),
    ];
    if change.entries_behind > 0 {
        words.push(format!("{} entries behind", change.entries_behind));
    }
    words.extend(change.seconds_left.map(|seconds| format!("about {} left", age(seconds))));
    words.join(", ")
}

/// `kvstore cluster ...`.
#[derive(Subcommand)]
pub(super) enum ClusterCommand {
    /// Show or change cluster-wide settings
    Settings {
        /// Number of replicas of each shard
        #[arg(long, value_name = "NODES")]
        replication_factor: Option<u32>,
        /// How long a node may be down before its replicas are rebuilt on other nodes, such as 90s,
        /// 30m, 12h or 7d; 0 for never
        #[arg(long, value_name = "TIME", value_parser = period_or_zero)]
        replace_after: Option<u32>,
        /// Maximum concurrent replica moves in the cluster
        #[arg(long, value_name = "REPLICAS")]
        moves: Option<u32>,
        /// If true, only `kvstore cluster upgrade --now` raises the cluster version
        #[arg(long, value_name = "BOOL")]
        upgrade_by_hand: Option<bool>,
        /// The zones for leaders, best first, such as east,west; '' spreads them over all zones.
        /// Changing the order moves the leaders within seconds
        #[arg(long, value_name = "ZONES", value_parser = leader_zones)]
        leader_zones: Option<LeaderZones>,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Show the progress of a rolling upgrade, or finalize it
    Upgrade {
        /// Raise the cluster version now to enable new features. Nodes running older releases are
        /// rejected afterwards
        #[arg(long)]
        now: bool,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Change the number of shards, up or down
    ///
    /// Copies all data into new shards while the cluster serves requests, and waits until it has
    /// switched to them. Interrupting the command does not stop the resharding, but --cancel does.
    /// --dry-run shows the size of each new shard, and the disk space that each node needs.
    Split(split::SplitArgs),
    /// Check replicas for consistency and replace faulty ones
    ///
    /// Compares all replicas and verifies their checksums. Waits until the check is done, however
    /// long that takes. Exits with code 1 if replicas differ, are corrupt, or could not be checked.
    Check {
        /// Check only this shard
        #[arg(long, value_name = "NUMBER")]
        shard: Option<u32>,
        #[command(flatten)]
        look: InspectArgs,
    },
    /// Rebuild a cluster that has permanently lost its quorum
    #[command(after_help = recover::HELP)]
    Recover(recover::Recover),
}

impl ClusterCommand {
    pub(super) fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Upgrade { now, look } => super::block_on(upgrade(&look, now, output)),
            Self::Settings {
                replication_factor,
                replace_after,
                moves,
                upgrade_by_hand,
                leader_zones,
                look,
            } => {
                let change = UpdateClusterSettingsRequest {
                    replication_factor,
                    replace_after_seconds: replace_after,
                    moves_max: moves,
                    upgrade_by_hand,
                    backups: None,
                    leader_zones,
                };
                super::block_on(settings(change, &look, output))
            }
            Self::Check { shard, look } => super::block_on(check::run(shard, &look, output)),
            Self::Split(split) => super::block_on(split.run(output)),
            Self::Recover(recover) => recover.run(output),
        }
    }
}

/// Parses a comma-separated list of zones.
fn leader_zones(text: &str) -> Result<LeaderZones, String> {
    let mut list = LeaderZones::default();
    if !text.trim().is_empty() {
        list.zones = text.split(',').map(|zone| zone.trim().to_owned()).collect();
    }

    if list.zones.iter().any(String::is_empty) {
        return Err("a zone's name is empty; write the list as east,west".to_owned());
    }
    Ok(list)
}

async fn settings(
    change: UpdateClusterSettingsRequest,
    look: &InspectArgs,
    output: &mut Output,
) -> Result<()> {
    let client = look.connection.client();
    let may_schedule_split = change.replication_factor.is_some();
    let settings = if change == UpdateClusterSettingsRequest::default() {
        client.get_cluster_settings(GetClusterSettingsRequest {}).await?.settings
    } else {
        let update = client.update_cluster_settings(change);
        update.await?.settings
    };
    show_settings(look, &settings.unwrap_or_default(), output)?;

    if may_schedule_split {
        pending_split::announce(&client, None, output).await?;
    }
    Ok(())
}

/// Prints the versions of the cluster and its nodes or, if `now` is set, finalizes the upgrade.
async fn upgrade(look: &InspectArgs, now: bool, output: &mut Output) -> Result<()> {
    let client = look.connection.client();
    if now {
        let version = client.finish_upgrade(FinishUpgradeRequest {}).await?.version;
        let said = format!("the cluster has version {version}");
        look.form.done(output, &said, &json!({ "version": version }))?;
        return pending_split::announce(&client, None, output).await;
    }
    let found = client.list_nodes(ListNodesRequest {}).await?;
    if look.form.is_json() {
        let node = |node: &Node| json!({ "id": node.id, "release": node.release, "newestVersion": node.newest_version });
        let nodes: Vec<Value> = found.nodes.iter().map(node).collect();
        return output.json(&json!({ "version": found.version, "nodes": nodes }));
    }
    let mut rows = vec![row(["NODE", "RELEASE", "NEWEST VERSION"])];
    rows.extend(found.nodes.iter().map(|node| {
        let release = if node.release.is_empty() { "unknown" } else { &node.release };
        row([&node.id, release, &node.newest_version.to_string()])
    }));
    output.table(&rows)?;
    output.line(&format_upgrade_status(found.version, &found.nodes))
}

fn format_upgrade_status(version: u32, nodes: &[Node]) -> String {
    let newest = || nodes.iter().map(|node| node.newest_version);
    let (least, most) = (newest().min().unwrap_or(version), newest().max().unwrap_or(version));
    if least > version {
        format!(
            "the cluster has version {version}, and moves to {least} once all nodes have been up for an hour; to upgrade now, run: kvstore cluster upgrade --now"
        )
    } else if most > version {
        format!("the cluster stays at version {version} until every node supports {most}")
    } else {
        format!("the cluster has version {version}, the newest that its nodes support")
    }
}

fn show_settings(
    look: &InspectArgs,
    settings: &ClusterSettings,
    output: &mut Output,
) -> Result<()> {
    // The remaining settings are omitted here, because `kvstore backup schedule` shows them.
    let &ClusterSettings {
        replication_factor,
        replace_after_seconds,
        moves_max,
        upgrade_by_hand,
        ..
    } = settings;
    let leader_zones = settings.leader_zones.clone().unwrap_or_default().zones;
    if look.form.is_json() {
        return output.json(&json!({
            "replicationFactor": replication_factor,
            "replaceAfterSeconds": replace_after_seconds,
            "movesMax": moves_max,
            "upgradeByHand": upgrade_by_hand,
            "leaderZones": leader_zones,
        }));
    }

    let replace_after = match replace_after_seconds {
        0 => "never".to_owned(),
        seconds => age(f64::from(seconds)),
    };
    let leader_zones =
        if leader_zones.is_empty() { "any".to_owned() } else { leader_zones.join(", ") };
    output.table(&[
        pair("replication factor", replication_factor.to_string()),
        pair("replace after", replace_after),
        pair("moves at a time", moves_max.to_string()),
        pair("upgrade by hand", upgrade_by_hand.to_string()),
        pair("leader zones", leader_zones),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_status_includes_the_next_step() {
        let node = |newest_version| Node { newest_version, ..Node::default() };
        for (nodes, words) in [
            ([node(1), node(1)], "version 1, the newest that its nodes support"),
            ([node(2), node(1)], "version 1 until every node supports 2"),
            ([node(2), node(2)], "to upgrade now, run: kvstore cluster upgrade --now"),
        ] {
            let text = format_upgrade_status(1, &nodes);
            assert!(text.ends_with(words), "{text}");
        }
    }

    #[test]
    fn shard_change_is_formatted_as_text() {
        let change = ShardChange {
            from: "n1".to_owned(),
            to: "n4".to_owned(),
            step: "copying".to_owned(),
            entries_behind: 120,
            progress: 0.434,
            seconds_left: Some(120.0),
        };
        let words = "n1 to n4: copying, 43 %, 120 entries behind, about 2m 0s left";
        assert_eq!(format_change(&change), words);
        let split = ShardChange { step: SPLITTING.to_owned(), ..ShardChange::default() };
        assert_eq!(format_change(&split), "resharding");
        let grows = ShardChange { from: String::new(), step: "joining".to_owned(), ..change };
        let grows = ShardChange { entries_behind: 0, seconds_left: None, ..grows };
        assert_eq!(format_change(&grows), "to n4: joining, 43 %");
        let shrinks = ShardChange { from: "n1".to_owned(), to: String::new(), ..grows };
        assert_eq!(format_change(&shrinks), "off n1: joining, 43 %");
    }
}
