//! Options shared by several commands, and parsers for their values.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::{ArgPredicate, NonEmptyStringValueParser};
use kvstore_api::timestamp_hint;
use kvstore_config::{self as config, NodeSettings, Sources};
use kvstore_net::proto::v1::Consistency;
use kvstore_net::tls::CallerSecurity;
use kvstore_net::{Client, Endpoint};
use serde_json::Value;

use super::error::Result;
use super::notation::etcd_lease_id;
use super::output::{Output, RawForm};

/// The sources of a node's configuration.
#[derive(clap::Args)]
pub struct ConfigArgs {
    /// Configuration file; defaults to application.yml in the working directory, if it exists
    #[arg(long, env = "KVSTORE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Comma-separated profiles; each application-{profile}.yml overrides the configuration file
    #[arg(long, alias = "spring.profiles.active", env = "KVSTORE_PROFILE", value_name = "NAME")]
    profile: Option<String>,
    /// Override a setting from the files or environment; may be repeated. `kvstore config` lists
    /// all keys
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// HTTP port for REST, gRPC-Web, health and metrics [default: 8080]
    #[arg(long, value_name = "PORT")]
    port: Option<String>,
    /// gRPC port [default: 9090]
    #[arg(long, value_name = "PORT")]
    grpc_port: Option<String>,
    /// Create the cluster in etcd mode, which also serves the etcd v3 API
    #[arg(long)]
    etcd: bool,
    /// Port of the etcd v3 API in etcd mode [default: 2379]
    #[arg(long, value_name = "PORT")]
    etcd_port: Option<String>,
    /// Listen address for all ports; 0.0.0.0 for all interfaces [default: 127.0.0.1]
    #[arg(long, value_name = "IP")]
    address: Option<String>,
    /// Data directory [default: ./data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Name of this node, unique within its cluster [default: node1]
    #[arg(long, value_name = "NAME")]
    node_id: Option<String>,
    /// Initial members of a new cluster, including this node, with their gRPC addresses
    #[arg(long, value_name = "NAME=HOST:PORT,...")]
    members: Option<String>,
    /// Join an existing cluster through the nodes at these gRPC addresses
    #[arg(long, value_name = "HOST:PORT,...")]
    join: Option<String>,
}

impl ConfigArgs {
    /// Loads and merges all configuration sources.
    pub fn load(self) -> Result<NodeSettings> {
        let options = [
            ("--port", "server.port", self.port),
            ("--grpc-port", "kvstore.grpc.port", self.grpc_port),
            ("--etcd", "kvstore.etcd.enabled", self.etcd.then(|| "true".to_owned())),
            ("--etcd-port", "kvstore.etcd.port", self.etcd_port),
            ("--address", "server.address", self.address),
            ("--data-dir", "kvstore.storage.data-dir", self.data_dir),
            ("--node-id", "kvstore.node.id", self.node_id),
            ("--members", "kvstore.cluster.members", self.members),
            ("--join", "kvstore.cluster.join", self.join),
        ];
        let options = options.into_iter();
        let sources = Sources {
            working_dir: ".".into(),
            file: self.config,
            profile: self.profile,
            set: self.set,
            options: options.filter_map(|(name, key, value)| Some((name, key, value?))).collect(),
            environment: config::environment(),
            memory: config::memory(),
        };
        Ok(config::load_settings(&sources)?.fitted_to_volume())
    }

    /// Loads the settings for a command that only writes a data directory. Such a command opens no
    /// port, so it needs no `kvstore.cluster.insecure` for the configured address.
    pub fn load_offline(self) -> Result<NodeSettings> {
        Self { address: Some("127.0.0.1".to_owned()), ..self }.load()
    }
}

/// Options for connecting to a node.
#[derive(clap::Args)]
pub struct Connection {
    /// Node address; may be repeated to fail over to the next address. With a security directory,
    /// HOST:PORT uses TLS
    #[arg(
        long = "endpoint",
        env = "KVSTORE_ENDPOINTS",
        value_delimiter = ',',
        value_name = "URL",
        default_value = Endpoint::DEFAULT,
        default_value_if("security", ArgPredicate::IsPresent, Endpoint::DEFAULT_SECURE)
    )]
    pub endpoints: Vec<Endpoint>,
    /// Directory with your certificate or token and the cluster's CA certificate; see
    /// `kvstore cert`
    #[arg(long, env = "KVSTORE_SECURITY_DIR", value_name = "DIR", value_parser = security)]
    security: Option<CallerSecurity>,
    /// Timeout including retries, such as 500ms, 5s, 2m or a number of seconds. Does not limit long
    /// operations such as compact [default: 5s, more for large transfers; 1s if no node accepts a
    /// connection]
    #[arg(long, env = "KVSTORE_TIMEOUT", value_name = "TIME", value_parser = duration)]
    timeout: Option<Duration>,
}

