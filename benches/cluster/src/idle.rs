//! Measures the CPU and memory use of idle nodes with many shards, first empty and then after
//! loading data.

use std::time::{Duration, Instant};

use crate::client::Connections;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::process::{Usage, resident_bytes};
use crate::rows::preload;
use crate::{Outcome, System, machine};

/// Settings that give kvstore 64 shards. Command-line settings override them.
const SETTINGS: [&str; 2] =
    ["kvstore.hash-ring.shards=64", "kvstore.hash-ring.split-at-start=true"];

/// The CPU and memory use that each idle kvstore node should stay below.
const CPU_PERCENT_BAR: f64 = 3.0;
const RESIDENT_MIB_BAR: f64 = 120.0;

/// Length of each interval over which CPU use is sampled. The cluster counts as idle once its CPU
/// use stops falling between intervals, with a tolerance of 10 % plus `WINDOW_NOISE`.
const WINDOW: Duration = Duration::from_secs(2);
const WINDOW_NOISE: Duration = Duration::from_millis(30);

/// Maximum number of sampling intervals to wait for the cluster's CPU use to stop falling.
const WINDOWS_MAX: usize = 30;

/// Measures the idle CPU and memory use of a kvstore or etcd cluster.
pub async fn measure(system: System, time: Duration, options: &Options) -> Outcome<()> {
    let mut settings = SETTINGS.map(str::to_owned).to_vec();
    settings.extend(options.settings.iter().cloned());
    let mut cluster = Cluster::start(system, options, &settings)?;
    let connections = Connections::open(&mut cluster, options.connections).await?;
    sample(&mut cluster, "empty", time, options).await?;
    preload(&connections, options.keys, options.seed).await?;
    sample(&mut cluster, &format!("{} keys", options.keys), time, options).await?;
    cluster.stop()
}

async fn sample(
    cluster: &mut Cluster,
    what: &str,
    time: Duration,
    options: &Options,
) -> Outcome<()> {
    machine::settle(&options.directory)?;
    until_quiet(cluster).await?;
    let before = cluster.usages()?;
    let start = Instant::now();
    tokio::time::sleep(time).await;
    cluster.check()?;
    let elapsed = start.elapsed().as_secs_f64();
    for (node, before) in cluster.nodes.iter().zip(before) {
        let used = Usage::of(node.pid())? - before;
        let percent = 100.0 * used.cpu.as_secs_f64() / elapsed;
        let (resident, written) = (
            resident_bytes(node.pid())? as f64 / f64::from(1 << 20),
            used.written_bytes as f64 / 1024.0 / elapsed,
        );
        let verdict = match cluster.system {
            System::Etcd => "",
            System::Kvstore if percent < CPU_PERCENT_BAR && resident < RESIDENT_MIB_BAR => "met",
            System::Kvstore => "MISSED",
        };
        println!(
            "| {} | {what} | {} | {percent:.2} | {resident:.1} | {written:.1} | {verdict} |",
            cluster.system.name(),
            node.name
        );
    }
    Ok(())
}

async fn until_quiet(cluster: &mut Cluster) -> Outcome<()> {
    let (mut total, mut last) = (cpu(cluster)?, Duration::MAX);
    for _ in 0..WINDOWS_MAX {
        tokio::time::sleep(WINDOW).await;
        cluster.check()?;
        let now = cpu(cluster)?;
        let used = now.saturating_sub(total);
        if used.saturating_add(used / 10).saturating_add(WINDOW_NOISE) >= last {
            return Ok(());
        }
        (total, last) = (now, used);
    }
    eprintln!("the CPU use of {} did not settle in time", cluster.system.name());
    Ok(())
}

/// CPU time of all nodes so far.
fn cpu(cluster: &Cluster) -> Outcome<Duration> {
    Ok(cluster.usages()?.into_iter().sum::<Usage>().cpu)
}

/// Prints the table's caption and header.
pub fn print_head(time: Duration) {
    let shards = SETTINGS[0];
    println!(
        "\nIdle for {time:?}; {shards}; target for each kvstore node: less than {CPU_PERCENT_BAR} % of one core and {RESIDENT_MIB_BAR} MiB\n"
    );
    println!("| system | data | node | CPU % of a core | resident MiB | disk KiB/s | bar |");
    println!("|{}", "---|".repeat(7));
}
