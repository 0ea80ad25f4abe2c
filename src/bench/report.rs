//! Formats the benchmark results as a human-readable table or as a JSON object with the same
//! content.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::args::{Plan, name};
use super::round::{Contestant, RoundResult};
use super::tally::{FailureCount, Tally};

/// Everything that a run has measured.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Report {
    settings: Settings,
    seed: u64,
    /// True if the run ended early.
    interrupted: bool,
    product: Side,
    /// The results for the no-op endpoint (`--echo`), which uses the same network stack.
    echo: Option<Side>,
    /// The results for the same load without TLS (`--secure`).
    #[serde(skip_serializing_if = "Option::is_none")]
    plain: Option<Side>,
    /// The ratios of the real workload's results to the baseline's results (`echo` or `plain`).
    ratio: Option<Ratios>,
}

#[derive(Debug, Clone, Serialize)]
struct Settings {
    transport: String,
    workload: String,
    distribution: String,
    keys: u64,
    key_bytes: usize,
    value_bytes: usize,
    connections: usize,
    in_flight: usize,
    threads: usize,
    /// The open-loop rate in operations per second; `None` for a closed loop.
    rate: Option<f64>,
    duration_seconds: f64,
    warmup_seconds: f64,
}

/// The results for one side of the comparison: either the real workload or its baseline.
#[derive(Debug, Clone, Default, Serialize)]
struct Side {
    operations: u64,
    errors: BTreeMap<String, FailureCount>,
    conflicts: u64,
    /// The number of operations that were due but never sent. The time that they waited is recorded
    /// as latency, but they do not count as completed.
    unsent: u64,
    /// Operations per second.
    rate: Spread,
    /// CPU microseconds per operation.
    client_cpu_us: Spread,
    server_cpu_us: Option<Spread>,
    /// The latencies of all rounds combined, by operation kind.
    latency_us: BTreeMap<&'static str, Latency>,
    rounds: Vec<RoundFigures>,
    #[serde(skip)]
    tally: Tally,
}

/// The median and range of a metric across rounds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
struct Spread {
    median: f64,
    min: f64,
    max: f64,
}

#[derive(Debug, Clone, Copy, Serialize)]
struct Latency {
    count: u64,
    mean: f64,
    p50: f64,
    p90: f64,
    p99: f64,
    p99_9: f64,
    p99_99: f64,
    max: f64,
}

#[derive(Debug, Clone, Copy, Serialize)]
struct RoundFigures {
    operations: u64,
    seconds: f64,
    rate: f64,
    client_cpu_us: f64,
    server_cpu_us: Option<f64>,
    p50_us: f64,
    p99_us: f64,
}

/// The workload's throughput and server CPU time, each divided by the baseline's. Each field holds
/// the ratio of the two medians, and the minimum and maximum of the per-round ratios.
#[derive(Debug, Clone, Copy, Serialize)]
struct Ratios {
    rate: Ratio,
    server_cpu: Option<Ratio>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
struct Ratio {
    of_medians: f64,
    min: f64,
    max: f64,
}

impl Report {
    pub(super) fn new(plan: &Plan) -> Self {
        let settings = Settings {
            transport: name(&plan.transport),
            workload: name(&plan.workload),
            distribution: name(&plan.distribution),
            keys: plan.keys,
            key_bytes: plan.key_bytes,
            value_bytes: plan.value_bytes,
            connections: plan.connections,
            in_flight: plan.in_flight,
            threads: plan.threads,
            rate: plan.rate,
            duration_seconds: plan.duration.as_secs_f64(),
            warmup_seconds: plan.warmup.as_secs_f64(),
        };
        Self {
            settings,
            seed: plan.seed,
            interrupted: false,
            product: Side::default(),
            echo: None,
            plain: None,
            ratio: None,
        }
    }

    /// Adds one round's results for the workload and for its baseline, if any.
    pub(super) fn add(&mut self, measured: Vec<(Contestant, RoundResult)>) {
        for (rival, measured) in measured {
            match rival {
                Contestant::Product => self.product.add(measured),
                Contestant::Echo => self.echo.get_or_insert_default().add(measured),
                Contestant::Plain => self.plain.get_or_insert_default().add(measured),
            }
        }
        self.ratio = self.other().and_then(|(_, other)| Ratios::of(&self.product, other));
    }

    pub(super) fn interrupted(&mut self) {
        self.interrupted = true;
    }

