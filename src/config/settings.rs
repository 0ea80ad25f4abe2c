//! The typed configuration, with one struct per section of the configuration file.
//!
//! Field names match the keys of `application.yml` without the leading `kvstore.`
//! (`kvstore.storage.data-dir` is `config.storage.data_dir`). Sizes are in bytes. `table.rs`
//! defines each key's description, default and bounds, and loaded values have been validated
//! against those bounds.
//!
//! Invariant: a [`Config`] comes from [`Config::default`] or from loading. A section's
//! `Default` is only a blank value for the table to fill in, and does not hold the documented
//! defaults.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use kvstore_core::cluster::KeyGroups;

use super::etcd::EtcdSettings;
use super::memory::Memory;

/// Defines an enum for a setting with a fixed set of values, with conversions to and from strings.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$about])* $variant,)+ }

        impl $name {
            /// The values accepted in configuration files, in variant order.
            pub const WORDS: &'static [&'static str] = &[$($word),+];

            /// Returns the value as written in configuration files.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)+ }
            }

            /// Parses a value as written in configuration files.
            pub fn from_word(word: &str) -> Option<Self> {
                match word { $($word => Some(Self::$variant),)+ _ => None }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

words! {
    /// The storage engine of a shard.
    Engine {
        /// This project's log-structured merge tree.
        #[default]
        Lsm = "lsm",
        /// The sled library.
        Sled = "sled",
        /// An in-memory ordered map. All data is lost on restart.
        Memory = "memory",
    }
}

words! {
    /// When writes are synced to stable storage.
    SyncMode {
        /// Before the write is acknowledged. Only this mode never loses an acknowledged write.
        #[default]
        Always = "always",
        /// Within `kvstore.storage.sync-interval`. A power failure loses the writes since the last
        /// sync.
        Interval = "interval",
        /// When the operating system decides.
        Never = "never",
    }
}

words! {
    /// How a node whose data directory was wiped is allowed to rejoin under its old id.
    Renew {
        /// An operator runs `kvstore node renew`.
        #[default]
        Manual = "manual",
        /// The cluster member that the wiped node contacts lets it rejoin automatically.
        Auto = "auto",
    }
}

words! {
    /// Whether a node with an empty data directory may create a cluster.
    InitialState {
        /// The node creates a cluster, unless it finds evidence of an earlier one.
        #[default]
        New = "new",
        /// The node only joins a cluster.
        Existing = "existing",
    }
}

words! {
    /// Whether a client needs a certificate in addition to its other credentials.
    ClientCertificates {
        /// A token or a password is enough.
        #[default]
        Optional = "optional",
        /// Only health probes, peers and the operator are served without a certificate.
        Required = "required",
    }
}

words! {
    /// What starts a split.
    SplitMode {
        /// The cluster, after a countdown of `kvstore.hash-ring.split-after`.
        #[default]
        Auto = "auto",
        /// Only `kvstore cluster split`.
        Manual = "manual",
    }
}

words! {
    /// The log output format.
    LogFormat {
        /// Human-readable text.
        #[default]
        Text = "text",
        /// One JSON object per line.
        Json = "json",
    }
}

words! {
    /// The log level. `debug` and `trace` events are compiled out of release builds.
    LogLevel {
        /// Logs nothing.
        Off = "off",
        /// Failures that need an operator.
        Error = "error",
        /// Conditions that may need an operator.
        Warn = "warn",
        /// Changes of state.
        #[default]
        Info = "info",
        /// Detailed decisions, which may include keys.
        Debug = "debug",
        /// Logs everything.
        Trace = "trace",
    }
}

words! {
    /// The transport over which traces are exported.
    TraceProtocol {
        /// HTTP if the collector's URL has a path, port 4318 or no port, and otherwise gRPC.
        #[default]
        Auto = "auto",
        /// OTLP/gRPC.
        Grpc = "grpc",
        /// OTLP/HTTP with protobuf bodies.
        Http = "http/protobuf",
    }
}

words! {
    /// The OpenTelemetry sampler, which selects the requests to trace.
    Sampler {
        /// Traces every request.
        Always = "always_on",
        /// Traces no request.
        Never = "always_off",
        /// Traces a fraction of the requests, regardless of the client's decision.
        Ratio = "traceidratio",
        /// Follows the client's decision, and traces every request without one.
        ParentOrAlways = "parentbased_always_on",
        /// Follows the client's decision, and traces no request without one.
        ParentOrNever = "parentbased_always_off",
        /// Follows the client's decision, and traces a fraction of the requests without one.
        #[default]
        ParentOrRatio = "parentbased_traceidratio",
    }
}

/// The effective configuration of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// `server.*`: the addresses on which the node listens.
    pub server: Server,
    /// `logging.*`.
    pub logging: Logging,
    /// `kvstore.memory`: the total memory budget of this node.
    pub memory: Memory,
    /// `kvstore.node.*`: the identity of this node.
    pub node: Node,
    /// `kvstore.storage.*`.
    pub storage: Storage,
    /// `kvstore.compaction.*`.
    pub compaction: Compaction,
    /// `kvstore.raft.*`.
    pub raft: Raft,
    /// `kvstore.hash-ring.*`.
    pub hash_ring: HashRing,
    /// `kvstore.grpc.*`.
    pub grpc: Grpc,
    /// `kvstore.cluster.*`.
    pub cluster: Cluster,
    /// `kvstore.limits.*`.
    pub limits: Limits,
    /// `kvstore.watch.*`.
    pub watch: Watch,
    /// `kvstore.http1.*`.
    pub http1: Http1,
    /// `kvstore.http2.*`.
    pub http2: Http2,
    /// `kvstore.shutdown.*`.
    pub shutdown: Shutdown,
    /// `kvstore.slow`: the threshold for logging slow requests; `None` (set to 0) disables it.
    pub slow: Option<Duration>,
    /// `kvstore.ttl.count-downtime`: true if TTLs count down while no replica of a shard runs.
    pub count_downtime: bool,
    /// `kvstore.cors.*`.
    pub cors: Cors,
    /// `kvstore.etcd.*`.
    pub etcd: EtcdSettings,
    /// `kvstore.traces.*`.
    pub traces: Traces,
    /// `kvstore.backup.*`.
    pub backup: Backup,
    /// `kvstore.check.*`.
    pub check: Check,
    /// `kvstore.security.*`.
    pub security: Security,
}

