//! The arguments of `kvstore bench`, and their validation into a `Plan`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::ArgPredicate;
use kvstore_net::Endpoint;
use kvstore_net::tls::CallerSecurity;

use super::Error;
use super::wire::{KEY_PREFIX, Messages};
use super::workload::Mix;

/// Argument limits, which bound the client's memory use.
const IN_FLIGHT_MAX: usize = 100_000;
const CONNECTIONS_MAX: usize = 10_000;
const THREADS_MAX: usize = 256;
const VALUE_BYTES_MAX: u64 = 1 << 20;
const KEY_BYTES_MAX: usize = kvstore_core::types::KEY_BYTES_MAX;
const ROUNDS_MAX: u32 = 1_000;
const RATE_MAX: f64 = 1e8;

/// Benchmark a running server, or a temporary one started with `--self`.
#[derive(Debug, Clone, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of a command line")]
pub struct Args {
    /// gRPC address; repeat it to spread the connections over a cluster.
    #[arg(long, value_name = "URL", env = "KVSTORE_ENDPOINTS", value_delimiter = ',',
          default_value = Endpoint::DEFAULT,
          default_value_if("security", ArgPredicate::IsPresent, Endpoint::DEFAULT_SECURE))]
    pub endpoint: Vec<Endpoint>,
    /// HTTP address, for `--transport rest`; may be repeated.
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        default_value = "http://127.0.0.1:8080"
    )]
    pub http_endpoint: Vec<Endpoint>,
    /// Start a temporary local server on free ports and benchmark it. It uses the memory engine and
    /// a temporary directory, unless overridden with `--set`.
    #[arg(long = "self")]
    pub own_server: bool,
    /// Enable TLS on the `--self` server, and compare TLS with plaintext in alternating rounds.
    #[arg(long, requires = "own_server", conflicts_with = "echo")]
    pub secure: bool,
    /// Directory with your certificate or token. An address without a scheme then uses TLS.
    #[arg(long, env = "KVSTORE_SECURITY_DIR", value_name = "DIR", value_parser = security)]
    pub security: Option<CallerSecurity>,
    /// Override a setting of the `--self` server; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", requires = "own_server")]
    pub set: Vec<String>,
    /// Process id of a local server, to report its CPU time per operation.
    #[arg(long, value_name = "PID", conflicts_with = "own_server")]
    pub server_pid: Option<u32>,
    /// Protocol used to send operations.
    #[arg(long, value_enum, default_value_t = Transport::Unary)]
    pub transport: Transport,
    /// Operations to run.
    #[arg(long, value_enum, default_value_t = Workload::Get)]
    pub workload: Workload,
    /// Also run the same load against a no-op endpoint on the same stack, in alternating rounds,
    /// and print the ratio.
    #[arg(long)]
    pub echo: bool,
    /// Number of keys to preload.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Skip the preload. The keys must exist from an earlier run with the same key and value sizes.
    #[arg(long)]
    pub no_preload: bool,
    /// Key size in bytes.
    #[arg(long, default_value_t = 16)]
    pub key_size: usize,
    /// Value size, such as 100 or 4KB. Values are JSON text of exactly this size.
    #[arg(long, value_name = "SIZE", default_value = "100", value_parser = size)]
    pub value_size: u64,
    /// Key distribution. Defaults to YCSB's choice for YCSB workloads, and to uniform otherwise.
    #[arg(long, value_enum)]
    pub distribution: Option<Distribution>,
    /// Maximum number of items per range read. Lengths are uniform from 1 to this value.
    #[arg(long, value_name = "ITEMS", default_value_t = 100)]
    pub range_max: u32,
    /// Make the write of a read-modify-write conditional on the version that was read. A mismatch
    /// counts as a conflict, not as an error.
    #[arg(long)]
    pub if_version: bool,
    /// Total number of connections. REST instead uses one connection per in-flight operation.
    #[arg(long, default_value_t = 1)]
    pub connections: usize,
    /// Total number of operations in flight. With `--rate`, this is an upper limit.
    #[arg(long, default_value_t = 64)]
    pub in_flight: usize,
    /// Run an open loop at this total number of operations per second. The default is a closed
    /// loop.
    #[arg(long, value_name = "PER_SECOND")]
    pub rate: Option<f64>,
    /// Number of client threads.
    #[arg(long, default_value_t = 1)]
    pub threads: usize,
    /// Duration of each round, such as 500ms or 5s.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub duration: Duration,
    /// Number of rounds. The median is reported.
    #[arg(long, default_value_t = 3)]
    pub rounds: u32,
    /// Duration of the unmeasured warm-up round.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration)]
    pub warmup: Duration,
    /// Random seed, to reproduce a run. By default, a new seed is chosen and printed.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Exit with an error if more than this many operations fail.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub errors_max: u64,
    /// Output format.
    #[arg(long, short, env = "KVSTORE_OUTPUT", value_enum, default_value_t = Output::Text)]
    pub output: Output,
}

