//! The time that writes spend on their way through the log.
//!
//! | stage | ends when |
//! |---|---|
//! | `queue` | the leader takes the write into an entry of its log |
//! | `log` | the leader has the entry on disk |
//! | `majority` | a majority has it on disk, so it is committed |
//! | `apply` | the leader has applied it |
//!
//! All commands of an entry share its [`EntryTimings`], which has the last three. So a command costs one
//! subtraction and two relaxed adds, without a lock or an allocation.
//!
//! A call learns the stages of the write that it has waited for from [`timed`]. The ticket of the
//! write tells them.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use prometheus::core::{Collector, Desc};
use prometheus::proto;
use tokio::time::Instant;

use super::metrics::{desc, family, labelled};
use super::timings::Timings;
pub use crate::compat::telemetry_stages::*;

/// The values of the label `stage`, in the order of the way.
const NAMES: [&str; 4] = ["queue", "log", "majority", "apply"];

/// The time that a write has spent in each stage. See the [module](self).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stages {
    /// Until the leader took it into an entry.
    pub queue: Duration,
    /// Until the leader had it on disk.
    pub log: Duration,
    /// Until a majority had it on disk. Zero if the leader's disk was the last.
    pub majority: Duration,
    /// Until the leader had applied it.
    pub apply: Duration,
}

impl Stages {
    /// The time of all stages.
    pub fn total(&self) -> Duration {
        self.queue + self.log + self.majority + self.apply
    }
}

/// The way of one entry through the log.
#[derive(Debug, Clone, Copy)]
pub struct EntryTimings {
    taken: Instant,
    /// The queue is that of each command, so it is zero here.
    stages: Stages,
}

impl EntryTimings {
    /// An entry that the leader made at `taken`, and had on disk at `durable`. The group had
    /// committed it at `committed`, and the leader had applied it at `applied`.
    pub fn new(taken: Instant, durable: Instant, committed: Instant, applied: Instant) -> Self {
        // The other voters may be faster than the leader's disk.
        let committed = committed.max(durable);
        let stages = Stages {
            queue: Duration::ZERO,
            log: durable.saturating_duration_since(taken),
            majority: committed.saturating_duration_since(durable),
            apply: applied.saturating_duration_since(committed),
        };
        Self { taken, stages }
    }

    /// An entry of another node, which has just told its stages. The way to that node and back
    /// counts as queue.
    pub fn elsewhere(told: Stages) -> Self {
        let stages = Stages { queue: Duration::ZERO, ..told };
        let now = Instant::now();
        Self { taken: now.checked_sub(stages.total()).unwrap_or(now), stages }
    }

    /// The stages of a command of the entry that was queued at that moment.
    pub fn stages_since(&self, queued: Instant) -> Stages {
        Stages { queue: self.taken.saturating_duration_since(queued), ..self.stages }
    }
}

tokio::task_local! {
    /// The stages of the slowest write that the running call has waited for.
    static SLOWEST: Cell<Option<Stages>>;
}

/// Runs `call`. Returns its result, and the stages of the slowest write that it has waited for.
pub async fn timed<T>(call: impl Future<Output = T>) -> (T, Option<Stages>) {
    let call = async {
        let result = call.await;
        (result, SLOWEST.with(Cell::get))
    };
    SLOWEST.scope(Cell::new(None), call).await
}

/// Tells the running call the stages of a write. Nobody may want to know them.
pub fn tell(stages: Stages) {
    let _ = SLOWEST.try_with(|slowest| {
        if slowest.get().is_none_or(|known| known.total() < stages.total()) {
            slowest.set(Some(stages));
        }
    });
}

/// `kvstore_stage_duration_seconds`. Clones are handles to the same counts.
#[derive(Clone)]
pub struct StageTimings {
    desc: Desc,
    timings: Arc<[Timings; NAMES.len()]>,
}

