//! Counts the work of a cluster during a time window, either with callgrind or natively.

use std::time::{Duration, Instant};

use super::callgrind::{self, Callgrind};
use super::perf::SystemCalls;
use super::profile::Profile;
use super::results::Count;
use crate::Outcome;
use crate::cluster::Cluster;
use crate::threads::Threads;

/// The source of the counts.
pub enum Meter {
    Callgrind(Callgrind),
    /// Without Valgrind, whose global lock changes how often threads sleep.
    Native {
        has_perf: bool,
    },
}

/// The work of all nodes during one window.
pub struct Window {
    pub time: Duration,
    pub counts: Vec<(Count, u64)>,
    /// The sum of `files`.
    pub profile: Profile,
    /// Each node's callgrind output. Empty for a native run.
    pub files: Vec<String>,
}

impl Meter {
    /// Counts the nodes' work while `work` runs.
    pub async fn measure(
        &mut self,
        cluster: &Cluster,
        work: impl Future<Output = Outcome<()>>,
    ) -> Outcome<Window> {
        match self {
            Self::Callgrind(callgrind) => with_callgrind(cluster, callgrind, work).await,
            Self::Native { has_perf } => natively(cluster, *has_perf, work).await,
        }
    }
}

async fn with_callgrind(
    cluster: &Cluster,
    callgrind: &mut Callgrind,
    work: impl Future<Output = Outcome<()>>,
) -> Outcome<Window> {
    callgrind::zero(cluster)?;
    let start = Instant::now();
    work.await?;
    let time = start.elapsed();
    let files = callgrind.dump(cluster)?;

    let mut profile = Profile::default();
    for file in &files {
        profile.add(file)?;
    }
    let counts = vec![
        (Count::Instructions, profile.instructions()),
        (Count::Allocations, profile.allocations),
    ];
    Ok(Window { time, counts, profile, files })
}

async fn natively(
    cluster: &Cluster,
    has_perf: bool,
    work: impl Future<Output = Outcome<()>>,
) -> Outcome<Window> {
    let system_calls = has_perf.then(|| SystemCalls::start(cluster)).transpose()?;
    let before = Threads::read(cluster)?;
    let start = Instant::now();
    work.await?;
    let time = start.elapsed();

    let mut counts = vec![(Count::WakeUps, Threads::read(cluster)?.wake_ups_since(&before))];
    if let Some(system_calls) = system_calls {
        counts.push((Count::SystemCalls, system_calls.finish()?));
    }
    Ok(Window { time, counts, profile: Profile::default(), files: Vec::new() })
}
