//! Generates each worker's operations: picks the kind from the workload's mix, picks the key, and
//! tracks inserted keys.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::args::{Distribution, Plan, Workload};
use super::keys::Chooser;
use super::schedule::{NextStep, Pace, Schedule};
use super::wire::BenchOp;

/// The kinds of operations, which are reported separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Get,
    Put,
    Insert,
    Range,
    ReadModifyWrite,
}

impl Kind {
    /// All kinds, in discriminant order.
    pub(super) const ALL: [Self; 5] =
        [Self::Get, Self::Put, Self::Insert, Self::Range, Self::ReadModifyWrite];

    /// Returns the name under which this operation kind appears in the report.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Insert => "insert",
            Self::Range => "range",
            Self::ReadModifyWrite => "read_modify_write",
        }
    }
}

/// An operation mix: two operation kinds, and the percentage of operations that are of the first
/// kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mix {
    first: Kind,
    percent: u32,
    second: Kind,
}

impl Mix {
    pub(super) const fn of(workload: Workload) -> Self {
        let (first, percent, second) = match workload {
            Workload::Get | Workload::YcsbC => (Kind::Get, 100, Kind::Get),
            Workload::Put => (Kind::Put, 100, Kind::Put),
            Workload::Range => (Kind::Range, 100, Kind::Range),
            Workload::YcsbA => (Kind::Get, 50, Kind::Put),
            Workload::YcsbB => (Kind::Get, 95, Kind::Put),
            Workload::YcsbD => (Kind::Get, 95, Kind::Insert),
            Workload::YcsbE => (Kind::Range, 95, Kind::Insert),
            Workload::YcsbF => (Kind::Get, 50, Kind::ReadModifyWrite),
        };
        Self { first, percent, second }
    }

    /// Returns the default distribution of keys.
    pub(super) const fn distribution(workload: Workload) -> Distribution {
        match workload {
            Workload::Get | Workload::Put | Workload::Range => Distribution::Uniform,
            Workload::YcsbD => Distribution::Latest,
            _ => Distribution::Zipfian,
        }
    }

    fn draw(self, random: &mut SmallRng) -> Kind {
        let first = self.percent == 100 || random.random_range(0..100) < self.percent;
        if first { self.first } else { self.second }
    }
}

/// An operation to run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Job {
    pub(super) kind: Kind,
    /// The first request.
    pub(super) ask: BenchOp,
    /// The second request of a read-modify-write.
    pub(super) then: Option<FollowUpWrite>,
    /// The time at which the operation was due, from which its latency is measured.
    pub(super) due: Instant,
}

/// The write of a read-modify-write.
#[derive(Debug, Clone, Copy)]
pub(super) struct FollowUpWrite {
    key: u64,
    revision: u64,
    conditional: bool,
}

impl FollowUpWrite {
    /// Returns the write request, given the `version` that was read.
    pub(super) fn ask(self, version: u64) -> BenchOp {
        let if_version = self.conditional.then_some(version);
        BenchOp::Put { key: self.key, revision: self.revision, if_version }
    }
}

/// Tracks which keys exist: the preloaded keys, and inserted keys up to the first unacknowledged
/// one. This keeps operations from reading a key whose insert is still in flight.
#[derive(Debug)]
pub(super) struct KnownKeys {
    inner: Mutex<KeyCounts>,
    max: u64,
}

#[derive(Debug)]
struct KeyCounts {
    /// Every key with a lower number exists.
    known: u64,
    /// Element `i` is true once the insert of key number `known + i` has finished.
    pending: VecDeque<bool>,
}

impl KnownKeys {
    pub(super) fn new(keys: u64, max: u64) -> Self {
        Self { inner: Mutex::new(KeyCounts { known: keys, pending: VecDeque::new() }), max }
    }

    fn count(&self) -> u64 {
        self.inner.lock().known
    }

    /// Allocates a key to insert. Reuses the last key once the key space is exhausted.
    fn begin(&self) -> u64 {
        let mut inner = self.inner.lock();
        let key = inner.known + inner.pending.len() as u64;
        if key >= self.max {
            return self.max - 1;
        }
        inner.pending.push_back(false);
        key
    }