impl Default for StageTimings {
    fn default() -> Self {
        let help = "Time of a write in each stage, told by the node that leads its shard";
        let desc = desc(("kvstore_stage_duration_seconds", help), &["stage"]);
        Self { desc, timings: Arc::default() }
    }
}

impl StageTimings {
    /// Counts the commands of an entry. `queued` tells how many were queued at which moment.
    pub fn count(&self, passage: &EntryTimings, queued: impl Iterator<Item = (Instant, u64)>) {
        let [queue, log, majority, apply] = &*self.timings;
        let mut all = 0;
        for (since, commands) in queued {
            queue.record_many(passage.stages_since(since).queue, commands);
            all += commands;
        }
        log.record_many(passage.stages.log, all);
        majority.record_many(passage.stages.majority, all);
        apply.record_many(passage.stages.apply, all);
    }
}

impl Collector for StageTimings {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    fn collect(&self) -> Vec<proto::MetricFamily> {
        let stages = NAMES.iter().zip(self.timings.iter()).map(|(name, timings)| {
            let mut metric = labelled(&[("stage", name)]);
            metric.set_histogram(timings.totals().to_proto());
            metric
        });
        vec![family(&self.desc, proto::MetricType::HISTOGRAM, stages.collect())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::Metrics;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn stages_add_up_to_the_time_of_the_write() {
        let start = Instant::now();
        let at = |ms| start + MS * ms;
        for (durable, committed, log, majority, apply) in [(5, 9, 3, 4, 3), (9, 5, 7, 0, 3)] {
            let passage = EntryTimings::new(at(2), at(durable), at(committed), at(12));
            let stages = passage.stages_since(start);
            let expected = [2, log, majority, apply].map(|ms| MS * ms);
            assert_eq!([stages.queue, stages.log, stages.majority, stages.apply], expected);
            assert_eq!(stages.total(), MS * 12);
            assert_eq!(passage.stages_since(at(2)).total(), MS * 10, "it never waited");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_way_to_another_leader_counts_as_queue() {
        let queued = Instant::now();
        tokio::time::advance(MS * 20).await;
        let told = Stages { queue: MS, log: MS * 2, majority: MS * 3, apply: MS * 4 };
        let stages = EntryTimings::elsewhere(told).stages_since(queued);
        assert_eq!(stages, Stages { queue: MS * 11, ..told });
    }

    #[tokio::test]
    async fn a_call_learns_the_stages_of_its_slowest_write() {
        let write = |ms| Stages { log: MS * ms, ..Stages::default() };
        tell(write(1));
        let (result, stages) = timed(async { 7 }).await;
        assert_eq!((result, stages), (7, None), "it has not waited for a write");
        let ((), stages) = timed(async {
            for ms in [2, 5, 3] {
                tell(write(ms));
                tokio::task::yield_now().await;
            }
        })
        .await;
        assert_eq!(stages, Some(write(5)));
    }

    #[test]
    fn commands_of_an_entry_share_its_stages() {
        let metrics = Metrics::new();
        let timings = StageTimings::default();
        metrics.register(Box::new(timings.clone())).expect("the name is free");
        let start = Instant::now();
        let at = |ms| start + MS * ms;
        let passage = EntryTimings::new(at(8), at(12), at(28), at(29));
        timings.count(&passage, [(start, 2), (at(7), 1)].into_iter());
        let name = "kvstore_stage_duration_seconds";
        let text = metrics.text(&|known: &str| known == name);
        for line in [
            "_bucket{stage=\"queue\",le=\"0.001024\"} 1",
            "_sum{stage=\"queue\"} 0.017",
            "_bucket{stage=\"log\",le=\"0.002048\"} 0",
            "_bucket{stage=\"log\",le=\"0.004096\"} 3",
            "_sum{stage=\"majority\"} 0.048",
            "_count{stage=\"apply\"} 3",
        ] {
            let line = format!("{name}{line}");
            assert!(text.lines().any(|known| known == line), "{line} is missing in\n{text}");
        }
    }
}