/// `server.*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// `address`: the address on which both ports listen.
    pub address: IpAddr,
    /// `port`: the HTTP port; 0 picks a free port.
    pub port: u16,
}

impl Default for Server {
    fn default() -> Self {
        Self { address: IpAddr::V4(Ipv4Addr::LOCALHOST), port: 0 }
    }
}

/// `logging.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Logging {
    /// `level` or `level.root`: the level of every logger that is not listed in `levels`.
    pub level: LogLevel,
    /// `level.{logger}`: per-logger levels, by Rust module path (`kvstore::raft`). Dots in the
    /// configured name are converted to `::`.
    pub levels: Vec<(String, LogLevel)>,
    /// `format`.
    pub format: LogFormat,
    /// `file.name`: a file that also receives the log; `None` if empty.
    pub file: Option<PathBuf>,
    /// `file.path`: the directory in which the log file is created if `file.name` is empty.
    pub directory: Option<PathBuf>,
    /// True if neither `file.name` nor `file.path` is set.
    pub is_default_file: bool,
    /// `file.max-size`: the size at which the file is rotated, or 0 for never.
    pub max_size: u64,
    /// `file.max-history`: the number of rotated files to keep.
    pub max_history: usize,
    /// `kvstore.audit.file`: a separate file for the audit log; with `None`, audit events go to the
    /// main log.
    pub audit: Option<PathBuf>,
}

/// `kvstore.node.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    /// `id`: the name of this node, 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    pub id: String,
    /// `host`: the host name or address that this node advertises to other nodes.
    pub host: String,
    /// `zone`: the node's failure domain; `None` if empty.
    pub zone: Option<String>,
    /// `weight`: the node's relative share of the data; 100 by default.
    pub weight: u16,
}

