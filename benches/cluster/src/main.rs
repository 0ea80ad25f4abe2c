//! Benchmarks a kvstore cluster against an etcd cluster on this machine, with the same client and
//! requests. Each round runs every workload ("row") on etcd and on each kvstore binary, in an
//! order that rotates between rounds. `benches/README.md` discusses how fair the comparison is.
//!
//! Only one system runs at a time, so that it has the machine and disk to itself. Each run starts
//! the system on empty directories, preloads the keys, measures the workloads and stops the system.

#![expect(clippy::cast_precision_loss, reason = "counts of a benchmark, far below 2^53")]

mod apps;
mod binary;
mod chart;
mod client;
mod cluster;
mod cost;
mod idle;
mod keys;
mod machine;
mod options;
mod process;
#[allow(
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    dead_code,
    reason = "generated code"
)]
mod proto {
    tonic::include_proto!("proto");
}
mod report;
mod rows;
mod scaling;
mod svg;
mod threads;
mod watch;

use std::process::ExitCode;
use std::time::Instant;

use client::Connections;
use cluster::Cluster;
use keys::Random;
use options::Options;
use report::{Contestant, Report};
use rows::{DataState, ROWS, Row};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// A result whose error is printed to the user.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A system under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum System {
    Etcd,
    Kvstore,
}

impl System {
    pub const ALL: [Self; 2] = [Self::Etcd, Self::Kvstore];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Kvstore => "kvstore",
        }
    }
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Outcome<()> {
    let options = Options::parse(std::env::args().skip(1))?;
    machine::print(&options)?;
    runtime(options.threads)?.block_on(async {
        // A signal drops the benchmark future, which stops the server processes.
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        tokio::select! {
            outcome = perform(&options) => outcome,
            _ = interrupt.recv() => Err("interrupted".into()),
            _ = terminate.recv() => Err("terminated".into()),
        }
    })
}

/// Builds the Tokio runtime. A single-threaded runtime avoids synchronisation, which leaves more
/// CPU for the servers.
fn runtime(threads: usize) -> Outcome<Runtime> {
    let mut builder = match threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    Ok(builder.worker_threads(threads).enable_all().build()?)
}

async fn perform(options: &Options) -> Outcome<()> {
    if let Some(plan) = &options.scaling {
        return scaling::run(plan, options).await;
    }
    if let Some(plan) = &options.cost {
        return cost::run(plan, options).await;
    }
    if options.apps {
        return apps::run(options).await;
    }
    if let Some(time) = options.idle {
        idle::print_head(time);
        for system in &options.systems {
            idle::measure(*system, time, options).await?;
        }
        return Ok(());
    }
    if let Some(watchers) = options.watchers {
        watch::print_head(watchers);
        for system in &options.systems {
            watch::measure(*system, watchers, options).await?;
        }
        return Ok(());
    }
    println!(
        "{} nodes; {} clients over {} connections to each node; {} keys of {} bytes, uniform, values of {} bytes; {} rounds of {:?} after a warm-up of {:?}; seed {}",
        options.nodes,
        options.clients,
        options.connections,
        options.keys,
        keys::KEY_BYTES,
        keys::VALUE_BYTES,
        options.rounds,
        options.time,
        options.warm_up,
        options.seed
    );
    let mut report = Report::new(options);
    let mut contestants = Contestant::all(options);
    let mut seeds = Random::new(options.seed);
    for round in 0..options.rounds {
        // All contestants get the same seed, and thus the same requests.
        let seed = seeds.next();
        eprintln!("round {round}");
        for data in DataState::ALL {
            for &contestant in &contestants {
                turn(contestant, data, options, seed, &mut report).await?;
            }
        }
        contestants.rotate_left(1);
    }

    let failed = report.print();
    if failed > 0 {
        return Err(format!("{failed} calls failed: the results are invalid").into());
    }
    if let Some(path) = &options.svg {
        svg::save(path, &chart::draw(&report.rate_ratios(), &options.binaries)?)?;
    }
    Ok(())
}

/// Starts a kvstore or etcd cluster, measures the selected workloads for `data`, and stops the
/// cluster.
async fn turn(
    contestant: Contestant,
    data: DataState,
    options: &Options,
    seed: u64,
    report: &mut Report<'_>,
) -> Outcome<()> {
    let is_selected = |row: &Row| row.data == data && options.wants(row.name);
    if !ROWS.iter().any(is_selected) {
        return Ok(());
    }

    machine::settle(&options.directory)?;
    let start = Instant::now();
    let mut cluster = match contestant {
        Contestant::Etcd => Cluster::start(System::Etcd, options, &options.settings)?,
        Contestant::Kvstore(binary) => {
            Cluster::start(System::Kvstore, &options.with_binary(binary), &options.settings)?
        }
    };
    let mut connections = Connections::open(&mut cluster, options.connections).await?;
    let healthy = start.elapsed();
    rows::preload(&connections, options.keys, seed).await?;
    let mut seeds = Random::new(seed);
    for _ in 0..data.overwrites() {
        rows::overwrite(&connections, options.keys, seeds.next()).await?;
    }
    let stored = start.elapsed().saturating_sub(healthy);
    eprintln!(
        "{:8} healthy after {healthy:.1?}, keys stored in {stored:.1?}",
        contestant.name(options)
    );
    for row in ROWS {
        let seed = seeds.next();
        if is_selected(&row) {
            let figures = rows::measure(row, &mut cluster, &mut connections, options, seed).await?;
            report.add(row, contestant, figures);
        }
    }
    cluster.stop()
}