/// Connect timeout if the user gave no `--timeout`. Long enough for a node that was just started to
/// begin listening.
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

impl Connection {
    /// Returns a client that fails over between all endpoints.
    pub fn client(&self) -> Client {
        self.client_of(self.endpoints.iter().cloned())
    }

    /// Returns one client per endpoint, for commands that inspect individual nodes.
    pub fn clients(&self) -> impl Iterator<Item = Client> {
        self.endpoints.iter().map(|endpoint| self.client_of([endpoint.clone()]))
    }

    /// Returns the CA certificates from the security directory.
    pub fn authorities(&self) -> Option<&[u8]> {
        self.security.as_ref()?.authorities()
    }

    /// Returns a client for `endpoints` with this connection's credentials and timeouts.
    pub fn client_of(&self, endpoints: impl IntoIterator<Item = Endpoint>) -> Client {
        let client = match self.timeout {
            Some(timeout) => Client::new(endpoints, timeout).with_send_window(),
            None => Client::new(endpoints, Client::TIMEOUT)
                .connects_within(DEFAULT_CONNECT_TIMEOUT)
                .with_elastic_timeouts(),
        };
        match &self.security {
            Some(security) => client.secured_with_reload(security),
            None => client,
        }
    }
}

/// Reads a client's security directory.
pub fn security(directory: &str) -> Result<CallerSecurity, String> {
    CallerSecurity::read(Path::new(directory)).map_err(|unfit| unfit.to_string())
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text
    Text,
    /// JSON; one object per line if there are several results
    Json,
}

/// `--output`.
#[derive(clap::Args)]
pub struct OutputArgs {
    /// Output format [default: text]
    #[arg(long = "output", short = 'o', env = "KVSTORE_OUTPUT", value_name = "FORM")]
    pub form: Option<OutputFormat>,
}

impl OutputArgs {
    pub fn is_json(&self) -> bool {
        self.form == Some(OutputFormat::Json)
    }

    /// Prints the result of a completed action, as `text` or as the JSON `object`.
    pub fn done(&self, output: &mut Output, text: &str, object: &Value) -> Result<()> {
        if self.is_json() { output.json(object) } else { output.line(text) }
    }
}

/// The output format of a command whose result is a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TableFormat {
    /// Human-readable text
    Text,
    /// JSON; one object per line if there are several results
    Json,
    /// A table for spreadsheets, which `kvstore batch --from kvstore-csv` reads back
    Csv,
}

/// `--output` with CSV.
#[derive(clap::Args)]
pub struct TableOutputArgs {
    /// Output format [default: text]
    #[arg(long = "output", short = 'o', env = "KVSTORE_OUTPUT", value_name = "FORM")]
    pub form: Option<TableFormat>,
}

/// `--raw-text`.
#[derive(clap::Args)]
pub struct RawTextArgs {
    /// Print raw values that are text, such as YAML, as text instead of base64 [default: only in text
    /// output to a terminal]
    #[arg(long)]
    raw_text: bool,
}

impl RawTextArgs {
    /// Returns the form of raw values. Without the option, programs always receive base64.
    pub fn form(&self, is_text_output: bool) -> RawForm {
        let is_for_people = is_text_output && Output::is_terminal();
        if self.raw_text || is_for_people { RawForm::Text } else { RawForm::Base64 }
    }
}

