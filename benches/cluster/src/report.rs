//! Prints the result tables: medians across rounds, ratios (above 1 favours kvstore), and whether
//! the performance targets ("bars") are met.

use std::collections::BTreeMap;

use crate::options::Options;
use crate::rows::{Figures, ROWS, Row};
use crate::{System, machine};

/// A reported metric. `is_cost` is true if lower is better.
struct Measure {
    name: &'static str,
    is_cost: bool,
    of: fn(&Figures) -> f64,
}

const RATE: Measure = Measure { name: "calls/s", is_cost: false, of: rate };
const CAPACITY: Measure = Measure { name: "capacity/s", is_cost: false, of: capacity };
const P99: Measure = Measure { name: "p99 ms", is_cost: true, of: |f| millis(f, 0.99) };

const MEASURES: [Measure; 8] = [
    RATE,
    CAPACITY,
    Measure { name: "p50 ms", is_cost: true, of: |f| millis(f, 0.5) },
    P99,
    Measure { name: "p99.9 ms", is_cost: true, of: |f| millis(f, 0.999) },
    Measure {
        name: "server CPU us/call",
        is_cost: true,
        of: |f| per_call(f.servers.cpu.as_secs_f64() * 1e6, f),
    },
    Measure {
        name: "disk bytes/call",
        is_cost: true,
        of: |f| per_call(f.servers.written_bytes as f64, f),
    },
    Measure {
        name: "client CPU us/call",
        is_cost: true,
        of: |f| per_call(f.client.cpu.as_secs_f64() * 1e6, f),
    },
];

pub fn rate(figures: &Figures) -> f64 {
    figures.latencies.len() as f64 / figures.time.as_secs_f64()
}

/// Estimates the CPU-bound throughput, in calls per second, that the cluster would reach if its
/// busiest node had all CPUs of this machine to itself.
fn capacity(figures: &Figures) -> f64 {
    let busiest = figures.busiest_cpu.as_secs_f64();
    machine::processors() as f64 * figures.latencies.len() as f64 / busiest
}

pub fn millis(figures: &Figures, quantile: f64) -> f64 {
    figures.latencies.value_at_quantile(quantile) as f64 / 1e3
}

pub fn per_call(sum: f64, figures: &Figures) -> f64 {
    sum / (figures.latencies.len() as f64).max(1.0)
}

/// A server binary in the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contestant {
    Etcd,
    /// An index into [`Options::binaries`].
    Kvstore(usize),
}

impl Contestant {
    /// Returns the selected contestants, in the order of `systems=` and `kvstore=`.
    pub fn all(options: &Options) -> Vec<Self> {
        let of_system = |system: &System| match system {
            System::Etcd => vec![Self::Etcd],
            System::Kvstore => (0..options.binaries.len()).map(Self::Kvstore).collect(),
        };
        options.systems.iter().flat_map(of_system).collect()
    }

    pub fn name(self, options: &Options) -> &str {
        match self {
            Self::Etcd => System::Etcd.name(),
            Self::Kvstore(binary) => &options.binaries[binary].label,
        }
    }
}

/// All measurements of a run.
#[derive(Debug)]
pub struct Report<'a> {
    options: &'a Options,
    figures: BTreeMap<(&'static str, Contestant), Vec<Figures>>,
}

impl<'a> Report<'a> {
    pub const fn new(options: &'a Options) -> Self {
        Self { options, figures: BTreeMap::new() }
    }

    pub fn add(&mut self, row: Row, contestant: Contestant, figures: Figures) {
        let cores = |cpu: std::time::Duration| cpu.as_secs_f64() / figures.time.as_secs_f64();
        eprintln!(
            "{:8} {:18} {:>8.0}/s  capacity {:>8.0}/s  p50 {:7.2} ms  p99 {:7.2} ms  p99.9 {:7.2} ms  cores {:.2} client {:.2}  errors {}",
            contestant.name(self.options),
            row.name,
            rate(&figures),
            capacity(&figures),
            millis(&figures, 0.5),
            millis(&figures, 0.99),
            millis(&figures, 0.999),
            cores(figures.servers.cpu),
            cores(figures.client.cpu),
            figures.failures.count,
        );
        self.figures.entry((row.name, contestant)).or_default().push(figures);
    }

    /// Prints all tables and returns the number of failed calls.
    pub fn print(&self) -> u64 {
        self.print_figures();
        if self.options.has_both_systems() {
            self.print_ratios();
            self.print_bars();
        }
        self.print_failures()
    }

    /// Returns each row's name, and each binary's throughput relative to etcd.
    pub fn rate_ratios(&self) -> Vec<(&'static str, Vec<Ratios>)> {
        let of_row = |row: &Row| {
            let binaries = self.binaries().filter_map(|binary| self.ratios(row, binary, &RATE));
            (row.name, binaries.collect())
        };
        self.rows().map(of_row).collect()
    }