    /// Records that the insert of `key` has finished, even if it failed; failures are counted
    /// elsewhere.
    pub(super) fn end(&self, key: u64) {
        let mut inner = self.inner.lock();
        let place = key.checked_sub(inner.known).and_then(|place| usize::try_from(place).ok());
        if let Some(stored) = place.and_then(|place| inner.pending.get_mut(place)) {
            *stored = true;
        }
        while inner.pending.front() == Some(&true) {
            inner.pending.pop_front();
            inner.known += 1;
        }
    }
}

/// The operation generator of one worker.
pub(super) struct Source<'a> {
    mix: Mix,
    range_max: u32,
    conditional: bool,
    random: SmallRng,
    chooser: Chooser,
    pub(super) schedule: Schedule<'a>,
    known: &'a KnownKeys,
    /// The cached key count, if the workload has no inserts. Avoids taking a lock for every
    /// operation.
    fixed: Option<u64>,
    revision: u64,
}

/// What a worker should do next.
pub(super) enum Next {
    Job(Job),
    /// No operation is due before this time.
    At(Instant),
    Over,
}

impl<'a> Source<'a> {
    /// Creates a worker's operation generator for benchmark round `round`. `lane` is the worker's
    /// index, and `lanes` is the number of workers.
    pub(super) fn new(
        plan: &Plan,
        known: &'a KnownKeys,
        schedule: Schedule<'a>,
        round: u32,
        lane: u64,
        lanes: u64,
    ) -> Self {
        // Consecutive seeds are safe to use for different workers, because the random number
        // generator scrambles its seed and so produces unrelated sequences.
        let seed = plan.seed.wrapping_add(u64::from(round) << 32).wrapping_add(lane);
        let inserts = plan.mix.first == Kind::Insert || plan.mix.second == Kind::Insert;
        Self {
            mix: plan.mix,
            range_max: plan.range_max,
            conditional: plan.if_version,
            random: SmallRng::seed_from_u64(seed),
            chooser: Chooser::new(plan.distribution, plan.keys, lane, lanes),
            schedule,
            known,
            fixed: (!inserts).then(|| known.count()),
            revision: 0,
        }
    }

    /// Returns one worker's share of the open-loop request rate; `None` in a closed loop. `lane` is
    /// the worker's index, and `lanes` is the number of workers.
    pub(super) fn pace(plan: &Plan, lane: u64, lanes: u64) -> Option<Pace> {
        plan.rate.map(|rate| Pace { rate, lane, lanes })
    }

    pub(super) fn next(&mut self, now: Instant) -> Next {
        match self.schedule.next(now) {
            NextStep::Since(due) => Next::Job(self.job(due)),
            NextStep::At(at) => Next::At(at),
            NextStep::Over => Next::Over,
        }
    }

    fn job(&mut self, due: Instant) -> Job {
        let kind = self.mix.draw(&mut self.random);
        self.revision = self.revision.wrapping_add(1);
        let revision = self.revision;
        if kind == Kind::Insert {
            let key = self.known.begin();
            return Job {
                kind,
                ask: BenchOp::Put { key, revision, if_version: None },
                then: None,
                due,
            };
        }
        let known = self.fixed.unwrap_or_else(|| self.known.count());
        let key = self.chooser.next(&mut self.random, known);
        let (ask, then) = match kind {
            Kind::Get => (BenchOp::Get { key }, None),
            Kind::Put | Kind::Insert => (BenchOp::Put { key, revision, if_version: None }, None),
            Kind::Range => {
                let limit = self.random.random_range(1..=self.range_max);
                let least = u32::try_from(known - key).unwrap_or(u32::MAX).min(limit);
                (BenchOp::Range { first: key, limit, least }, None)
            }
            Kind::ReadModifyWrite => {
                let then = FollowUpWrite { key, revision, conditional: self.conditional };
                (BenchOp::Get { key }, Some(then))
            }
        };
        Job { kind, ask, then, due }
    }

    /// Returns the most frequent kind of operation.
    pub(super) const fn main_kind(&self) -> Kind {
        self.mix.first
    }

