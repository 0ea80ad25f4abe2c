//! Counts the instructions, allocations, system calls and thread wake-ups of each kind of request.
//!
//! Unlike times, these counts barely depend on the machine's speed, so they reveal regressions of a
//! few percent. Each binary runs once under callgrind and once natively. The work that an idle
//! cluster does in the same time is subtracted.

mod callgrind;
mod meter;
mod perf;
mod plan;
mod profile;
mod results;
mod workload;

use std::fs;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;

use self::callgrind::Callgrind;
use self::meter::{Meter, Window};
pub use self::plan::Plan;
use self::results::{Count, Results};
use self::workload::Workload;
use crate::Outcome;
use crate::client::Connections;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::rows::{COST_ROWS, Row};

/// How long the idle cluster is measured: three heartbeat intervals.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// Requests to each node before a row is measured. They fill caches and buffers, and make callgrind
/// translate the code.
const WARM_UP_REQUESTS: usize = 4;

/// Gets and short ranges are sent this many times as often as other requests, because they are so
/// cheap that one heartbeat more or less would show in the result.
const SMALL_READ_FACTOR: usize = 8;

/// How often a row is attempted, and the time between attempts.
const ATTEMPTS_MAX: usize = 12;
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Measures every selected row for every binary, and reports the counts that grew.
pub async fn run(plan: &Plan, options: &Options) -> Outcome<()> {
    callgrind::check_installed()?;
    plan.profiles.as_ref().map(fs::create_dir_all).transpose()?;
    let has_perf = perf::is_available();
    if !has_perf {
        println!("system calls are not counted: install perf and run as root to count them");
    }
    println!(
        "{} nodes; {} keys; {} requests per node, and {SMALL_READ_FACTOR} times as many small reads; seed {}",
        options.nodes,
        options.keys,
        plan.requests(options.nodes),
        options.seed
    );

    let rows: Vec<Row> = COST_ROWS.into_iter().filter(|row| options.wants(row.name)).collect();
    let mut results = Results::new(&rows, &options.binaries);
    for binary in 0..options.binaries.len() {
        let options = &options.with_binary(binary);
        let run = Run { plan, options, rows: &rows, binary };
        run.measure(Mode::Callgrind, &mut results).await?;
        run.measure(Mode::Native { has_perf }, &mut results).await?;
    }

    results.print();
    let growth = results.growth();
    if options.binaries.len() > 1 {
        println!("\nCounts that grew by more than their tolerance: {}", growth.len());
    }
    for line in &growth {
        println!("- {line}");
    }
    if plan.fails_on_growth && !growth.is_empty() {
        return Err("the cost per request grew; profile=PATH shows in which functions".into());
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum Mode {
    Callgrind,
    Native { has_perf: bool },
}

impl Mode {
    const fn name(self) -> &'static str {
        match self {
            Self::Callgrind => "under callgrind",
            Self::Native { .. } => "natively",
        }
    }
}

/// The measurements of one binary.
struct Run<'a> {
    plan: &'a Plan,
    options: &'a Options,
    rows: &'a [Row],
    binary: usize,
}

impl Run<'_> {
    /// Starts a cluster, measures all rows on it, and kills it.
    async fn measure(&self, mode: Mode, results: &mut Results<'_>) -> Outcome<()> {
        let launcher: &[&str] = match mode {
            Mode::Callgrind => &callgrind::LAUNCHER,
            Mode::Native { .. } => &[],
        };
        let (mut cluster, mut connections) = workload::start(launcher, self.options).await?;
        let mut meter = match mode {
            Mode::Callgrind => Meter::Callgrind(Callgrind::start(&cluster)?),
            Mode::Native { has_perf } => Meter::Native { has_perf },
        };

        // Reads and writes have separate idle measurements, because a group quiesces without writes.
        for rows in self.rows.chunk_by(|a, b| a.writes() == b.writes()) {
            let mut windows = Vec::new();
            for row in rows {
                eprintln!("{} {}: {}", self.label(), mode.name(), row.name);
                windows
                    .push(self.measure_row(row, &mut cluster, &mut connections, &mut meter).await?);
            }

            let wait = async {
                sleep(IDLE_TIME).await;
                Ok(())
            };
            let idle = meter.measure(&cluster, wait).await?;

            for (row, window) in rows.iter().zip(&windows) {
                self.record(row, window, &idle, results)?;
                if let (Mode::Callgrind, Some(directory)) = (mode, &self.plan.profiles) {
                    self.save_profiles(row, window, directory)?;
                }
            }
        }
        cluster.kill()
    }

    /// Measures a row. Retries after a failure, because on a busy machine a node under
    /// callgrind can be so slow that it declares itself degraded and rejects requests for a while.
    async fn measure_row(
        &self,
        row: &Row,
        cluster: &mut Cluster,
        connections: &mut Connections,
        meter: &mut Meter,
    ) -> Outcome<Window> {
        for _ in 1..ATTEMPTS_MAX {
            match self.try_row(row, cluster, connections, meter).await {
                Ok(window) => return Ok(window),
                Err(error) => eprintln!("retrying {} in {RETRY_PAUSE:?}: {error}", row.name),
            }
            cluster.check()?;
            sleep(RETRY_PAUSE).await;
        }
        self.try_row(row, cluster, connections, meter).await
    }

    async fn try_row(
        &self,
        row: &Row,
        cluster: &mut Cluster,
        connections: &mut Connections,
        meter: &mut Meter,
    ) -> Outcome<Window> {
        connections.learn(cluster).await?;
        let leaders = connections.leader_counts();
        let mut workload = Workload::new(*row, cluster, connections, self.options);
        workload.send(WARM_UP_REQUESTS * self.options.nodes).await?;
        let window = meter.measure(cluster, workload.send(self.requests(row))).await?;

        connections.learn(cluster).await?;
        if connections.leader_counts() != leaders {
            return Err("the leader changed during the measurement".into());
        }
        Ok(window)
    }

    /// Records the costs per request, after subtracting the idle work.
    fn record(
        &self,
        row: &Row,
        window: &Window,
        idle: &Window,
        results: &mut Results<'_>,
    ) -> Outcome<()> {
        for (&(count, total), &(_, idle_total)) in window.counts.iter().zip(&idle.counts) {
            if count == Count::Allocations && total == 0 {
                return Err(format!(
                    "found no mimalloc calls in {}; it needs symbols",
                    self.label()
                )
                .into());
            }

            let background = idle_total as f64 * window.time.div_duration_f64(idle.time);
            let cost = (total as f64 - background).max(0.0) / self.requests(row) as f64;
            results.set(row, self.binary, count, cost);
        }
        Ok(())
    }

    /// Saves each node's callgrind file, and the instructions by function of all nodes.
    fn save_profiles(&self, row: &Row, window: &Window, directory: &Path) -> Outcome<()> {
        let save = |suffix: &str, text: &str| {
            let path = directory.join(format!("{}-{}{suffix}", self.label(), row.name));
            fs::write(&path, text)
                .map_err(|error| format!("cannot write {}: {error}", path.display()))
        };

        for (node, file) in window.files.iter().enumerate() {
            save(&format!("-n{}.out", node + 1), file)?;
        }
        Ok(save(".txt", &window.profile.listing(self.requests(row)))?)
    }

    /// Returns the number of measured requests.
    fn requests(&self, row: &Row) -> usize {
        let factor = if row.is_small_read() { SMALL_READ_FACTOR } else { 1 };
        factor * self.plan.requests(self.options.nodes) * self.options.nodes
    }

    fn label(&self) -> &str {
        &self.options.binaries[self.binary].label
    }
}
