//! A histogram with one bucket for each power of two, which replaces openraft's dependency
//! `base2histogram` in this workspace.
//!
//! On first use, the published crate (0.2.3 and 0.2.4) builds lookup tables for every precision that
//! it supports, which take 26 MiB in each node of a cluster. openraft always records statistics,
//! but exposes them only with its `runtime-stats` feature, which kvstore does not enable. This crate
//! has just the items that openraft needs without that feature.

use std::fmt;
use std::marker::PhantomData;

/// A value has 0 to 64 significant bits.
const BUCKETS: usize = u64::BITS as usize + 1;

/// Counts values by their number of significant bits. `T` exists because openraft names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Box<[u64; BUCKETS]>,
    marker: PhantomData<T>,
}

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self { counts: Box::new([0; BUCKETS]), marker: PhantomData }
    }

    /// Records `value` once.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records `value` `count` times.
    pub fn record_n(&mut self, value: u64, count: u64) {
        self.counts[value.bit_width() as usize] += count;
    }

    /// Returns the number of recorded values and their percentiles.
    pub fn percentile_stats(&self) -> PercentileStats {
        let samples: u64 = self.counts.iter().sum();
        let percentile = |top_one_in: u64| self.value_at(samples - samples / top_one_in);
        PercentileStats {
            samples,
            p50: percentile(2),
            p90: percentile(10),
            p99: percentile(100),
            p99_9: percentile(1000),
        }
    }

    /// Returns the lower bound of the bucket that holds the `rank`th smallest value.
    fn value_at(&self, rank: u64) -> u64 {
        let mut seen = 0;
        let bucket = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });

        match bucket.expect("the rank does not exceed the number of values") {
            0 => 0,
            bits => 1 << (bits - 1),
        }
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// The percentiles of a histogram, rounded down to powers of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    /// The number of recorded values.
    pub samples: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { samples, p50, p90, p99, p99_9 } = self;
        write!(formatter, "n={samples} p50={p50} p90={p90} p99={p99} p99.9={p99_9}")
    }
}

/// A list of named histograms. openraft draws it only with `runtime-stats`.
#[derive(Debug, Default)]
pub struct AsciiChart(Vec<(String, Histogram)>);

impl AsciiChart {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a histogram.
    #[must_use]
    pub fn add(mut self, name: &str, histogram: Histogram) -> Self {
        self.0.push((name.to_owned(), histogram));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_rounded_down_to_powers_of_two() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile_stats().to_string(), "n=0 p50=0 p90=0 p99=0 p99.9=0");

        histogram.record_n(0, 50);
        histogram.record_n(1, 40);
        histogram.record_n(100, 9);
        histogram.record(u64::MAX);
        let expected = PercentileStats { samples: 100, p50: 0, p90: 1, p99: 64, p99_9: 1 << 63 };
        assert_eq!(histogram.percentile_stats(), expected);
    }
}