    /// Records that a job has finished. Must be called for every job.
    pub(super) fn ended(&self, job: &Job) {
        if let (Kind::Insert, BenchOp::Put { key, .. }) = (job.kind, job.ask) {
            self.known.end(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::time::Duration;

    use super::*;

    fn plan(words: &[&str]) -> Plan {
        #[derive(clap::Parser)]
        struct Program {
            #[command(flatten)]
            args: super::super::Args,
        }
        let words = ["bench", "--seed", "1", "--keys", "1000"].iter().chain(words);
        let program = <Program as clap::Parser>::try_parse_from(words).expect("valid arguments");
        program.args.plan().expect("valid arguments")
    }

    fn jobs(words: &[&str], round: u32, count: usize) -> Vec<Job> {
        let plan = plan(words);
        let known = KnownKeys::new(plan.keys, plan.keys_max);
        let stop = AtomicBool::new(false);
        let began = Instant::now();
        let schedule = Schedule::new(began, Duration::from_secs(1), None, &stop);
        let mut source = Source::new(&plan, &known, schedule, round, 0, 1);
        let mut jobs = Vec::new();
        for _ in 0..count {
            let Next::Job(job) = source.next(began) else { panic!("a closed loop is always due") };
            source.ended(&job);
            jobs.push(job);
        }
        jobs
    }

    fn share(jobs: &[Job], kind: Kind) -> usize {
        jobs.iter().filter(|job| job.kind == kind).count() * 100 / jobs.len()
    }

    #[test]
    fn the_mixes_are_those_of_ycsb() {
        for (workload, first, percent, second) in [
            ("ycsb-a", Kind::Get, 50, Kind::Put),
            ("ycsb-b", Kind::Get, 95, Kind::Put),
            ("ycsb-c", Kind::Get, 100, Kind::Put),
            ("ycsb-d", Kind::Get, 95, Kind::Insert),
            ("ycsb-e", Kind::Range, 95, Kind::Insert),
            ("ycsb-f", Kind::Get, 50, Kind::ReadModifyWrite),
        ] {
            let jobs = jobs(&["--workload", workload], 1, 20_000);
            let (one, other) = (share(&jobs, first), share(&jobs, second));
            assert!(one.abs_diff(percent) <= 2, "{workload}: {one} %");
            assert!(other.abs_diff(100 - percent) <= 2, "{workload}: {other} %");
        }
    }

    #[test]
    fn a_seed_repeats_the_operations_and_rounds_differ() {
        let of = |round| -> Vec<BenchOp> {
            jobs(&["--workload", "ycsb-a"], round, 500).iter().map(|job| job.ask).collect()
        };
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
    }

    #[test]
    fn read_modify_write_is_conditional_only_with_if_version() {
        let then = |words| jobs(words, 1, 100).iter().find_map(|job| job.then).expect("some");
        let plain = then(&["--workload", "ycsb-f"]).ask(7);
        assert!(matches!(plain, BenchOp::Put { if_version: None, .. }));
        let conditional = then(&["--workload", "ycsb-f", "--if-version"]).ask(7);
        assert!(matches!(conditional, BenchOp::Put { if_version: Some(7), .. }));
    }

    #[test]
    fn range_expects_the_keys_known_to_exist() {
        for job in jobs(&["--workload", "range", "--range-max", "50"], 1, 2_000) {
            let BenchOp::Range { first, limit, least } = job.ask else { panic!("a range") };
            assert!((1..=50).contains(&limit) && first < 1_000);
            assert_eq!(u64::from(least), u64::from(limit).min(1_000 - first));
        }
    }

    #[test]
    fn a_new_key_is_known_when_all_before_it_are_stored() {
        let known = KnownKeys::new(10, 13);
        let keys = [known.begin(), known.begin(), known.begin()];
        assert_eq!((keys, known.count()), ([10, 11, 12], 10));
        known.end(11);
        assert_eq!(known.count(), 10);
        known.end(10);
        assert_eq!(known.count(), 12);
        known.end(12);
        assert_eq!(known.count(), 13);
        assert_eq!(known.begin(), 12, "the key space is exhausted, so the last key is reused");
        known.end(12);
        assert_eq!(known.count(), 13);
    }
}