/// The protocol used to send operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Transport {
    /// One gRPC call per operation.
    Unary,
    /// One gRPC session stream per connection.
    Session,
    /// HTTP/1.1 with JSON.
    Rest,
}

/// The operations to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Reads only.
    Get,
    /// Overwrites only.
    Put,
    /// Short range reads only.
    Range,
    /// Half reads, half updates.
    YcsbA,
    /// 95 % reads, 5 % updates.
    YcsbB,
    /// Reads only, with a skewed key distribution.
    YcsbC,
    /// 95 % reads of the newest keys, 5 % inserts.
    YcsbD,
    /// 95 % short range reads, 5 % inserts.
    YcsbE,
    /// Half reads, half read-modify-writes.
    YcsbF,
}

/// How keys are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// Zipfian with theta 0.99, with the hot keys scattered over the key space.
    Zipfian,
    /// Keys in ascending order.
    Sequential,
    /// The newest keys are the most likely.
    Latest,
}

/// The output format of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// A table.
    Text,
    /// One JSON object.
    Json,
}

pub(super) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_default(|value| value.get_name().to_owned())
}

fn security(directory: &str) -> Result<CallerSecurity, String> {
    CallerSecurity::read(Path::new(directory)).map_err(|unfit| unfit.to_string())
}

fn size(text: &str) -> Result<u64, String> {
    kvstore_config::size(text).ok_or_else(|| "expected bytes, such as 100 or 4KB".to_owned())
}

/// Parses a duration as the other commands do: a bare number means seconds.
fn duration(text: &str) -> Result<Duration, String> {
    kvstore_config::duration(text, "s")
        .ok_or_else(|| "expected a number with ms, s, m or h, such as 5s".to_owned())
}

/// The addresses of the servers.
#[derive(Debug, Clone)]
pub(super) struct ServerAddresses {
    pub(super) grpc: Vec<Endpoint>,
    pub(super) http: Vec<Endpoint>,
}

/// The validated arguments of a run.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "switches of a command line")]
pub(super) struct Plan {
    pub(super) addresses: ServerAddresses,
    /// Settings for the server to start; `None` to use a running server.
    pub(super) own_server: Option<Vec<String>>,
    pub(super) transport: Transport,
    pub(super) workload: Workload,
    pub(super) mix: Mix,
    pub(super) distribution: Distribution,
    pub(super) echo: bool,
    /// True if the load is compared with and without TLS.
    pub(super) secure: bool,
    pub(super) security: Option<CallerSecurity>,
    pub(super) keys: u64,
    /// The number of distinct keys that fit in the key size, which also limits inserts.
    pub(super) keys_max: u64,
    pub(super) preload: bool,
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    pub(super) range_max: u32,
    pub(super) if_version: bool,
    pub(super) connections: usize,
    pub(super) in_flight: usize,
    pub(super) rate: Option<f64>,
    pub(super) threads: usize,
    pub(super) duration: Duration,
    pub(super) rounds: u32,
    pub(super) warmup: Duration,
    pub(super) seed: u64,
}

