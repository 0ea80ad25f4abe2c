//! The standard `process_*` metrics, read from `/proc` on each scrape.
//!
//! The metrics are absent if `/proc` is unavailable. Units follow the Prometheus client guidelines.

use std::collections::HashMap;
use std::fs;

use prometheus::core::{Collector, Desc};
use prometheus::{Gauge, proto};

/// Clock ticks per second in `/proc/self/stat`. The user-space ABI fixes this at 100 (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

const FAMILIES: [(&str, &str); 6] = [
    ("process_cpu_seconds_total", "Total user and system CPU time in seconds"),
    ("process_resident_memory_bytes", "Resident memory size in bytes"),
    ("process_virtual_memory_bytes", "Virtual memory size in bytes"),
    ("process_open_fds", "Open file descriptors"),
    ("process_max_fds", "Maximum number of open file descriptors"),
    ("process_start_time_seconds", "Process start time in seconds since the Unix epoch"),
];

/// File descriptor usage of this process, including sockets.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Handles {
    /// Number of open file descriptors.
    pub open: f64,
    /// The limit on open file descriptors.
    pub max: f64,
}

impl Handles {
    /// Reads the current usage. Returns `None` if it is unavailable or there is no limit.
    pub fn now() -> Option<Self> {
        Some(Self { open: open_files()?, max: files_max()? })
    }
}

/// Returns the resident memory of this process, or `None` if it is unavailable.
pub fn resident_memory_bytes() -> Option<f64> {
    status_bytes("VmRSS:")
}

pub(super) struct ProcessCollector {
    descriptions: Vec<Desc>,
}

impl ProcessCollector {
    pub(super) fn new() -> Self {
        let description = |(name, help): &(&str, &str)| {
            Desc::new((*name).to_owned(), (*help).to_owned(), Vec::new(), HashMap::new())
                .expect("the names are valid")
        };
        Self { descriptions: FAMILIES.iter().map(description).collect() }
    }
}

impl Collector for ProcessCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptions.iter().collect()
    }

    fn collect(&self) -> Vec<proto::MetricFamily> {
        let stat = Stat::read();
        let values = [
            stat.as_ref().and_then(|stat| Some(stat.ticks(11)? + stat.ticks(12)?)),
            resident_memory_bytes(),
            status_bytes("VmSize:"),
            open_files(),
            files_max(),
            stat.as_ref().and_then(|stat| Some(boot_time()? + stat.ticks(19)?)),
        ];
        FAMILIES
            .iter()
            .zip(values)
            .filter_map(|((name, help), value)| Some(family(name, help, value?)))
            .collect()
    }
}

fn family(name: &str, help: &str, value: f64) -> proto::MetricFamily {
    let gauge = Gauge::new(name, help).expect("the names are valid");
    gauge.set(value);
    let mut family = gauge.collect().swap_remove(0);
    if name.ends_with("_total") {
        let mut counter = proto::Counter::default();
        counter.set_value(value);
        let mut metric = proto::Metric::default();
        metric.set_counter(counter);
        family.set_metric(vec![metric]);
        family.set_field_type(proto::MetricType::COUNTER);
    }
    family
}

/// The fields of `/proc/self/stat` after the command name, which may contain spaces and
/// parentheses.
struct Stat(Vec<String>);

impl Stat {
    fn read() -> Option<Self> {
        let text = fs::read_to_string("/proc/self/stat").ok()?;
        let (_, fields) = text.rsplit_once(')')?;
        Some(Self(fields.split_whitespace().map(str::to_owned).collect()))
    }

    /// Converts a field from ticks to seconds. Index 0 is the process state field.
    fn ticks(&self, index: usize) -> Option<f64> {
        Some(self.0.get(index)?.parse::<f64>().ok()? / TICKS_PER_SECOND)
    }
}

/// Reads a value in kB from `/proc/self/status`, and returns it in bytes.
fn status_bytes(name: &str) -> Option<f64> {
    let text = fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<f64>().ok()? * 1024.0)
}

#[expect(clippy::cast_precision_loss, reason = "a process has far fewer than 2^52 files")]
fn open_files() -> Option<f64> {
    // Exclude the descriptor of the directory that is being read.
    Some(fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1) as f64)
}

fn files_max() -> Option<f64> {
    let text = fs::read_to_string("/proc/self/limits").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns the boot time, in seconds since the Unix epoch.
fn boot_time() -> Option<f64> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    text.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}