impl Node {
    /// Returns the advertised `host:port` address for `port` on this node.
    pub fn address(&self, port: u16) -> String {
        let host = &self.host;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// `kvstore.storage.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Storage {
    /// `engine`.
    pub engine: Engine,
    /// `data-dir`: relative to the working directory.
    pub data_dir: PathBuf,
    /// `sync`.
    pub sync: SyncMode,
    /// `sync-interval`: the time between syncs if `sync` is set to `interval`.
    pub sync_interval: Duration,
    /// `memtable.max-size`: maximum size of one memtable.
    pub memtable_max_size: usize,
    /// `open-files-max`: maximum number of open SSTable files.
    pub open_files_max: usize,
    /// `sstable.max-size`: maximum size of one SSTable.
    pub sstable_max_size: usize,
    /// `block-cache.max-size`: size of the block cache, which all shards on the node share.
    pub block_cache_max_size: usize,
    /// `disk-free-min`: the free disk space below which writes are rejected and health is `DOWN`.
    pub disk_free_min: u64,
    /// `encryption.key-files`: the files with the encryption keys, the active key first.
    pub encryption_key_files: Vec<String>,
    /// `encryption.rate`: the rate limit for converting existing files, in bytes per second.
    pub encryption_rate: u64,
}

/// `kvstore.compaction.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Compaction {
    /// `enabled`: true if background compaction runs.
    pub enabled: bool,
    /// `interval`: maximum time between checks for compaction work.
    pub interval: Duration,
}

/// `kvstore.raft.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Raft {
    /// `enabled`: false keeps this node standalone.
    pub enabled: bool,
    /// `election-timeout`: minimum time without leader contact before a follower starts an
    /// election.
    pub election_timeout: Duration,
    /// `heartbeat-interval`.
    pub heartbeat_interval: Duration,
    /// `leases`: true if clients may request lease reads, which assume bounded clock drift.
    pub leases: bool,
    /// `follower-reads`: true if followers serve linearizable reads instead of forwarding them.
    pub follower_reads: bool,
    /// `stale-max`: how long after the last leader contact a replica still serves stale reads;
    /// `None` (set to 0) means no limit.
    pub stale_max: Option<Duration>,
    /// `log-keep`: the number of entries that a shard's Raft log keeps after log compaction, so
    /// that a lagging follower can catch up without a snapshot.
    pub log_keep: u64,
    /// `snapshot-log-size`: the bytes of Raft log that a shard writes between two snapshots.
    pub snapshot_log_size: u64,
    /// `log-max-size`: the size of the shared log above which its oldest part is compacted.
    pub log_max_size: u64,
}

/// `kvstore.hash-ring.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HashRing {
    /// `virtual-nodes-per-node`: the number of hash ring tokens of a node with the default weight.
    pub virtual_nodes_per_node: u32,
    /// `replication-factor`: the number of replicas of each shard.
    pub replication_factor: u32,
    /// `shards`: the configured shard count, which is part of the cluster's identity.
    pub shards: u32,
    /// `split-at-start`: if false, a cluster starts with one shard.
    pub split_at_start: bool,
    /// `split`: what starts the split.
    pub split: SplitMode,
    /// `split-after`: the grace period before an automatic split.
    pub split_after: Duration,
    /// `key-group-segments`: the number of leading key segments that are hashed; 0 for whole keys.
    pub key_group_segments: u8,
    /// `key-group-delimiter`: the character that separates key segments.
    pub key_group_delimiter: char,
}

impl HashRing {
    /// Returns the configured key group rule, if there is one.
    pub fn key_groups(&self) -> Option<KeyGroups> {
        let (delimiter, segments) = (self.key_group_delimiter, self.key_group_segments);
        (segments > 0).then_some(KeyGroups { delimiter, segments })
    }
}

/// `kvstore.grpc.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grpc {
    /// `enabled`: true if the gRPC port is opened.
    pub enabled: bool,
    /// `port`: serves gRPC clients and peers; 0 picks a free port.
    pub port: u16,
}

/// A node's name and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's `kvstore.node.id`.
    pub node: String,
    /// The node's gRPC address, as `host:port`.
    pub address: String,
}

/// `kvstore.cluster.*`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// `members`: the initial members that bootstrap the cluster, as `id=host:port`.
    pub members: Vec<Member>,
    /// `join`: `host:port` of nodes of an existing cluster.
    pub join: Vec<String>,
    /// `initial-state`: whether this node may create a cluster.
    pub initial_state: InitialState,
    /// `secret`, or the first secret in `secret-file`: the shared secret with which peers
    /// authenticate each other; empty if there is none.
    pub secret: String,
    /// `secret-file`: where the secret was read from.
    pub secret_file: Option<PathBuf>,
    /// `insecure`: true if the node may serve other hosts without authentication.
    pub insecure: bool,
    /// `replace-after`: how long a member may be down before its replicas are rebuilt on other
    /// nodes; `None` (set to 0) means never.
    pub replace_after: Option<Duration>,
    /// `renew`: how a node whose data directory was wiped rejoins under its old id.
    pub renew: Renew,
    /// `move-rate`: the rate limit of each snapshot transfer, in bytes per second; `None` (set
    /// to 0) means unlimited.
    pub move_rate: Option<NonZeroU64>,
    /// `version-max`: the highest cluster version that the node advertises; `None` means the
    /// highest that the binary supports.
    pub version_max: Option<u32>,
}

