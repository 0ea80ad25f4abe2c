//! Options that several commands share, and how their values are read.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::ArgPredicate;

use super::error::Result;
use crate::config::{self, LoadedConfig, Sources};
use crate::net::tls::CallerSecurity;
use crate::net::{Client, Endpoint};
use crate::proto::v1::Consistency;

/// The sources of a node's configuration.
#[derive(clap::Args)]
pub(super) struct ConfigArgs {
    /// Configuration file; else application.yml in the working directory, if there is one
    #[arg(long, env = "KVSTORE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Profiles whose application-{profile}.yml is laid over the file, separated by commas
    #[arg(long, env = "KVSTORE_PROFILE", value_name = "NAME")]
    profile: Option<String>,
    /// One value, over files and environment; may be repeated. `kvstore config` lists all keys
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// HTTP port: REST, gRPC-Web, operations [default: 8080]
    #[arg(long, value_name = "PORT")]
    port: Option<String>,
    /// gRPC port [default: 9090]
    #[arg(long, value_name = "PORT")]
    grpc_port: Option<String>,
    /// Address on which both ports listen; 0.0.0.0 for all [default: 127.0.0.1]
    #[arg(long, value_name = "IP")]
    address: Option<String>,
    /// Directory of the node's data [default: ./data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Name of this node, unique within its cluster [default: node1]
    #[arg(long, value_name = "NAME")]
    node_id: Option<String>,
    /// Initial members of a new cluster, including this node, with their gRPC addresses
    #[arg(long, value_name = "NAME=HOST:PORT,...")]
    members: Option<String>,
    /// Join the existing cluster that has nodes at these gRPC addresses
    #[arg(long, value_name = "HOST:PORT,...")]
    join: Option<String>,
}

impl ConfigArgs {
    /// Reads all layers.
    pub(super) fn load(self) -> Result<LoadedConfig> {
        let options = [
            ("--port", "server.port", self.port),
            ("--grpc-port", "kvstore.grpc.port", self.grpc_port),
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
        Ok(config::load(&sources)?)
    }
}

/// The node to talk to, and how.
#[derive(clap::Args)]
pub(super) struct Connection {
    /// Address of a node; may be repeated: the next one is tried when one does not answer
    #[arg(
        long = "endpoint",
        env = "KVSTORE_ENDPOINTS",
        value_delimiter = ',',
        value_name = "URL",
        default_value = Endpoint::DEFAULT,
        default_value_if("security", ArgPredicate::IsPresent, Endpoint::DEFAULT_SECURE)
    )]
    pub(super) endpoints: Vec<Endpoint>,
    /// Directory with your certificate or token, and with the CAs of the nodes: see `kvstore cert`
    #[arg(long, env = "KVSTORE_SECURITY_DIR", value_name = "DIR", value_parser = security)]
    security: Option<CallerSecurity>,
    /// How long to try: 500ms, 5s, 2m, or a number of seconds; work such as compact is waited for
    /// in any case [default: 5s, and 1s while no node is there]
    #[arg(long, env = "KVSTORE_TIMEOUT", value_name = "TIME", value_parser = duration)]
    timeout: Option<Duration>,
}

/// Time for a node to listen when the user gave no timeout. A node that was just started listens
/// within it.
const LISTEN_PATIENCE: Duration = Duration::from_secs(1);

impl Connection {
    /// Returns a client of all the endpoints.
    pub(super) fn client(&self) -> Client {
        self.client_of(self.endpoints.iter().cloned())
    }

    /// Returns a client of each endpoint, for commands that look at single nodes.
    pub(super) fn clients(&self) -> impl Iterator<Item = Client> {
        self.endpoints.iter().map(|endpoint| self.client_of([endpoint.clone()]))
    }

    /// Returns the CAs of the nodes, as the security directory has them.
    pub(super) fn authorities(&self) -> Option<&[u8]> {
        self.security.as_ref()?.authorities()
    }

