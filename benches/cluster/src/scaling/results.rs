//! Collects the scaling measurements, and prints their medians as Markdown tables.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Plan;
use super::counters::COUNTS;
use super::shape::Shape;
use crate::binary::Binary;
use crate::options::Options;
use crate::report::{median, millis, number, per_call, rate, sorted};
use crate::rows::{Figures, Row};

/// A resource counts as saturated above this utilisation.
const SATURATED: f64 = 0.9;

/// One workload on one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    pub row: &'static str,
    /// An index into [`Results::binaries`].
    pub binary: usize,
    pub shape: Shape,
}

/// One round's measurement of a cell.
pub struct Sample {
    pub figures: Figures,
    /// The values of [`COUNTS`] per call.
    pub counts: [f64; COUNTS.len()],
    pub leader_changes: f64,
    pub is_balanced: bool,
    /// The unused share of the machine's CPU time.
    pub idle_share: f64,
}

impl Sample {
    fn cores(&self, cpu: Duration) -> f64 {
        cpu.div_duration_f64(self.figures.time)
    }

    fn micros_per_call(&self, cpu: Duration) -> f64 {
        per_call(cpu.as_secs_f64() * 1e6, &self.figures)
    }
}

/// All measurements of a run.
pub struct Results<'a> {
    pub plan: &'a Plan,
    pub binaries: &'a [Binary],
    pub rows: Vec<Row>,
    client_threads: usize,
    samples: BTreeMap<Cell, Vec<Sample>>,
}

impl<'a> Results<'a> {
    pub fn new(plan: &'a Plan, rows: Vec<Row>, options: &'a Options) -> Self {
        Self {
            plan,
            binaries: &options.binaries,
            rows,
            client_threads: options.threads,
            samples: BTreeMap::new(),
        }
    }

    pub fn add(&mut self, cell: Cell, sample: Sample) {
        let (name, rate) = (self.name(cell), rate(&sample.figures));
        let cpu = sample.micros_per_call(sample.figures.servers.cpu);
        eprintln!("{}  {name:20} {rate:>7.0}/s {cpu:>7.1} us/call", cell.shape);
        self.samples.entry(cell).or_default().push(sample);
    }

    /// Returns the median calls per second, or NaN if the cell was not measured.
    pub fn rate(&self, cell: Cell) -> f64 {
        self.median(cell, |sample| rate(&sample.figures))
    }

    pub fn failed_calls(&self) -> u64 {
        self.samples.values().flatten().map(|sample| sample.figures.failures.count).sum()
    }

    pub fn print(&self) {
        if self.plan.shapes.len() > 1 && self.plan.shapes.contains(&Shape::BASELINE) {
            self.print_ratios();
        }
        self.print_costs();
        println!();
        for cell in self.cells() {
            let warnings = self.warnings(cell).join("; ");
            if !warnings.is_empty() {
                println!("warning: {}, {}: {warnings}", self.name(cell), cell.shape);
            }
        }
    }

    fn print_ratios(&self) {
        println!("\nThroughput by nodes/shards, relative to 3 nodes of the same binary:\n");
        let shapes = || self.plan.shapes.iter().copied().filter(|shape| *shape != Shape::BASELINE);
        print!("| row | 3 nodes, calls/s |");
        shapes().for_each(|shape| print!(" {shape} |"));
        println!("\n|{}", "---|".repeat(self.plan.shapes.len() + 1));
        for baseline in self.cells().filter(|cell| cell.shape == Shape::BASELINE) {
            let base = self.rate(baseline);
            let shown = if base.is_nan() { "skipped".to_owned() } else { number(base) };
            print!("| {} | {shown} |", self.name(baseline));
            for shape in shapes() {
                print!(" {} |", number(self.rate(Cell { shape, ..baseline }) / base));
            }
            println!();
        }
    }