impl Args {
    /// Enables TLS for the `endpoints` without a scheme if there is a security directory.
    fn resolve(&self, endpoints: &[Endpoint]) -> Result<Vec<Endpoint>, Error> {
        let Some(security) = self.security.as_ref().filter(|_| !self.own_server) else {
            return Ok(endpoints.to_vec());
        };

        let resolve = |endpoint: &Endpoint| {
            let endpoint = security.resolve(endpoint.clone());
            security.check_private(&endpoint).map_err(Error::Usage)?;
            Ok(endpoint)
        };
        endpoints.iter().map(resolve).collect()
    }

    /// Validates the arguments and returns the plan.
    pub(super) fn plan(&self) -> Result<Plan, Error> {
        within("--keys", self.keys, 1, 1_000_000_000_000)?;
        within("--key-size", self.key_size, KEY_PREFIX.len() + 1, KEY_BYTES_MAX)?;
        within("--value-size", self.value_size, 1, VALUE_BYTES_MAX)?;
        within("--range-max", self.range_max, 1, 10_000)?;
        within("--in-flight", self.in_flight, 1, IN_FLIGHT_MAX)?;
        within("--threads", self.threads, 1, THREADS_MAX)?;
        within("--rounds", self.rounds, 1, ROUNDS_MAX)?;
        within("--duration", self.duration, Duration::from_millis(1), Duration::from_hours(24))?;
        within("--warmup", self.warmup, Duration::ZERO, Duration::from_hours(24))?;
        if let Some(rate) = self.rate {
            within("--rate", rate, 0.001, RATE_MAX)?;
        }
        let keys_max = Messages::keys_max(self.key_size);
        if self.keys > keys_max {
            return Err(Error::Usage(format!(
                "--key-size {} allows at most {keys_max} distinct keys, but --keys is {}",
                self.key_size, self.keys
            )));
        }
        let rest = self.transport == Transport::Rest;
        if rest && self.echo {
            let message = "--echo is not supported over REST; use it with --transport unary";
            return Err(Error::Usage(message.to_owned()));
        }
        if rest && self.secure {
            let message = "--secure is only supported over --transport unary or session";
            return Err(Error::Usage(message.to_owned()));
        }
        let (grpc, http) = (self.resolve(&self.endpoint)?, self.resolve(&self.http_endpoint)?);
        if rest && http.iter().any(Endpoint::is_secure) {
            let message = "--transport rest does not support TLS; use --transport unary or session";
            return Err(Error::Usage(message.to_owned()));
        }
        let connections = if rest { self.in_flight } else { self.connections };
        within("--connections", connections, 1, CONNECTIONS_MAX)?;
        if connections > self.in_flight {
            return Err(Error::Usage(format!(
                "--connections {connections} exceeds --in-flight {}; each connection needs at least one operation in flight",
                self.in_flight
            )));
        }
        if self.threads > connections {
            return Err(Error::Usage(format!(
                "--threads {} exceeds the {connections} connections; each thread needs at least one connection",
                self.threads
            )));
        }
        Ok(Plan {
            addresses: ServerAddresses { grpc, http },
            own_server: self.own_server.then(|| self.set.clone()),
            transport: self.transport,
            workload: self.workload,
            mix: Mix::of(self.workload),
            distribution: self.distribution.unwrap_or(Mix::distribution(self.workload)),
            echo: self.echo,
            secure: self.secure,
            security: self.security.clone(),
            keys: self.keys,
            keys_max,
            preload: !self.no_preload,
            key_bytes: self.key_size,
            value_bytes: usize::try_from(self.value_size).expect("at most 1 MiB"),
            range_max: self.range_max,
            if_version: self.if_version,
            connections,
            in_flight: self.in_flight,
            rate: self.rate,
            threads: self.threads,
            duration: self.duration,
            rounds: self.rounds,
            warmup: self.warmup,
            seed: self.seed.unwrap_or_else(rand::random),
        })
    }
}

