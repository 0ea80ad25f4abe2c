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
mod setup;
mod shape;

use std::fs;
use std::time::Instant;

use self::counters::{COUNTS, Counters, LEADER_CHANGES, idle_seconds};
pub use self::plan::Plan;
use self::profile::Profiler;
use self::quota::{PERIOD_MICROS, Quotas};
use self::results::{Cell, Results, Sample};
use self::setup::{has_key_groups, start};
use self::shape::Shape;
use crate::binary::Binary;
use crate::client::Connections;
use crate::keys::Random;
use crate::options::Options;
use crate::rows::{self, Row, SCALING_ROWS};
use crate::{Outcome, machine, svg};

/// Measures every selected row for every binary and cluster size, and reports the results.
pub async fn run(plan: &Plan, options: &Options) -> Outcome<()> {
    let largest = plan.shapes.last().map_or(0, |shape| shape.nodes);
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
        for &shape in &plan.shapes {
            let nodes = shape.nodes;
            for (binary, rows) in binaries.iter().filter(|(_, rows)| !rows.is_empty()) {
                let clients = options.clients * nodes;
                let options = Options { clients, nodes, seed, ..options.with_binary(*binary) };
                measure(*binary, shape, rows, &options, quotas.as_ref(), &mut results).await?;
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

/// Starts one cluster, measures `rows` on it, and kills it.
async fn measure(
    binary: usize,
    shape: Shape,
    rows: &[Row],
    options: &Options,
    quotas: Option<&Quotas>,
    results: &mut Results<'_>,
) -> Outcome<()> {
    let (mut cluster, mut connections) = start(shape, rows, options).await?;
    quotas.map_or(Ok(()), |quotas| quotas.attach(&cluster))?;
    let set_enforced = |on| quotas.map_or(Ok(()), |quotas| quotas.set_enforced(on));
    let mut seeds = Random::new(options.seed);
    for &row in rows {
        let cell = Cell { row: row.name, binary, shape };
        let before = Counters::read(&cluster)?;
        let profiler = results.plan.profiles.as_ref().map(|directory| {
            let shape = shape.to_string().replace('/', "-");
            let name = format!("{}-{shape}-{}.data", options.binaries[binary].label, cell.row);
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

/// True if no node leads more than its share of the shards, rounded up.
fn is_balanced(connections: &Connections) -> bool {
    let counts = connections.leader_counts();
    let share = counts.iter().sum::<usize>().div_ceil(counts.len());
    counts.iter().all(|count| *count <= share)
}