    fn print_costs(&self) {
        let unit = if self.plan.quota_percent.is_some() { "the quota" } else { "a core" };
        println!("\nCPU time and counts per call, over all nodes; node load in % of {unit}:\n");
        println!(
            "| row | nodes/shards | calls/s | p50 ms | p99 ms | busiest % | mean % | server us | client us | {} |",
            COUNTS.map(|(title, _)| title).join(" | ")
        );
        println!("|{}", "---|".repeat(COUNTS.len() + 9));
        for cell in self.cells() {
            let Some(samples) = self.samples.get(&cell) else { continue };
            print!("| {} | {} | {}", self.name(cell), cell.shape, number(self.rate(cell)));
            if let [low, .., high] = sorted(samples.iter().map(|it| rate(&it.figures)))[..] {
                print!(" ({low:.0} to {high:.0})");
            }
            for value in [
                self.median(cell, |it| millis(&it.figures, 0.5)),
                self.median(cell, |it| millis(&it.figures, 0.99)),
                100.0 * self.quota_share(cell, |figures| figures.busiest_cpu),
                100.0 * self.quota_share(cell, |figures| figures.servers.cpu)
                    / cell.shape.nodes as f64,
                self.median(cell, |it| it.micros_per_call(it.figures.servers.cpu)),
                self.median(cell, |it| it.micros_per_call(it.figures.client.cpu)),
            ] {
                print!(" | {}", number(value));
            }
            for column in 0..COUNTS.len() {
                match self.median(cell, |it| it.counts[column]) {
                    small @ ..1.0 => print!(" | {small:.3}"),
                    count => print!(" | {}", number(count)),
                }
            }
            println!(" |");
        }
    }

    /// Returns the reasons why a cell may not show the cluster's CPU-bound throughput.
    fn warnings(&self, cell: Cell) -> Vec<String> {
        let mut warnings = Vec::new();
        let client = self.median(cell, |it| it.cores(it.figures.client.cpu));
        if client > SATURATED * self.client_threads as f64 {
            warnings.push("the client is saturated (raise threads=)".to_owned());
        }
        let idle = self.median(cell, |it| it.idle_share);
        if 1.0 - idle > SATURATED {
            warnings.push(format!("the machine is saturated ({:.0} % idle)", 100.0 * idle));
        }
        let busiest = self.quota_share(cell, |figures| figures.busiest_cpu);
        if self.plan.quota_percent.is_some() && busiest < SATURATED {
            warnings.push("no node reached its quota".to_owned());
        }
        let samples = || self.samples.get(&cell).into_iter().flatten();
        if samples().any(|it| !it.is_balanced) {
            warnings.push("leaders were unbalanced".to_owned());
        }
        if samples().any(|it| it.leader_changes > 0.0) {
            warnings.push("leaders changed".to_owned());
        }
        for failures in samples().map(|it| &it.figures.failures) {
            if let Some(example) = &failures.example {
                warnings.push(format!("{} calls failed: {example}", failures.count));
            }
        }
        warnings
    }

    /// Returns a CPU time as a share of one node's quota, or of a core if there is no quota.
    fn quota_share(&self, cell: Cell, cpu: fn(&Figures) -> Duration) -> f64 {
        let cores = self.median(cell, |it| it.cores(cpu(&it.figures)));
        100.0 * cores / self.plan.quota_percent.unwrap_or(100) as f64
    }

    fn median(&self, cell: Cell, value: impl Fn(&Sample) -> f64) -> f64 {
        median(&sorted(self.samples.get(&cell).into_iter().flatten().map(value)))
    }

    /// Returns all cells in table order, including skipped cells.
    fn cells(&self) -> impl Iterator<Item = Cell> {
        let shapes = &self.plan.shapes;
        self.rows.iter().flat_map(move |row| {
            shapes.iter().flat_map(move |&shape| {
                (0..self.binaries.len()).map(move |binary| Cell { row: row.name, binary, shape })
            })
        })
    }

    fn name(&self, cell: Cell) -> String {
        match self.binaries.len() {
            1 => cell.row.to_owned(),
            _ => format!("{} ({})", cell.row, self.binaries[cell.binary].label),
        }
    }
}
