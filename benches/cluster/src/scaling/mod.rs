//! Measures how throughput grows with the number of nodes.
//!
//! Each node gets a fixed CPU quota, so that adding a node adds CPU time, as adding a machine
//! would. The quota applies only while a workload runs, and not during startup, loading or scrapes.

mod chart;
mod counters;
mod plan;
mod profile;
mod quota;
mod results;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use self::counters::{COUNTS, Counters, LEADER_CHANGES, idle_seconds};
pub use self::plan::Plan;
use self::profile::Profiler;
use self::quota::{PERIOD_MICROS, Quotas};
use self::results::{Cell, Results, Sample};
use crate::binary::Binary;
use crate::client::Connections;
use crate::cluster::{Cluster, server_command};
use crate::keys::{self, Random};
use crate::options::Options;
use crate::rows::{self, Row, SCALING_ROWS};
use crate::{Outcome, System, machine, svg};

/// The size that all others are compared with: the largest cluster that has one shard by default.
const BASELINE_NODES: usize = 3;

const KEY_GROUP_SETTING: &str = "kvstore.hash-ring.key-group-segments";

/// How long to wait for the leaders to spread evenly over the nodes.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(15);

/// Measures every selected row for every binary and cluster size, and reports the results.
pub async fn run(plan: &Plan, options: &Options) -> Outcome<()> {
    let largest = plan.sizes.last().copied().unwrap_or_default();
    let create = |percent| Quotas::create(plan.cgroup.as_deref(), largest, percent);
    let quotas = plan.quota_percent.map(create).transpose()?;
    plan.profiles.as_ref().map(fs::create_dir_all).transpose()?;
    let quota = plan.quota_percent.map_or_else(
        || "no CPU quota".to_owned(),
        |percent| format!("{percent} % of a core in every {} ms", PERIOD_MICROS / 1_000),
    );
    println!(
        "per node: {quota}, {} clients, {} connections; {} keys; {} rounds of {:?} after a warm-up of {:?}; seed {}",
        options.clients,
        options.connections,
        options.keys,
        options.rounds,
        options.time,
        options.warm_up,
        options.seed
    );
    let selected: Vec<Row> =
        SCALING_ROWS.into_iter().filter(|row| options.wants(row.name)).collect();
    let mut binaries = Vec::new();
    for (binary, Binary { path, label }) in options.binaries.iter().enumerate() {
        let mut rows = selected.clone();
        if rows.iter().any(|row| row.is_grouped) && !has_key_groups(path)? {
            println!("{label} has no key groups; skipping the group-* rows");
            rows.retain(|row| !row.is_grouped);
        }
        binaries.push((binary, rows));
    }
    let mut results = Results::new(plan, selected, options);
    let mut seeds = Random::new(options.seed);
    for _ in 0..options.rounds {
        let seed = seeds.next();
        for &nodes in &plan.sizes {
            for (binary, rows) in binaries.iter().filter(|(_, rows)| !rows.is_empty()) {
                let clients = options.clients * nodes;
                let options = Options { clients, nodes, seed, ..options.with_binary(*binary) };
                measure(*binary, rows, &options, quotas.as_ref(), &mut results).await?;
            }
        }
        binaries.rotate_left(1);
    }
    results.print();
    let path = options.svg.clone().unwrap_or_else(|| options.directory.join("scaling.svg"));
    svg::save(&path, &chart::draw(&results)?)?;
    match results.failed_calls() {
        0 => Ok(()),
        failed => Err(format!("{failed} calls failed: their rows are invalid").into()),
    }
}

fn has_key_groups(binary: &Path) -> Outcome<bool> {
    let output = server_command(binary).arg("config").output()?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`{} config` failed: {error}", binary.display()).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).contains(KEY_GROUP_SETTING))
}

/// Starts one cluster, measures `rows` on it, and kills it.
async fn measure(
    binary: usize,
    rows: &[Row],
    options: &Options,
    quotas: Option<&Quotas>,
    results: &mut Results<'_>,
) -> Outcome<()> {
    let (mut cluster, mut connections) = start(rows, options).await?;
    quotas.map_or(Ok(()), |quotas| quotas.attach(&cluster))?;
    let set_enforced = |on| quotas.map_or(Ok(()), |quotas| quotas.set_enforced(on));
    let mut seeds = Random::new(options.seed);
    for &row in rows {
        let cell = Cell { row: row.name, binary, nodes: options.nodes };
        let before = Counters::read(&cluster)?;
        let profiler = results.plan.profiles.as_ref().map(|directory| {
            let name =
                format!("{}-{}-{}.data", options.binaries[binary].label, cell.nodes, cell.row);
            Profiler::start(&cluster, &directory.join(name), options.warm_up + options.time)
        });
        let profiler = profiler.transpose()?;
        set_enforced(true)?;
        let (started, idle_before) = (Instant::now(), idle_seconds()?);
        let figures =
            rows::measure(row, &mut cluster, &mut connections, options, seeds.next()).await?;
        let idle_cores = (idle_seconds()? - idle_before) / started.elapsed().as_secs_f64();
        set_enforced(false)?;
        let after = Counters::read(&cluster)?;
        profiler.map_or(Ok(()), Profiler::finish)?;
        let sample = Sample {
            counts: COUNTS
                .map(|(_, source)| after.since(&before, &source) / figures.calls_sent as f64),
            leader_changes: after.since(&before, &LEADER_CHANGES),
            is_balanced: is_balanced(&connections),
            idle_share: idle_cores / machine::processors() as f64,
            figures,
        };
        results.add(cell, sample);
    }
    cluster.kill()
}

/// Starts a cluster, loads the keys that `rows` need, and waits for its leaders to be balanced.
async fn start(rows: &[Row], options: &Options) -> Outcome<(Cluster, Connections)> {
    let has_groups = rows.iter().any(|row| row.is_grouped);
    let mut settings = Vec::new();
    if options.nodes > BASELINE_NODES {
        settings.push("kvstore.hash-ring.split-at-start=true".to_owned());
        // The other rows can share the cluster, because their keys contain no delimiter.
        settings.extend(has_groups.then(|| format!("{KEY_GROUP_SETTING}=1")));
    }
    settings.extend(options.settings.iter().cloned());
    let started = Instant::now();
    let mut cluster = Cluster::start(System::Kvstore, options, &settings)?;
    // One read per node is enough, because loading reaches every shard.
    let mut connections =
        Connections::open_with_reads(&mut cluster, options.connections, 1).await?;
    connections.learn(&mut cluster).await?;
    let healthy = started.elapsed();
    if rows.iter().any(|row| !row.is_grouped) {
        rows::load_in_batches(&connections, keys::key, options).await?;
    }
    if has_groups {
        rows::load_in_batches(&connections, keys::grouped_key, options).await?;
    }
    let loaded = started.elapsed();
    while !is_balanced(&connections) && started.elapsed() < loaded + BALANCE_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(50)).await;
        connections.learn(&mut cluster).await?;
    }
    let (leaders, ready) = (connections.leader_counts(), started.elapsed());
    eprintln!(
        "healthy at {healthy:.1?}, loaded at {loaded:.1?}, leaders {leaders:?} at {ready:.1?}"
    );
    Ok((cluster, connections))
}

/// True if no node leads more than its share of the shards, rounded up.
fn is_balanced(connections: &Connections) -> bool {
    let counts = connections.leader_counts();
    let share = counts.iter().sum::<usize>().div_ceil(counts.len());
    counts.iter().all(|count| *count <= share)
}