    fn rows(&self) -> impl Iterator<Item = &'static Row> {
        ROWS.iter().filter(|row| self.options.wants(row.name))
    }

    fn binaries(&self) -> impl Iterator<Item = Contestant> {
        (0..self.options.binaries.len()).map(Contestant::Kvstore)
    }

    /// Returns every combination of a row and a kvstore binary.
    fn cells(&self) -> impl Iterator<Item = (&'static Row, Contestant)> {
        self.rows().flat_map(|row| self.binaries().map(move |binary| (row, binary)))
    }

    fn print_figures(&self) {
        println!(
            "\nMedians of {} rounds (calls/s and capacity/s: lowest to highest):\n",
            self.options.rounds
        );
        let names: Vec<_> = MEASURES.iter().map(|measure| measure.name).collect();
        println!("| row | system | {} | errors |", names.join(" | "));
        println!("|{}", "---|".repeat(MEASURES.len() + 3));

        for row in self.rows() {
            for contestant in Contestant::all(self.options) {
                let Some(rounds) = self.figures.get(&(row.name, contestant)) else { continue };
                print!("| {} | {} |", row.name, contestant.name(self.options));
                for measure in &MEASURES {
                    let values = sorted(rounds.iter().map(measure.of));
                    print!(" {}", number(median(&values)));
                    if !measure.is_cost && values.len() > 1 {
                        let ends = [values.first(), values.last()];
                        let [low, high] = ends.map(|end| number(*end.unwrap_or(&0.0)));
                        print!(" ({low} to {high})");
                    }
                    print!(" |");
                }
                println!(" {} |", rounds.iter().map(|figures| figures.failures.count).sum::<u64>());
            }
        }
    }

    fn print_ratios(&self) {
        println!(
            "\nPerformance relative to etcd (a ratio above 1 favours kvstore); medians of the rounds' ratios (calls/s and capacity/s: worst to best round):\n"
        );
        let measures = || MEASURES.iter().take(MEASURES.len() - 1);
        let names: Vec<_> = measures().map(|measure| measure.name).collect();
        println!("| row | binary | {} |", names.join(" | "));
        println!("|{}", "---|".repeat(names.len() + 2));

        for (row, binary) in self.cells() {
            print!("| {} | {} |", row.name, binary.name(self.options));
            for measure in measures() {
                let Some(ratios) = self.ratios(row, binary, measure) else { continue };
                print!(" {}", number(ratios.median));
                if !measure.is_cost && self.options.rounds > 1 {
                    print!(" ({:.2} to {:.2})", ratios.min, ratios.max);
                }
                print!(" |");
            }
            println!();
        }
    }

    fn print_bars(&self) {
        println!();
        for (row, binary) in self.cells() {
            let Some(bar) = row.bar else { continue };
            let Some(rate) = self.ratios(row, binary, &RATE) else { continue };
            let Some(p99) = self.ratios(row, binary, &P99) else { continue };
            let met = rate.median >= bar && p99.median > 1.0;
            println!(
                "{}, {}: {:.2} times etcd's throughput, at {:.2} times its p99 latency; the target is {bar} times the throughput with a lower p99: {}",
                row.name,
                binary.name(self.options),
                rate.median,
                1.0 / p99.median,
                if met { "met" } else { "MISSED" }
            );
        }
    }

    fn print_failures(&self) -> u64 {
        let mut count = 0;
        for ((row, contestant), rounds) in &self.figures {
            let name = contestant.name(self.options);
            for (round, Figures { failures, .. }) in rounds.iter().enumerate() {
                if let Some(example) = &failures.example {
                    println!(
                        "{name} {row} round {round}: {} calls failed: {example}",
                        failures.count
                    );
                }
                count += failures.count;
            }
        }
        count
    }

    /// Compares each round of a binary with the same round of etcd, which cancels slow changes in
    /// the machine's speed.
    fn ratios(&self, row: &Row, binary: Contestant, measure: &Measure) -> Option<Ratios> {
        let values = |contestant| {
            self.figures.get(&(row.name, contestant)).map(|rounds| rounds.iter().map(measure.of))
        };
        let ratio = |(own, etcd): (f64, f64)| if measure.is_cost { etcd / own } else { own / etcd };
        let ratios = sorted(values(binary)?.zip(values(Contestant::Etcd)?).map(ratio));
        Some(Ratios { median: median(&ratios), min: *ratios.first()?, max: *ratios.last()? })
    }
}

/// The ratios between a kvstore binary and etcd over all rounds. Above 1 favours kvstore.
pub struct Ratios {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

pub fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

pub fn median(sorted: &[f64]) -> f64 {
    let middle = |at: usize| sorted.get(at).copied().unwrap_or(f64::NAN);
    f64::midpoint(middle(sorted.len().saturating_sub(1) / 2), middle(sorted.len() / 2))
}

/// Formats a number with three or four significant digits, or as `-` if it is not finite (for
/// example 0/0).
pub fn number(figure: f64) -> String {
    match figure {
        _ if !figure.is_finite() => "-".to_owned(),
        0.0..10.0 => format!("{figure:.2}"),
        10.0..100.0 => format!("{figure:.1}"),
        _ => format!("{figure:.0}"),
    }
}
