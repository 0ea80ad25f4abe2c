//! The benchmark workloads. Each workload produces one row of the report. Workloads that share a
//! database are grouped into a stage, which runs on one engine at a time.

mod delete;
mod fill;
pub mod process;
mod read;
mod sizes;
mod synced;
mod ycsb;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::contestants::{Budget, Class, Contestant, Kind, Outcome};
use crate::keys::{Random, Values, key};
use crate::options::Options;

/// The unit of a workload's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Operations per second.
    Rate,
    /// Write or space amplification: bytes written or stored per byte of user data.
    Times,
    Milliseconds,
    Mebibytes,
}

impl Unit {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rate => "/s",
            Self::Times => "x",
            Self::Milliseconds => "ms",
            Self::Mebibytes => "MiB",
        }
    }

    /// True if lower is better.
    pub const fn is_cost(self) -> bool {
        !matches!(self, Self::Rate)
    }
}

/// A benchmark workload, whose results form one row of the report.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub name: &'static str,
    /// The durability of the workload's writes, or `None` for a read-only workload.
    pub class: Option<Class>,
    pub unit: Unit,
}

/// Defines a write or mixed workload whose result is its throughput.
const fn rate(name: &'static str) -> Row {
    Row { name, class: Some(Class::PageCache), unit: Unit::Rate }
}

/// Defines a read-only workload whose result is its throughput.
const fn reads(name: &'static str) -> Row {
    Row { name, class: None, unit: Unit::Rate }
}

const fn cost(name: &'static str, unit: Unit) -> Row {
    Row { name, class: Some(Class::PageCache), unit }
}

/// A group of workloads (report rows) that run on the same database.
pub struct Stage {
    pub rows: &'static [Row],
    run: fn(&mut Run<'_>) -> Outcome<()>,
}

pub const STAGES: &[Stage] = &[
    fill::SEQUENTIAL,
    fill::RANDOM,
    fill::BATCH,
    read::CACHED,
    read::SMALL_CACHE,
    delete::STAGE,
    sizes::LARGE,
    sizes::HUGE,
    ycsb::STAGE,
    synced::STAGE,
    process::OPEN,
    process::MEMORY,
];

/// Returns all workloads, in the order of the report.
pub fn all() -> impl Iterator<Item = Row> {
    STAGES.iter().flat_map(|stage| stage.rows).copied()
}

/// Runs one stage (a group of workloads that share a database) on one engine.
pub struct Run<'a> {
    pub kind: Kind,
    pub options: &'a Options,
    pub random: Random,
    pub values: Values,
    directory: PathBuf,
    /// The results so far, by workload name.
    pub figures: Vec<(&'static str, f64)>,
}

impl<'a> Run<'a> {
    pub fn new(kind: Kind, options: &'a Options, values: &Values, seed: u64) -> Self {
        let directory = options.directory.join(kind.name());
        let (random, values) = (Random::new(seed), values.clone());
        Self { kind, options, random, values, directory, figures: Vec::new() }
    }

    /// Measures the workloads of `stage` that the user selected, then deletes the database.
    pub fn stage(&mut self, stage: &Stage) -> Outcome<()> {
        self.erase()?;
        (stage.run)(self)?;
        self.erase()
    }

    fn erase(&self) -> Outcome<()> {
        match std::fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn wants(&self, row: &str) -> bool {
        self.options.wants(row)
    }

    /// Opens the database with the memory budget that all engines get.
    fn open(&self) -> Outcome<Box<dyn Contestant>> {
        self.kind.open(&self.directory, self.options.budget)
    }

    fn open_with_cache(&self, cache_bytes: usize) -> Outcome<Box<dyn Contestant>> {
        self.kind.open(&self.directory, Budget { cache_bytes, ..self.options.budget })
    }

    /// Records a result.
    fn note(&mut self, row: &'static str, figure: f64) {
        self.figures.push((row, figure));
    }

    /// Calls `work` with 0, 1, ... up to `count` times, or until the workload's time limit expires.
    /// Records the throughput.
    fn measure(
        &mut self,
        row: &'static str,
        count: u64,
        mut work: impl FnMut(&mut Self, u64) -> Outcome<()>,
    ) -> Outcome<u64> {
        let start = Instant::now();
        let mut done = 0;
        while done < count && (done & 15 != 0 || start.elapsed() < self.options.row_seconds) {
            work(self, done)?;
            done += 1;
        }
        self.note(row, per_second(done, start.elapsed()));
        Ok(done)
    }

    /// Writes the keys with these indexes one by one, and records the throughput. If the time limit
    /// is reached, writes the remaining keys in batches, so that later workloads find every key.
    fn fill(
        &mut self,
        db: &dyn Contestant,
        row: &'static str,
        order: &[u64],
        value_bytes: usize,
    ) -> Outcome<()> {
        let done = self.measure(row, order.len() as u64, |run, at| {
            let index = order[at as usize];
            db.put(&key(index), run.values.next(index, value_bytes), Class::PageCache)
        })?;
        self.prepare(db, &order[done as usize..], value_bytes)
    }

    /// Puts the keys with these indexes as fast as possible.
    fn prepare(&mut self, db: &dyn Contestant, order: &[u64], value_bytes: usize) -> Outcome<()> {
        for indexes in order.chunks(100) {
            let pair = |index: &u64| {
                (key(*index).to_vec(), self.values.next(*index, value_bytes).to_vec())
            };
            let pairs: Vec<_> = indexes.iter().map(pair).collect();
            db.put_batch(&pairs, Class::PageCache)?;
        }
        Ok(())
    }
}

pub fn per_second(count: u64, elapsed: Duration) -> f64 {
    count as f64 / elapsed.as_secs_f64().max(1e-9)
}

/// Fails unless a read returned the written value.
pub fn expect(what: &str, found: u64, expected: u64) -> Outcome<()> {
    if found == expected {
        return Ok(());
    }
    Err(format!("{what}: found {found}, expected {expected}").into())
}