    /// Returns a client of `endpoints`, with the credential and the times of this connection.
    pub(super) fn client_of(&self, endpoints: impl IntoIterator<Item = Endpoint>) -> Client {
        let client = match self.timeout {
            Some(timeout) => Client::new(endpoints, timeout),
            None => Client::new(endpoints, Client::TIMEOUT).connects_within(LISTEN_PATIENCE),
        };
        match &self.security {
            Some(security) => client.secured(security),
            None => client,
        }
    }
}

/// Reads a caller's security directory.
pub(super) fn security(directory: &str) -> Result<CallerSecurity, String> {
    CallerSecurity::read(Path::new(directory)).map_err(|unfit| unfit.to_string())
}

/// The form of what is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum OutputFormat {
    /// For people
    Text,
    /// One JSON object; one for each line where there are many
    Json,
}

/// `--output`.
#[derive(clap::Args)]
pub(super) struct OutputArgs {
    /// Form of what is printed [default: text]
    #[arg(long = "output", short = 'o', env = "KVSTORE_OUTPUT", value_name = "FORM")]
    pub(super) form: Option<OutputFormat>,
}

impl OutputArgs {
    pub(super) fn is_json(&self) -> bool {
        self.form == Some(OutputFormat::Json)
    }
}

/// How fresh a read has to be.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Freshness {
    /// Sees every write acknowledged before
    Linearizable,
    /// The same, and all of it of one moment
    Snapshot,
    /// From the copy at hand, which may lag behind
    Stale,
    /// From the leader's lease, where the operator allows it
    Lease,
}

/// `--consistency`.
#[derive(clap::Args)]
pub(super) struct ConsistencyArgs {
    /// How fresh the answer has to be
    #[arg(long, value_name = "KIND", default_value = "linearizable")]
    consistency: Freshness,
}

impl ConsistencyArgs {
    pub(super) fn consistency(&self) -> i32 {
        i32::from(match self.consistency {
            Freshness::Linearizable => Consistency::Linearizable,
            Freshness::Snapshot => Consistency::Snapshot,
            Freshness::Stale => Consistency::Stale,
            Freshness::Lease => Consistency::Lease,
        })
    }
}

/// Reads a time to wait: `500ms`, `5s`, `2m`, `1h`, or a bare number of seconds. Refuses zero.
fn duration(text: &str) -> Result<Duration, String> {
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
    let millis = with_unit(text, &units, 1_000).filter(|millis| *millis > 0);
    let refused = || "expected 500ms, 5s, 2m, 1h or a number of seconds, above 0".to_owned();
    millis.map(Duration::from_millis).ok_or_else(refused)
}

/// Reads a lifetime in whole seconds: `90`, `90s`, `15m`, `12h`, `7d`. At least one second.
pub(super) fn ttl(text: &str) -> Result<u32, String> {
    let units = [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)];
    let seconds = with_unit(text, &units, 1).and_then(|seconds| u32::try_from(seconds).ok());
    let refused = || "expected whole seconds, at least 1, or 90s, 15m, 12h, 7d".to_owned();
    seconds.filter(|seconds| *seconds > 0).ok_or_else(refused)
}

/// Reads a time in whole seconds as [`ttl`] does, or 0.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    if text == "0" { Ok(0) } else { ttl(text).map_err(|refused| format!("{refused}; or 0")) }
}

/// Returns a whole number times its unit, or times `bare` without one.
fn with_unit(text: &str, units: &[(&str, u64)], bare: u64) -> Option<u64> {
    let found = units.iter().find_map(|(name, unit)| Some((text.strip_suffix(name)?, *unit)));
    let (digits, unit) = found.unwrap_or((text, bare));
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units_and_a_bare_number_is_seconds() {
        for (text, millis) in [("500ms", 500), ("5s", 5_000), ("5", 5_000), ("2m", 120_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "s", "0", "0ms", "-1", "1.5s", "1 s", "99999999999999999999h", "1d"] {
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
