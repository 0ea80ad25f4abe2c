//! Starts a cluster, loads it, and grows it to the shape that is measured.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::shape::Shape;
use crate::client::Connections;
use crate::cluster::{Cluster, server_command};
use crate::options::Options;
use crate::rows::{self, Row};
use crate::{Outcome, System, keys};

const KEY_GROUP_SETTING: &str = "kvstore.hash-ring.key-group-segments";

/// How long to wait for the replicas and leaders to reach their planned nodes.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a settled cluster of this shape, with the keys that `rows` need.
pub async fn start(
    shape: Shape,
    rows: &[Row],
    options: &Options,
) -> Outcome<(Cluster, Connections)> {
    let has_groups = rows.iter().any(|row| row.is_grouped);
    let mut settings = Vec::new();
    if let Some(shards) = shape.shards.filter(|_| shape.is_new) {
        settings.push("kvstore.hash-ring.split-at-start=true".to_owned());
        settings.push(format!("kvstore.hash-ring.shards={shards}"));
    }
    if has_groups && shape.shards.is_some() {
        // The other rows can share the cluster, because their keys contain no delimiter.
        settings.push(format!("{KEY_GROUP_SETTING}=1"));
    }
    settings.extend(options.settings.iter().cloned());

    let started = Instant::now();
    let nodes = if shape.is_new { shape.nodes } else { shape.nodes.min(Shape::BASELINE.nodes) };
    let initial = Options { nodes, ..options.clone() };
    let mut cluster = Cluster::start(System::Kvstore, &initial, &settings)?;

    // One read per node is enough, because loading reaches every shard.
    let loaders = Connections::open_with_reads(&mut cluster, options.connections, 1).await?;
    if rows.iter().any(|row| !row.is_grouped) {
        rows::load_in_batches(&loaders, keys::key, options).await?;
    }
    if has_groups {
        rows::load_in_batches(&loaders, keys::grouped_key, options).await?;
    }

    cluster.grow(options, &settings)?;
    let mut connections =
        Connections::open_with_reads(&mut cluster, options.connections, 1).await?;
    settle(&cluster, options).await?;
    if let Some(shards) = shape.shards.filter(|_| !shape.is_new) {
        let count = format!("--shards={shards}");
        run(&options.kvstore, &["cluster", "split", &count, "--yes", &endpoint(&cluster)])?;
        settle(&cluster, options).await?;
    }

    connections.learn(&mut cluster).await?;
    eprintln!("{shape}: leaders {:?} after {:.1?}", connections.leader_counts(), started.elapsed());
    Ok((cluster, connections))
}

pub fn has_key_groups(binary: &Path) -> Outcome<bool> {
    Ok(run(binary, &["config"])?.contains(KEY_GROUP_SETTING))
}

/// Waits until no replica moves, and each shard is led by its preferred node.
async fn settle(cluster: &Cluster, options: &Options) -> Outcome<()> {
    let is_settled = |shard: &Value| {
        let has_vote = |node| shard["voters"].as_array().is_some_and(|all| all.contains(node));
        let is_placed = shard["target"].as_array().is_some_and(|all| all.iter().all(has_vote));
        is_placed && shard["change"].is_null() && shard["leader"] == shard["target"][0]
    };

    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let text = run(&options.kvstore, &["shard", "list", "--output=json", &endpoint(cluster)])?;
        let list: Value = serde_json::from_str(&text)?;
        if list["shards"].as_array().is_some_and(|shards| shards.iter().all(is_settled)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("the cluster did not settle: {text}").into());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn endpoint(cluster: &Cluster) -> String {
    format!("--endpoint={}", cluster.nodes[0].address)
}

/// Runs a command of the CLI, and returns its output.
fn run(binary: &Path, arguments: &[&str]) -> Outcome<String> {
    let output = server_command(binary).args(arguments).output()?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(
            format!("`{} {}` failed: {error}", binary.display(), arguments.join(" ")).into()
        );
    }
    Ok(String::from_utf8(output.stdout)?)
}
