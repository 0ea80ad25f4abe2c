//! Breakdown of write latency by the stages of the Raft log.
//!
//! | stage | ends when |
//! |---|---|
//! | `queue` | the leader adds the write to a log entry |
//! | `log` | the entry is durable on the leader |
//! | `majority` | the entry is durable on a quorum, and thus committed |
//! | `apply` | the leader has applied the entry |
//!
//! All commands in a log entry share one [`EntryTimings`] for the `log`, `majority` and `apply`
//! stages. Recording a command's latency therefore costs one subtraction and two relaxed atomic
//! adds, without locks or allocations.
//!
//! [`timed`] runs a call and returns the stage timings of the write that the call waited for. The
//! write's `Ticket` (the future for its outcome) passes the timings through a task-local variable.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use prometheus::core::{Collector, Desc};
use prometheus::proto;
use tokio::time::Instant;

use super::metrics::{desc, family, labelled};
use super::timings::Timings;

/// The values of the `stage` label, in chronological order.
const NAMES: [&str; 4] = ["queue", "log", "majority", "apply"];

/// The time that a write spent in each stage between being queued and being applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stages {
    /// Time from enqueuing the write until the leader added it to a log entry.
    pub queue: Duration,
    /// Time from creating the log entry until it was durable on the leader.
    pub log: Duration,
    /// Time from the leader's sync until the entry was durable on a quorum. Zero if the leader was
    /// the last to sync.
    pub majority: Duration,
    /// Time from the commit until the leader had applied the entry.
    pub apply: Duration,
}

impl Stages {
    /// Returns the sum of all stages.
    pub fn total(&self) -> Duration {
        self.queue + self.log + self.majority + self.apply
    }
}

/// The stage timings of one log entry.
#[derive(Debug, Clone, Copy)]
pub struct EntryTimings {
    taken: Instant,
    /// The latencies that all commands in the log entry share. The queue time is left at zero,
    /// because it differs for each command.
    stages: Stages,
}

impl EntryTimings {
    /// Creates the timings of an entry from the times at which it was created (`taken`), synced on
    /// the leader (`durable`), `committed` and `applied`.
    pub fn new(taken: Instant, durable: Instant, committed: Instant, applied: Instant) -> Self {
        // Followers may form a quorum before the leader's own sync finishes. The `majority` stage
        // is zero in that case.
        let committed = committed.max(durable);
        let stages = Stages {
            queue: Duration::ZERO,
            log: durable.saturating_duration_since(taken),
            majority: committed.saturating_duration_since(durable),
            apply: applied.saturating_duration_since(committed),
        };
        Self { taken, stages }
    }

    /// Creates the timings of an entry from the stages that a remote leader has just reported. The
    /// network round trip counts as queue time.
    pub fn elsewhere(reported: Stages) -> Self {
        let stages = Stages { queue: Duration::ZERO, ..reported };
        let now = Instant::now();
        Self { taken: now.checked_sub(stages.total()).unwrap_or(now), stages }
    }

    /// Returns the per-stage latencies of one command in this log entry. `queued` is the time at
    /// which the command was enqueued.
    pub fn stages_since(&self, queued: Instant) -> Stages {
        Stages { queue: self.taken.saturating_duration_since(queued), ..self.stages }
    }
}

tokio::task_local! {
    /// The per-stage latencies of the slowest write that the current client call has waited for.
    static SLOWEST: Cell<Option<Stages>>;
}

/// Runs `call`. Returns its result, and the per-stage latencies of the slowest write that the call
/// waited for.
pub async fn timed<T>(call: impl Future<Output = T>) -> (T, Option<Stages>) {
    let call = async {
        let result = call.await;
        (result, SLOWEST.with(Cell::get))
    };
    SLOWEST.scope(Cell::new(None), call).await
}

/// Records a write's per-stage latencies for the current client call. Does nothing unless the call
/// runs inside the `timed` function.
pub fn tell(stages: Stages) {
    let _ = SLOWEST.try_with(|slowest| {
        if slowest.get().is_none_or(|known| known.total() < stages.total()) {
            slowest.set(Some(stages));
        }
    });
}

/// The per-stage latency histograms, exported as `kvstore_stage_duration_seconds`. Clones share the
/// same counts.
#[derive(Clone)]
pub struct StageTimings {
    desc: Desc,
    timings: Arc<[Timings; NAMES.len()]>,
}

impl Default for StageTimings {
    fn default() -> Self {
        let help = "Write latency by stage, as measured by the shard's leader";
        let desc = desc(("kvstore_stage_duration_seconds", help), &["stage"]);
        Self { desc, timings: Arc::default() }
    }
}

impl StageTimings {
    /// Records the stage latencies of all commands in a log entry. `queued` yields pairs of an
    /// enqueue time and the number of commands enqueued at that time.
    pub fn count(&self, entry: &EntryTimings, queued: impl Iterator<Item = (Instant, u64)>) {
        let [queue, log, majority, apply] = &*self.timings;
        let mut all = 0;
        for (since, commands) in queued {
            queue.record_many(entry.stages_since(since).queue, commands);
            all += commands;
        }
        log.record_many(entry.stages.log, all);
        majority.record_many(entry.stages.majority, all);
        apply.record_many(entry.stages.apply, all);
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
            let entry = EntryTimings::new(at(2), at(durable), at(committed), at(12));
            let stages = entry.stages_since(start);
            let expected = [2, log, majority, apply].map(|ms| MS * ms);
            assert_eq!([stages.queue, stages.log, stages.majority, stages.apply], expected);
            assert_eq!(stages.total(), MS * 12);
            assert_eq!(entry.stages_since(at(2)).total(), MS * 10, "it never waited");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn round_trip_to_a_remote_leader_counts_as_queue_time() {
        let queued = Instant::now();
        tokio::time::advance(MS * 20).await;
        let reported = Stages { queue: MS, log: MS * 2, majority: MS * 3, apply: MS * 4 };
        let stages = EntryTimings::elsewhere(reported).stages_since(queued);
        assert_eq!(stages, Stages { queue: MS * 11, ..reported });
    }

    #[tokio::test]
    async fn timed_returns_the_stages_of_the_slowest_write() {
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
        let entry = EntryTimings::new(at(8), at(12), at(28), at(29));
        timings.count(&entry, [(start, 2), (at(7), 1)].into_iter());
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