/// `--comment`.
#[derive(clap::Args)]
pub struct CommentArgs {
    /// Comment for `kvstore history`, up to 256 bytes; the keys need a history policy
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub comment: Option<String>,
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Freshness {
    /// See every write acknowledged before the read
    Linearizable,
    /// Linearizable, and all keys are read at a single point in time
    Snapshot,
    /// Read from a local replica, which may lag behind
    Stale,
    /// Read under the leader lease, if lease reads are enabled
    Lease,
}

/// `--consistency`.
#[derive(clap::Args)]
pub struct ConsistencyArgs {
    /// Read consistency level
    #[arg(long, value_name = "KIND", default_value = "linearizable")]
    consistency: Freshness,
}

impl ConsistencyArgs {
    pub fn consistency(&self) -> i32 {
        i32::from(match self.consistency {
            Freshness::Linearizable => Consistency::Linearizable,
            Freshness::Snapshot => Consistency::Snapshot,
            Freshness::Stale => Consistency::Stale,
            Freshness::Lease => Consistency::Lease,
        })
    }
}

/// Parses a timeout: `500ms`, `5s`, `2m`, `1h`, or a bare number of seconds. Rejects zero.
pub fn duration(text: &str) -> Result<Duration, String> {
    config::duration(text, "s")
        .filter(|timeout| timeout.as_millis() > 0)
        .ok_or_else(|| "expected 500ms, 5s, 2m, 1h or a number of seconds, above 0".to_owned())
}

/// Parses a TTL in whole seconds: `90`, `90s`, `15m`, `12h`, `7d`. Rejects zero.
pub fn ttl(text: &str) -> Result<u32, String> {
    let whole = config::duration(text, "s").filter(|ttl| ttl.subsec_nanos() == 0);
    let seconds = whole.and_then(|ttl| u32::try_from(ttl.as_secs()).ok());
    let refused = || {
        let (max, hint) = (u32::MAX, timestamp_hint(text));
        format!("expected whole seconds from 1 to {max}, or 90s, 15m, 12h, 7d{hint}")
    };
    seconds.filter(|seconds| *seconds > 0).ok_or_else(refused)
}

/// Parses a duration like [`ttl`], but also accepts 0.
pub fn seconds(text: &str) -> Result<u32, String> {
    if text == "0" { Ok(0) } else { ttl(text).map_err(|refused| format!("{refused}; or 0")) }
}

/// Parses a period like [`ttl`], but requires a unit, because `7` is rarely meant as seven seconds.
pub fn period(text: &str) -> Result<u32, String> {
    match ttl(text) {
        Ok(_) if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            Err(format!("the period needs a unit: {text}s, {text}m, {text}h or {text}d"))
        }
        Ok(seconds) => Ok(seconds),
        Err(_) => Err("expected a period above 0, such as 90s, 15m, 12h or 7d".to_owned()),
    }
}

/// Parses a period like [`period`], but also accepts 0.
pub fn period_or_zero(text: &str) -> Result<u32, String> {
    if text == "0" { Ok(0) } else { period(text).map_err(|why| format!("{why}; or 0")) }
}

/// Parses a decimal lease id, or one of etcdctl's 16-digit ids that cannot be mistaken for decimal.
pub fn lease_id(text: &str) -> Result<u64, String> {
    if text.len() == 16 && text.contains(|digit: char| digit.is_ascii_alphabetic()) {
        return etcd_lease_id(text);
    }

    let id = text.parse::<i64>().ok().filter(|id| *id > 0).map(i64::cast_unsigned);
    id.ok_or_else(|| {
        format!("expected a lease id from 1 to {}, as `kvstore lease grant` prints it", i64::MAX)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_need_a_unit() {
        assert_eq!(["7s", "7d", "0"].map(period_or_zero), [Ok(7), Ok(604_800), Ok(0)]);
        assert!(period_or_zero("7").is_err_and(|why| why.contains("7d")));
        for text in ["0", "0s", "", "d", "6M", "-1d", "99999999d"] {
            period(text).expect_err(text);
        }
    }

    #[test]
    fn times_have_units_and_a_bare_number_is_seconds() {
        for (text, millis) in [("500ms", 500), ("5s", 5_000), ("5", 5_000), ("2m", 120_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "s", "0", "0ms", "-1", "1.5", "1us", "99999999999999999999h", "1M"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn lifetimes_are_whole_seconds() {
        for (text, seconds) in [("1", 1), ("90s", 90), ("15m", 900), ("7d", 604_800)] {
            assert_eq!(ttl(text), Ok(seconds), "{text}");
        }
        for text in ["", "0", "0s", "-1", "500ms", "1.5", "4294967296", "50000d"] {
            assert!(ttl(text).is_err(), "{text}");
        }
    }
}