fn within<T: Copy + PartialOrd + std::fmt::Debug>(
    name: &str,
    value: T,
    least: T,
    most: T,
) -> Result<(), Error> {
    if value >= least && value <= most {
        return Ok(());
    }
    Err(Error::Usage(format!("{name} is {value:?}; the allowed range is {least:?} to {most:?}")))
}

/// Returns a unique temporary path for the `--self` server.
pub(super) fn temporary_directory() -> PathBuf {
    let unique: u64 = rand::random();
    std::env::temp_dir().join(format!("kvstore-bench-{unique:016x}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        args: Args,
    }

    fn plan(words: &[&str]) -> Result<Plan, String> {
        let words = std::iter::once("bench").chain(words.iter().copied());
        let program = Program::try_parse_from(words).map_err(|error| error.to_string())?;
        program.args.plan().map_err(|error| error.to_string())
    }

    #[test]
    fn the_defaults_are_one_connection_with_64_gets_in_flight() {
        let plan = plan(&[]).expect("valid arguments");
        assert_eq!((plan.connections, plan.in_flight, plan.rate), (1, 64, None));
        assert_eq!((plan.key_bytes, plan.value_bytes, plan.rounds), (16, 100, 3));
        assert_eq!(plan.distribution, Distribution::Uniform);
        assert!(plan.preload && plan.own_server.is_none());
    }

    #[test]
    fn times_take_units_and_bare_seconds() {
        let of = |text| plan(&["--duration", text]).expect("valid arguments").duration;
        assert_eq!((of("2"), of("2s")), (Duration::from_secs(2), Duration::from_secs(2)));
        assert_eq!(of("250ms"), Duration::from_millis(250));
    }

    #[test]
    fn ycsb_workload_sets_the_distribution_unless_one_is_given() {
        let of = |words| plan(words).expect("valid arguments").distribution;
        assert_eq!(of(&["--workload", "ycsb-a"]), Distribution::Zipfian);
        assert_eq!(of(&["--workload", "ycsb-d"]), Distribution::Latest);
        assert_eq!(
            of(&["--workload", "ycsb-d", "--distribution", "uniform"]),
            Distribution::Uniform
        );
    }

    #[test]
    fn rest_has_a_connection_for_each_operation_in_flight() {
        let plan = plan(&["--transport", "rest", "--in-flight", "7"]).expect("valid arguments");
        assert_eq!(plan.connections, 7);
    }

    #[test]
    fn invalid_arguments_report_the_allowed_range() {
        for (words, why) in [
            (&["--value-size", "0"][..], "--value-size is 0"),
            (&["--value-size", "2MB"], "allowed range is 1 to 1048576"),
            (&["--value-size", "x"], "expected bytes"),
            (&["--key-size", "5"], "allowed range is 6"),
            (&["--key-size", "7", "--keys", "101"], "at most 100 distinct keys"),
            (&["--keys", "0"], "--keys"),
            (&["--connections", "65"], "--in-flight 64"),
            (&["--threads", "2"], "1 connections"),
            (&["--transport", "rest", "--echo"], "not supported over REST"),
            (&["--transport", "rest", "--self", "--secure"], "over --transport unary"),
            (&["--secure"], "--self"),
            (&["--rate", "NaN"], "--rate"),
            (&["--rate", "0"], "--rate"),
            (&["--duration", "0s"], "--duration"),
            (&["--duration", ""], "expected a number with ms"),
            (&["--rounds", "0"], "--rounds"),
            (&["--set", "a=b"], "--self"),
            (&["--self", "--server-pid", "1"], "cannot be used"),
            (&["--workload", "ycsb-g"], "ycsb-f"),
            (&["--endpoint", "nowhere"], "port is missing"),
        ] {
            let error = plan(words).expect_err("not allowed");
            assert!(error.contains(why), "{words:?}: {error}");
        }
    }
}
