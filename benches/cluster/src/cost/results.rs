//! Collects the costs per request, prints them, and finds the counts that grew.

use std::collections::BTreeMap;

use crate::binary::Binary;
use crate::report::number;
use crate::rows::Row;

/// A kind of work that is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Count {
    Instructions,
    Allocations,
    SystemCalls,
    WakeUps,
}

impl Count {
    const ALL: [Self; 4] =
        [Self::Instructions, Self::Allocations, Self::SystemCalls, Self::WakeUps];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Instructions => "instructions",
            Self::Allocations => "allocations",
            Self::SystemCalls => "system calls",
            Self::WakeUps => "wake-ups",
        }
    }

    /// The growth that can occur between two runs of one binary on an idle machine, in percent.
    /// System calls and wake-ups vary more, because they depend on thread scheduling.
    const fn tolerance_percent(self) -> f64 {
        match self {
            Self::Instructions => 4.0,
            Self::Allocations => 7.0,
            Self::SystemCalls => 15.0,
            Self::WakeUps => 20.0,
        }
    }

    /// True if the growth exceeds the tolerance, and is at least half an event per request, because
    /// a percentage of a count near zero is below the noise.
    fn has_grown(self, before: f64, after: f64) -> bool {
        after - before > (before * self.tolerance_percent() / 100.0).max(0.5)
    }
}

/// The cost per request of every row, binary and count.
pub struct Results<'a> {
    rows: &'a [Row],
    binaries: &'a [Binary],
    costs: BTreeMap<(&'static str, usize, Count), f64>,
}

impl<'a> Results<'a> {
    pub const fn new(rows: &'a [Row], binaries: &'a [Binary]) -> Self {
        Self { rows, binaries, costs: BTreeMap::new() }
    }

    pub fn set(&mut self, row: &Row, binary: usize, count: Count, cost: f64) {
        self.costs.insert((row.name, binary, count), cost);
    }

    /// Returns a cost, or NaN if it was not measured.
    fn cost(&self, row: &Row, binary: usize, count: Count) -> f64 {
        self.costs.get(&(row.name, binary, count)).copied().unwrap_or(f64::NAN)
    }

    pub fn print(&self) {
        println!("\nCounts per request, over all nodes (ratio to the preceding binary):\n");
        println!("| row | binary | {} |", Count::ALL.map(Count::name).join(" | "));
        println!("|{}", "---|".repeat(Count::ALL.len() + 2));

        for row in self.rows {
            for (binary, Binary { label, .. }) in self.binaries.iter().enumerate() {
                print!("| {} | {label} |", row.name);
                for count in Count::ALL {
                    let cost = self.cost(row, binary, count);
                    print!(" {}", number(cost));
                    if binary > 0 {
                        print!(" ({:.3})", cost / self.cost(row, binary - 1, count));
                    }
                    print!(" |");
                }
                println!();
            }
        }
    }

    /// Describes every count that grew from one binary to the next by more than its tolerance.
    pub fn growth(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (binary, pair) in self.binaries.windows(2).enumerate() {
            for (row, count) in self.rows.iter().flat_map(|row| Count::ALL.map(|it| (row, it))) {
                let before = self.cost(row, binary, count);
                let after = self.cost(row, binary + 1, count);
                if count.has_grown(before, after) {
                    lines.push(format!(
                        "{}: {} grew by {:.1} % from {} to {}; the tolerance is {} %",
                        row.name,
                        count.name(),
                        100.0 * (after / before - 1.0),
                        pair[0].label,
                        pair[1].label,
                        count.tolerance_percent()
                    ));
                }
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::rows::COST_ROWS;

    #[test]
    fn only_growth_above_the_tolerance_is_listed() {
        let binaries = Binary::list(&["old", "new"].map(Path::new)).expect("valid");
        let mut results = Results::new(&COST_ROWS, &binaries);
        for (count, before, after) in [
            (Count::Instructions, 1000.0, 1050.0),
            (Count::Allocations, 100.0, 101.0),
            (Count::SystemCalls, 20.0, 10.0),
            (Count::WakeUps, 0.1, 0.3),
        ] {
            results.set(&COST_ROWS[0], 0, count, before);
            results.set(&COST_ROWS[0], 1, count, after);
        }

        let growth = results.growth();
        assert_eq!(growth.len(), 1, "{growth:?}");
        assert!(growth[0].contains("instructions grew by 5.0 % from old to new"));
    }
}