impl Cluster {
    /// True if the configuration names other nodes.
    pub const fn is_set(&self) -> bool {
        !self.members.is_empty() || !self.join.is_empty()
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let secret = if self.secret.is_empty() { "" } else { super::MASK };
        f.debug_struct("Cluster")
            .field("members", &self.members)
            .field("join", &self.join)
            .field("initial_state", &self.initial_state)
            .field("secret", &secret)
            .field("secret_file", &self.secret_file)
            .field("insecure", &self.insecure)
            .field("replace_after", &self.replace_after)
            .field("renew", &self.renew)
            .field("move_rate", &self.move_rate)
            .field("version_max", &self.version_max)
            .finish()
    }
}

/// `kvstore.limits.*`: sizes in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limits {
    /// `key-size`: maximum key size.
    pub key_size: usize,
    /// `value-size`: maximum value size.
    pub value_size: usize,
    /// `batch-entries`: maximum number of entries in a batch.
    pub batch_entries: usize,
    /// `batch-size`: maximum total size of the keys and values in a batch.
    pub batch_size: usize,
    /// `page-items-default`: the number of items per page if the request sets no limit.
    pub page_items_default: usize,
    /// `page-items`: maximum number of items in a page.
    pub page_items: usize,
    /// `page-size`: maximum total size of the keys and values in a page.
    pub page_size: usize,
    /// `request-size`: maximum request size after decompression.
    pub request_size: usize,
    /// `deadline-default`: the deadline for requests that do not set one.
    pub deadline_default: Duration,
    /// `deadline-max`: longer deadlines are capped to this value.
    pub deadline_max: Duration,
    /// `in-flight-requests`: maximum number of concurrent requests.
    pub in_flight_requests: usize,
    /// `in-flight-size`: memory for all clients' requests, unsent responses, sessions and watches.
    pub in_flight_size: usize,
    /// `session-operations`: maximum number of pending operations per session.
    pub session_operations: usize,
    /// `session-size`: maximum total size of the pending operations per session.
    pub session_size: usize,
    /// `watchers`: maximum number of concurrent watchers.
    pub watchers: usize,
}

/// `kvstore.watch.*`: retention of each shard's change log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Watch {
    /// `history-time`: how long changes are retained. With 0, new shards keep no change log and
    /// cannot be watched.
    pub history_time: Duration,
    /// `history-size`: maximum size of a shard's change log.
    pub history_size: u64,
}

/// `kvstore.http1.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Http1 {
    /// `idle-timeout`: idle time after which a connection is closed.
    pub idle_timeout: Duration,
}

/// `kvstore.http2.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Http2 {
    /// `max-concurrent-streams`: maximum number of concurrent requests per connection.
    pub max_concurrent_streams: u32,
    /// `keep-alive-interval`: idle time before a keepalive ping; `None` (set to 0) disables pings.
    pub keep_alive_interval: Option<Duration>,
    /// `keep-alive-timeout`: how long to wait for a ping response before closing the connection.
    pub keep_alive_timeout: Duration,
    /// `connection-age`: the age at which a connection is sent GOAWAY; `None` (set to 0) means
    /// never.
    pub connection_age: Option<Duration>,
    /// `connection-age-grace`: how long in-flight requests may continue after their connection has
    /// reached `connection-age`.
    pub connection_age_grace: Duration,
    /// `connections-max`: maximum number of open connections across both ports.
    pub connections_max: usize,
}

/// `kvstore.shutdown.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shutdown {
    /// `timeout`: the time limit of a whole shutdown.
    pub timeout: Duration,
}

/// `kvstore.cors.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cors {
    /// `origins`: the origins allowed to make browser requests, as `https://host[:port]` or `*` for
    /// all; none by default.
    pub origins: Vec<String>,
    /// `hosts`: additional host names that browsers may use without TLS.
    pub hosts: Vec<String>,
}