    /// Returns the name and results of the baseline (`echo` or `plain`) that the real workload is
    /// compared with.
    fn other(&self) -> Option<(&'static str, &Side)> {
        let echo = self.echo.as_ref().map(|echo| ("echo", echo));
        echo.or(self.plain.as_ref().map(|plain| ("plain", plain)))
    }

    /// Returns the total number of failed operations in the workload and its baseline.
    pub(super) fn errors(&self) -> u64 {
        self.product.tally.errors() + self.other().map_or(0, |(_, other)| other.tally.errors())
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("all map keys in the report are strings")
    }

    pub(super) fn to_text(&self) -> String {
        let mut out = String::new();
        self.write_head(&mut out);
        let sides: Vec<(&str, &Side)> =
            std::iter::once(("product", &self.product)).chain(self.other()).collect();
        write_row(&mut out, "", sides.iter().map(|(name, _)| (*name).to_owned()));
        write_row(
            &mut out,
            "operations/s",
            sides.iter().map(|(_, side)| format_integer(side.rate.median)),
        );
        write_row(
            &mut out,
            "  lowest round",
            sides.iter().map(|(_, side)| format_integer(side.rate.min)),
        );
        write_row(
            &mut out,
            "  highest round",
            sides.iter().map(|(_, side)| format_integer(side.rate.max)),
        );
        let cpu = |spread: Option<Spread>| {
            spread.map_or_else(|| "-".to_owned(), |spread| format!("{:.2}", spread.median))
        };
        let server = sides.iter().map(|(_, side)| cpu(side.server_cpu_us));
        write_row(&mut out, "server CPU, us/operation", server);
        let client = sides.iter().map(|(_, side)| cpu(Some(side.client_cpu_us)));
        write_row(&mut out, "client CPU, us/operation", client);
        for (name, side) in &sides {
            write_latencies(&mut out, name, side);
        }
        for (name, side) in &sides {
            write_failures(&mut out, name, side);
        }
        if let (Some(ratio), Some((other, _))) = (&self.ratio, self.other()) {
            let Ratio { of_medians, min, max } = ratio.rate;
            let _ = writeln!(
                out,
                "\nproduct / {other}: {of_medians:.3} of its rate ({min:.3} to {max:.3} over {} pairs of rounds)",
                self.product.rounds.len()
            );
            if let Some(Ratio { of_medians, min, max }) = ratio.server_cpu {
                let _ = writeln!(
                    out,
                    "                {of_medians:.3} of its server CPU ({min:.3} to {max:.3})"
                );
            }
        }
        if self.interrupted {
            out.push_str("\ninterrupted: these results are partial\n");
        }
        out.truncate(out.trim_end().len());
        out
    }

