//! Benchmarks application tasks: leases and locks against etcd, and patches and filters against
//! doing the same work in the client.

mod documents;
mod leases;
mod locks;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::transport::{Channel, Endpoint};

use self::documents::Location;
use crate::client::Connections;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::report::{median, number, sorted};
use crate::{Outcome, System};

#[derive(Debug, Clone, Copy)]
enum Task {
    Renewals { ids_per_request: usize },
    HandOvers,
    Patches,
    Filters,
}

/// Each task with its name and the name of its baseline.
const TASKS: [(&str, &str, Task); 5] = [
    ("renew", "etcd", Task::Renewals { ids_per_request: 1 }),
    ("renew-100", "etcd", Task::Renewals { ids_per_request: 100 }),
    ("lock", "etcd", Task::HandOvers),
    ("patch", "get, edit and put", Task::Patches),
    ("filter", "filter in the client", Task::Filters),
];

/// The names that `rows=` accepts.
pub fn names() -> Vec<&'static str> {
    TASKS.iter().map(|(name, ..)| *name).collect()
}

/// The workers of one measurement. They loop until they are dropped.
#[derive(Default)]
struct Load {
    workers: JoinSet<Outcome<()>>,
    completed: Arc<AtomicU64>,
}

impl Load {
    /// Returns the completed operations per second, or the first error of a worker.
    async fn rate(mut self, options: &Options) -> Outcome<f64> {
        sleep(options.warm_up).await;
        let (start, before) = (Instant::now(), self.completed.load(Ordering::Relaxed));
        sleep(options.time).await;
        let completed = self.completed.load(Ordering::Relaxed) - before;
        let rate = completed as f64 / start.elapsed().as_secs_f64();
        if let Some(ended) = self.workers.try_join_next() {
            ended??;
        }
        self.workers.shutdown().await;
        Ok(rate)
    }
}

pub async fn run(options: &Options) -> Outcome<()> {
    println!("| task | baseline | baseline/s | kvstore/s | ratio (range over rounds) |");
    println!("|{}", "---|".repeat(5));
    for (name, baseline, task) in TASKS.into_iter().filter(|(name, ..)| options.wants(name)) {
        let mut rounds = Vec::new();
        for round in 0..options.rounds {
            let mut rates = [0.0; 2];
            for side in [round % 2, 1 - round % 2] {
                rates[side] = measure(task, side == 0, options).await?;
            }
            rounds.push(rates);
        }
        let [before, after] =
            [0, 1].map(|side| median(&sorted(rounds.iter().map(|rates| rates[side]))));
        let ratios = sorted(rounds.iter().map(|[before, after]| after / before));
        println!(
            "| {name} | {baseline} | {} | {} | {:.2} ({:.2} to {:.2}) |",
            number(before),
            number(after),
            after / before,
            ratios[0],
            ratios[ratios.len() - 1],
        );
    }
    Ok(())
}

/// Measures one side of a task on a new cluster.
async fn measure(task: Task, is_baseline: bool, options: &Options) -> Outcome<f64> {
    let system = match task {
        Task::Renewals { .. } | Task::HandOvers if is_baseline => System::Etcd,
        _ => System::Kvstore,
    };
    let location = if is_baseline { Location::Client } else { Location::Server };
    let mut cluster = Cluster::start(system, options, &options.settings)?;
    Connections::open_with_reads(&mut cluster, 1, 100).await?;
    let mut nodes: Vec<Channel> = Vec::new();
    for node in &cluster.nodes {
        nodes.push(Endpoint::from_shared(node.address.clone())?.connect().await?);
    }
    let load = match task {
        Task::Renewals { ids_per_request } => {
            leases::renew(system, &nodes, ids_per_request).await?
        }
        Task::HandOvers => locks::contend(system, &nodes).await?,
        Task::Patches => documents::patch(location, &nodes).await?,
        Task::Filters => documents::filter(location, &nodes).await?,
    };
    let rate = load.rate(options).await?;
    drop(nodes);
    cluster.stop()?;
    Ok(rate)
}