/// `kvstore.traces.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traces {
    /// `endpoint`: the OTLP collector; `None` (empty) disables tracing.
    pub endpoint: Option<String>,
    /// `headers`: headers for the collector, each `name=value`.
    pub headers: Vec<String>,
    /// `sampled`: the fraction of requests to trace, scaled so that `u64::MAX` means all.
    pub sampled: u64,
    /// `service`: the name of the service.
    pub service: String,
    /// `disabled`: turns tracing off even if there is an endpoint.
    pub disabled: bool,
    /// `protocol`: the OTLP transport.
    pub protocol: TraceProtocol,
    /// `sampler`: selects the requests to trace.
    pub sampler: Sampler,
    /// `attributes`: resource attributes, each a percent-encoded `name=value`.
    pub attributes: Vec<String>,
    /// `compression`: true for `gzip`.
    pub gzip: bool,
    /// `timeout`: the time limit for exporting one batch, including retries; zero means no limit.
    pub timeout: Duration,
    /// `ca-file`: the CAs trusted for the collector; `None` means the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// `certificate-file`: the client certificate for the collector.
    pub certificate_file: Option<PathBuf>,
    /// `key-file`: the private key of the client certificate.
    pub key_file: Option<PathBuf>,
}

/// `kvstore.backup.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backup {
    /// `dir`: the directory under which clients may ask this node to write local backups. Other
    /// locations are not allowed. With `None` (empty), all requests for local backups are rejected.
    pub dir: Option<PathBuf>,
    /// `url`: the target for scheduled backups; `None` if empty.
    pub url: Option<String>,
    /// `key-file`: the file with the encryption key for scheduled backups; `None` (empty) disables
    /// encryption.
    pub key_file: Option<PathBuf>,
    /// `allow-plaintext`: true if an encrypted node may write unencrypted backups.
    pub allow_plaintext: bool,
    /// `rate`: this node's read rate limit across all backups, in bytes per second.
    pub rate: u64,
}

/// `kvstore.check.*`: consistency checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Check {
    /// `interval`: time between scheduled checks of a shard; `None` (when 0) disables the schedule.
    pub interval: Option<Duration>,
    /// `start-delay`: how long after startup a node waits before it starts scheduled checks.
    pub start_delay: Duration,
    /// `rate`: this node's read rate limit across all checks, in bytes per second.
    pub rate: u64,
}

/// `kvstore.security.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Security {
    /// `dir`: the security directory; `None` (empty) disables TLS and authentication.
    pub dir: Option<PathBuf>,
    /// `required`: if false, clients and nodes without TLS or credentials are also accepted.
    pub required: bool,
    /// `peer-certificates`: true if peers use mutual TLS, with certificates issued by `ca.crt`.
    pub peer_certificates: bool,
    /// `client-certificates`: whether clients need a certificate.
    pub client_certificates: ClientCertificates,
    /// `jwt`: the trusted JWT issuer.
    pub jwt: Jwt,
    /// `jwt.jwks-url`: the URL of the issuer's public keys; if empty, they are read from `jwks.json`.
    pub jwks_url: String,
}

/// `kvstore.security.jwt.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Jwt {
    /// `issuer`: the required `iss` claim; empty disables JWT authentication.
    pub issuer: String,
    /// `audience`: the required `aud` claim.
    pub audience: String,
    /// `roles-claim`: the claim that lists the role names.
    pub roles_claim: String,
}

impl Security {
    /// True if every client must present a credential.
    pub const fn keeps_out(&self) -> bool {
        self.dir.is_some() && self.required
    }
}

impl Config {
    /// Returns a configuration of placeholder values. Unlike `Config::default`, it does not apply
    /// the documented defaults.
    pub(super) fn blank() -> Self {
        Self {
            server: Server::default(),
            logging: Logging::default(),
            memory: Memory(0),
            node: Node::default(),
            storage: Storage::default(),
            compaction: Compaction::default(),
            raft: Raft::default(),
            hash_ring: HashRing::default(),
            grpc: Grpc::default(),
            cluster: Cluster::default(),
            limits: Limits::default(),
            watch: Watch::default(),
            http1: Http1::default(),
            http2: Http2::default(),
            shutdown: Shutdown::default(),
            slow: None,
            count_downtime: false,
            cors: Cors::default(),
            etcd: EtcdSettings::blank(),
            traces: Traces::default(),
            backup: Backup::default(),
            check: Check::default(),
            security: Security::default(),
        }
    }
}