    fn write_head(&self, out: &mut String) {
        let Settings { transport, workload, distribution, keys, .. } = &self.settings;
        let Settings { key_bytes, value_bytes, connections, in_flight, threads, rate, .. } =
            &self.settings;
        let _ = writeln!(
            out,
            "{workload} over {transport}: {keys} keys of {key_bytes} bytes, {distribution}; values of {value_bytes} bytes"
        );
        let kind = match rate {
            None => format!("closed loop, {in_flight} in flight"),
            Some(rate) => format!("open loop, {rate} operations/s, at most {in_flight} in flight"),
        };
        let _ = writeln!(
            out,
            "{kind} on {connections} connections and {threads} threads; {} rounds of {:?}; seed {}\n",
            self.product.rounds.len(),
            Duration::from_secs_f64(self.settings.duration_seconds),
            self.seed
        );
    }
}

fn write_row(out: &mut String, name: &str, cells: impl Iterator<Item = String>) {
    let _ = write!(out, "{name:<26}");
    for cell in cells {
        let _ = write!(out, "{cell:>14}");
    }
    out.push('\n');
}

fn write_latencies(out: &mut String, name: &str, side: &Side) {
    let title = format!("{name}: latency, us");
    let _ = writeln!(
        out,
        "\n{title:<26}{:>12}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
        "count", "mean", "p50", "p90", "p99", "p99.9", "max"
    );
    for (kind, latency) in &side.latency_us {
        let Latency { count, mean, p50, p90, p99, p99_9, max, .. } = latency;
        let _ = writeln!(
            out,
            "  {kind:<24}{count:>12}{mean:>10.1}{p50:>10.1}{p90:>10.1}{p99:>10.1}{p99_9:>10.1}{max:>10.1}"
        );
    }
}

fn write_failures(out: &mut String, name: &str, side: &Side) {
    for (failure, FailureCount { count, example }) in &side.errors {
        let _ = writeln!(out, "\n{name}: {count} failed with {failure}, for example: {example}");
    }
    if side.conflicts > 0 {
        let _ = writeln!(out, "\n{name}: {} writes failed their version check", side.conflicts);
    }
    if side.unsent > 0 {
        let _ = writeln!(
            out,
            "\n{name}: {} scheduled operations were never sent; the time that they waited is counted as latency",
            side.unsent
        );
    }
}

/// Formats a number as an integer with thousands separators.
fn format_integer(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut out = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place) % 3 == 0 {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

impl Side {
    fn add(&mut self, measured: RoundResult) {
        let RoundResult { tally, time, client_cpu, server_cpu } = measured;
        let operations = tally.operations();
        #[expect(clippy::cast_precision_loss, reason = "far below 2^53")]
        let count = operations.max(1) as f64;
        let all = tally.all();
        let seconds = time.as_secs_f64();
        let each = |cpu: Duration| round(cpu.as_secs_f64() * 1e6 / count);
        self.rounds.push(RoundFigures {
            operations,
            seconds: round(seconds),
            rate: if operations == 0 || seconds == 0.0 { 0.0 } else { round(count / seconds) },
            client_cpu_us: each(client_cpu),
            server_cpu_us: server_cpu.map(each),
            p50_us: micros(all.value_at_quantile(0.5)),
            p99_us: micros(all.value_at_quantile(0.99)),
        });
        self.tally.merge(tally);
        self.operations = self.tally.operations();
        self.errors = self.tally.failures.clone();
        self.conflicts = self.tally.conflicts;
        self.unsent = self.tally.unsent;
        self.rate = self.spread(|round| Some(round.rate)).unwrap_or_default();
        self.client_cpu_us = self.spread(|round| Some(round.client_cpu_us)).unwrap_or_default();
        self.server_cpu_us = self.spread(|round| round.server_cpu_us);
        let kinds = self.tally.kinds().map(|(kind, latencies)| (kind.name(), latencies.clone()));
        let kinds: BTreeMap<_, _> = kinds.chain([("all", self.tally.all())]).collect();
        self.latency_us =
            kinds.into_iter().map(|(kind, latencies)| (kind, Latency::of(&latencies))).collect();
    }

    fn spread(&self, figure: impl Fn(&RoundFigures) -> Option<f64>) -> Option<Spread> {
        Spread::of(self.rounds.iter().filter_map(figure).collect())
    }
}

impl Spread {
    fn of(mut figures: Vec<f64>) -> Option<Self> {
        figures.sort_by(f64::total_cmp);
        let (min, max) = (*figures.first()?, *figures.last()?);
        let middle = figures.len() / 2;
        let median = if figures.len() % 2 == 1 {
            figures[middle]
        } else {
            f64::midpoint(figures[middle - 1], figures[middle])
        };
        Some(Self { median: round(median), min, max })
    }
}

impl Latency {
    fn of(latencies: &Histogram<u64>) -> Self {
        let at = |quantile| micros(latencies.value_at_quantile(quantile));
        Self {
            count: latencies.len(),
            mean: round(latencies.mean() / 1e3),
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p99_9: at(0.999),
            p99_99: at(0.9999),
            max: micros(latencies.max()),
        }
    }
}

impl Ratios {
    fn of(product: &Side, echo: &Side) -> Option<Self> {
        let ratio = |figure: fn(&RoundFigures) -> Option<f64>| {
            let medians = product.spread(figure)?.median / echo.spread(figure)?.median;
            let pairs = product.rounds.iter().zip(&echo.rounds);
            let pairs = pairs.filter_map(|(one, other)| Some(figure(one)? / figure(other)?));
            let pairs = Spread::of(pairs.collect())?;
            let finite = medians.is_finite() && pairs.min.is_finite() && pairs.max.is_finite();
            finite.then(|| Ratio {
                of_medians: round(medians),
                min: round(pairs.min),
                max: round(pairs.max),
            })
        };
        Some(Self {
            rate: ratio(|round| Some(round.rate))?,
            server_cpu: ratio(|round| round.server_cpu_us),
        })
    }
}

#[expect(clippy::cast_precision_loss, reason = "latencies are far below 2^53 ns")]
fn micros(nanos: u64) -> f64 {
    round(nanos as f64 / 1e3)
}

/// Rounds to three decimal places, because more would be false precision.
fn round(figure: f64) -> f64 {
    (figure * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::super::tally::Failure;
    use super::super::workload::Kind;
    use super::*;

    fn plan() -> Plan {
        #[derive(clap::Parser)]
        struct Program {
            #[command(flatten)]
            args: super::super::Args,
        }
        let program = <Program as clap::Parser>::try_parse_from(["bench", "--seed", "7"])
            .expect("valid arguments");
        program.args.plan().expect("valid arguments")
    }

    fn measured(operations: u64, server_micros: u64) -> RoundResult {
        let mut tally = Tally::default();
        for number in 0..operations {
            tally.record(Kind::Get, Duration::from_micros(100 + number % 10), Ok(()));
        }
        RoundResult {
            tally,
            time: Duration::from_secs(1),
            client_cpu: Duration::from_micros(3 * operations),
            server_cpu: Some(Duration::from_micros(server_micros * operations)),
        }
    }

    fn report() -> Report {
        let mut report = Report::new(&plan());
        for (product, echo) in [(800, 1_000), (900, 1_000), (450, 500)] {
            report.add(vec![
                (Contestant::Product, measured(product, 10)),
                (Contestant::Echo, measured(echo, 8)),
            ]);
        }
        report
    }

    #[test]
    fn ratio_uses_medians_and_its_spread_uses_paired_rounds() {
        let ratio = report().ratio.expect("both were measured");
        assert_eq!(ratio.rate, Ratio { of_medians: 0.8, min: 0.8, max: 0.9 });
        let cpu = ratio.server_cpu.expect("it was measured");
        assert_eq!(cpu, Ratio { of_medians: 1.25, min: 1.25, max: 1.25 });
    }

    #[test]
    fn json_report_has_the_expected_fields() {
        let mut report = report();
        let mut failed = measured(10, 1);
        failed.tally.fail(&Failure::Status(5, "not there".to_owned()));
        report.add(vec![(Contestant::Product, failed)]);
        let json: serde_json::Value = serde_json::from_str(&report.to_json()).expect("JSON");
        assert_eq!(json["seed"], 7);
        assert_eq!(json["interrupted"], false);
        assert_eq!(json["settings"]["transport"], "unary");
        assert_eq!(json["settings"]["rate"], serde_json::Value::Null);
        assert_eq!(json["product"]["operations"], 2_160);
        assert_eq!(json["product"]["errors"]["NOT_FOUND"]["count"], 1);
        assert_eq!(json["product"]["rounds"].as_array().map(Vec::len), Some(4));
        assert_eq!(json["echo"]["rate"]["median"], 1000.0);
        assert_eq!(json["echo"]["server_cpu_us"]["median"], 8.0);
        for figure in ["count", "mean", "p50", "p90", "p99", "p99_9", "p99_99", "max"] {
            assert!(json["product"]["latency_us"]["all"][figure].is_number(), "{figure}");
            assert!(json["product"]["latency_us"]["get"][figure].is_number(), "{figure}");
        }
        assert!(json["ratio"]["rate"]["of_medians"].is_number());
        assert_eq!(report.errors(), 1);
    }

    #[test]
    fn text_report_shows_rate_cpu_latency_ratio_and_seed() {
        let text = report().to_text();
        for part in [
            "get over unary",
            "64 in flight",
            "seed 7",
            "operations/s",
            "server CPU",
            "p99.9",
            "product / echo: 0.800 of its rate (0.800 to 0.900 over 3 pairs of rounds)",
            "1.250 of its server CPU",
        ] {
            assert!(text.contains(part), "{part:?} is missing in\n{text}");
        }
    }

    #[test]
    fn run_without_operations_still_produces_a_report() {
        let mut report = Report::new(&plan());
        report.add(vec![
            (Contestant::Product, RoundResult::default()),
            (Contestant::Echo, RoundResult::default()),
        ]);
        assert!(report.ratio.is_none());
        assert!(report.to_text().contains("operations/s"));
        assert!(serde_json::from_str::<serde_json::Value>(&report.to_json()).is_ok());
        Report::new(&plan()).to_text();
    }

    #[test]
    fn numbers_have_thousands_separators() {
        for (number, text) in
            [(0.0, "0"), (999.4, "999"), (1_000.0, "1,000"), (1_234_567.0, "1,234,567")]
        {
            assert_eq!(format_integer(number), text);
        }
    }
}
