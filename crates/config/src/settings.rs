//! The configuration as the program sees it: plain typed values, one struct for each section of the
//! file.
//!
//! Field names follow the keys of `application.yml`, without the leading `kvstore.`
//! (`kvstore.storage.data-dir` is `config.storage.data_dir`). Sizes are bytes. `table.rs`, the one
//! list of all keys, has their meaning, default and bounds. Every value here has passed those
//! bounds.
//!
//! Invariant: a [`Config`] comes from [`Config::default`] or from loading. The `Default` of a
//! section is only the blank form that the table fills.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use super::memory::Memory;

/// A choice between fixed words: the enum, its words, and the way back.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$about])* $variant,)+ }

        impl $name {
            /// The words of the configuration file, in the order of the variants.
            pub const WORDS: &'static [&'static str] = &[$($word),+];

            /// The word of the configuration file.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)+ }
            }

            /// Returns the choice for `word`.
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
        /// An ordered map in memory: nothing survives a restart.
        Memory = "memory",
    }
}

words! {
    /// The time at which a write reaches stable storage.
    SyncMode {
        /// Before it is acknowledged. Only this mode never loses an acknowledged write.
        #[default]
        Always = "always",
        /// At most `kvstore.storage.sync-interval` later. A power cut loses the writes since the
        /// last sync.
        Interval = "interval",
        /// When the operating system decides.
        Never = "never",
    }
}

words! {
    /// Gives a node its name back whose data directory was wiped.
    Renew {
        /// An operator: `kvstore node renew`.
        #[default]
        Manual = "manual",
        /// The member that the node asks.
        Auto = "auto",
    }
}

words! {
    /// The form of log lines.
    LogFormat {
        /// One line for people.
        #[default]
        Text = "text",
        /// One JSON object for each line.
        Json = "json",
    }
}

words! {
    /// How much is logged. A release build holds no `debug` and `trace` lines.
    LogLevel {
        /// Nothing.
        Off = "off",
        /// Failures that need an operator.
        Error = "error",
        /// Conditions that may need an operator.
        Warn = "warn",
        /// Changes of state.
        #[default]
        Info = "info",
        /// Decisions, with keys.
        Debug = "debug",
        /// Everything.
        Trace = "trace",
    }
}

/// The effective configuration of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// `server.*`: the addresses on which the node listens.
    pub server: Server,
    /// `logging.*`.
    pub logging: Logging,
    /// `kvstore.memory`: most memory that this node should take.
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
    /// `kvstore.slow`: calls that take so long get a line in the log; `None` (when 0): none does.
    pub slow: Option<Duration>,
    /// `kvstore.cors.*`.
    pub cors: Cors,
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
    /// `port`: HTTP; 0 lets the system pick.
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
    /// `level` or `level.root`: of every logger that `levels` does not name.
    pub level: LogLevel,
    /// `level.{logger}`: by logger, named as Rust modules are (`kvstore::raft`); dots of the file
    /// have become `::`.
    pub levels: Vec<(String, LogLevel)>,
    /// `format`.
    pub format: LogFormat,
    /// `file.name`: a file that gets the log as well; `None` when the key is empty.
    pub file: Option<PathBuf>,
    /// `file.path`: the directory of `file` when `file.name` is empty.
    pub directory: Option<PathBuf>,
    /// `kvstore.audit.file`: a file of its own for the audit log; `None` leaves it in the log.
    pub audit: Option<PathBuf>,
}

/// `kvstore.node.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    /// `id`: the name of this node, 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    pub id: String,
    /// `host`: the name or address that this node tells other nodes.
    pub host: String,
    /// `zone`: nodes of one zone may fail together; `None` when empty.
    pub zone: Option<String>,
    /// `weight`: the node's share of data compared with others; 100 is usual.
    pub weight: u16,
}

impl Node {
    /// Returns the address at which others reach `port` of this node, as `host:port`.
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
    /// `sync-interval`: for `sync: interval`.
    pub sync_interval: Duration,
    /// `memtable.max-size`: bytes of one memtable.
    pub memtable_max_size: usize,
    /// `open-files-max`: table files that are open at once.
    pub open_files_max: usize,
    /// `sstable.max-size`: bytes of one table file.
    pub sstable_max_size: usize,
    /// `block-cache.max-size`: bytes, for all shards of the node together.
    pub block_cache_max_size: usize,
    /// `disk-free-min`: bytes; below it writes are refused and the health is DOWN.
    pub disk_free_min: u64,
}

/// `kvstore.compaction.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Compaction {
    /// `enabled`: true if tables are merged in the background.
    pub enabled: bool,
    /// `interval`: longest time between two checks for work.
    pub interval: Duration,
}

/// `kvstore.raft.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Raft {
    /// `enabled`: false keeps this node by itself.
    pub enabled: bool,
    /// `election-timeout`: shortest silence of a leader before an election.
    pub election_timeout: Duration,
    /// `heartbeat-interval`.
    pub heartbeat_interval: Duration,
    /// `leases`: true if callers may ask for reads that trust a leader's lease. Clocks must then
    /// run at nearly one rate.
    pub leases: bool,
    /// `follower-reads`: true if a replica that does not lead answers confirmed reads itself.
    pub follower_reads: bool,
    /// `stale-max`: longest silence of a leader during which stale reads are still answered; `None`
    /// when 0.
    pub stale_max: Option<Duration>,
    /// `log-keep`: entries that stay in a shard's log behind a snapshot.
    pub log_keep: u64,
    /// `snapshot-log-size`: bytes that a shard writes between two snapshots.
    pub snapshot_log_size: u64,
    /// `log-max-size`: bytes of the whole log above which the oldest part has to go.
    pub log_max_size: u64,
}

/// `kvstore.hash-ring.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HashRing {
    /// `virtual-nodes-per-node`.
    pub virtual_nodes_per_node: u32,
    /// `replication-factor`: nodes that hold each shard.
    pub replication_factor: u32,
    /// `shards`: fixed when the cluster is created.
    pub shards: u32,
    /// `split-at-start`: false if a cluster begins with one shard, and gets the others when it has
    /// more nodes than replicas.
    pub split_at_start: bool,
}

/// `kvstore.grpc.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grpc {
    /// `enabled`: true if the gRPC port is opened.
    pub enabled: bool,
    /// `port`: gRPC and peers; 0 lets the system pick.
    pub port: u16,
}

/// A node's name and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Its `kvstore.node.id`.
    pub node: String,
    /// `host:port` of its gRPC port.
    pub address: String,
}

/// `kvstore.cluster.*`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// `members`: the nodes that create the cluster together, as `id=host:port`.
    pub members: Vec<Member>,
    /// `join`: `host:port` of nodes of an existing cluster.
    pub join: Vec<String>,
    /// `secret`, or the first line of `secret-file`: peers prove to each other that they know it;
    /// empty means none.
    pub secret: String,
    /// `secret-file`: where the secret was read from.
    pub secret_file: Option<PathBuf>,
    /// `insecure`: true if peers may do without a secret on an address that others reach.
    pub insecure: bool,
    /// `replace-after`: how long a member may be away before other nodes take over its replicas;
    /// `None` (never) when 0.
    pub replace_after: Option<Duration>,
    /// `renew`: who gives a node whose data directory was wiped its name back.
    pub renew: Renew,
    /// `move-rate`: bytes a second of each transfer of a snapshot's files; `None` (unlimited) when
    /// 0.
    pub move_rate: Option<NonZeroU64>,
    /// `version-max`: the newest cluster version that the node speaks; `None`: that of its program.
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
    /// `key-size`: longest key.
    pub key_size: usize,
    /// `value-size`: longest value.
    pub value_size: usize,
    /// `batch-entries`: most entries of a batch.
    pub batch_entries: usize,
    /// `batch-size`: most bytes of keys and values in a batch.
    pub batch_size: usize,
    /// `page-items-default`: items of a page when the request names no limit.
    pub page_items_default: usize,
    /// `page-items`: most items of a page.
    pub page_items: usize,
    /// `page-size`: most bytes of keys and values in a page.
    pub page_size: usize,
    /// `request-size`: most bytes of a request after decompression.
    pub request_size: usize,
    /// `deadline-default`: deadline of a call that names none.
    pub deadline_default: Duration,
    /// `deadline-max`: longer deadlines are cut to this.
    pub deadline_max: Duration,
    /// `in-flight-requests`: most requests that are worked on at a time.
    pub in_flight_requests: usize,
    /// `in-flight-size`: most bytes of those requests.
    pub in_flight_size: usize,
    /// `session-operations`: most operations of a session that wait for their answer.
    pub session_operations: usize,
    /// `session-size`: most bytes of those operations.
    pub session_size: usize,
    /// `watchers`: most callers that wait for changes.
    pub watchers: usize,
}

/// `kvstore.watch.*`: the changes that each shard keeps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Watch {
    /// `history-time`: older changes go. With 0 new shards keep none, and nobody can watch them.
    pub history_time: Duration,
    /// `history-size`: most bytes of changes of a shard.
    pub history_size: u64,
}

/// `kvstore.http1.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Http1 {
    /// `idle-timeout`: silence after which a connection is closed.
    pub idle_timeout: Duration,
}

/// `kvstore.http2.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Http2 {
    /// `max-concurrent-streams`: of one connection.
    pub max_concurrent_streams: u32,
    /// `keep-alive-interval`: silence before a ping; `None` when 0.
    pub keep_alive_interval: Option<Duration>,
    /// `keep-alive-timeout`: wait for the answer before the connection is closed.
    pub keep_alive_timeout: Duration,
    /// `connection-age`: age at which a connection is told to go away; `None` when 0.
    pub connection_age: Option<Duration>,
    /// `connection-age-grace`: time that the calls of an old connection may still take.
    pub connection_age_grace: Duration,
    /// `connections-max`: open connections, both ports together.
    pub connections_max: usize,
}

/// `kvstore.shutdown.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shutdown {
    /// `timeout`: how long calls may still run after the signal to stop.
    pub timeout: Duration,
}

/// `kvstore.cors.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cors {
    /// `origins`: pages that may call from a browser, as `https://host[:port]`, or `*` for all;
    /// none by default.
    pub origins: Vec<String>,
    /// `hosts`: further names by which browsers may reach a node on loopback.
    pub hosts: Vec<String>,
}

/// `kvstore.traces.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traces {
    /// `endpoint`: the collector; `None` (when empty): there are no traces.
    pub endpoint: Option<String>,
    /// `headers`: headers for the collector, each `name=value`.
    pub headers: Vec<String>,
    /// `sampled`: the part of the calls that is traced, of `u64::MAX`.
    pub sampled: u64,
    /// `service`: the name of the service.
    pub service: String,
}

/// `kvstore.backup.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backup {
    /// `dir`: the only directory under which backups are written; `None` (when empty) refuses
    /// backups.
    pub dir: Option<PathBuf>,
    /// `url`: the place for backups by the cluster's schedule; `None` when empty.
    pub url: Option<String>,
    /// `key-file`: the file with the key that encrypts them; `None` (when empty): nothing does.
    pub key_file: Option<PathBuf>,
    /// `rate`: the bytes a second that this node reads for all backups together.
    pub rate: u64,
}

/// `kvstore.check.*`: consistency checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Check {
    /// `interval`: time between scheduled checks of a shard; `None` (when 0) disables the schedule.
    pub interval: Option<Duration>,
    /// `start-delay`: time after its start during which a node starts no scheduled check.
    pub start_delay: Duration,
    /// `rate`: the bytes per second that this node reads for all checks together.
    pub rate: u64,
}

/// `kvstore.security.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Security {
    /// `dir`: the security directory; `None` (when empty): no TLS and no login.
    pub dir: Option<PathBuf>,
    /// `required`: false if callers and nodes without TLS or credential are served as well.
    pub required: bool,
    /// `peer-certificates`: true if nodes show certificates of `ca.crt` to each other.
    pub peer_certificates: bool,
    /// `jwt`: the issuer whose tokens are taken.
    pub jwt: Jwt,
}

/// `kvstore.security.jwt.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Jwt {
    /// `issuer`: the claim `iss` of its tokens; empty for no issuer.
    pub issuer: String,
    /// `audience`: the claim `aud` of tokens for this cluster.
    pub audience: String,
    /// `roles-claim`: the claim with the names of roles.
    pub roles_claim: String,
}

impl Security {
    /// True if nobody gets in without a credential.
    pub const fn keeps_out(&self) -> bool {
        self.dir.is_some() && self.required
    }
}

impl Config {
    /// Returns a configuration with all sections blank, for the table of keys to fill.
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
            cors: Cors::default(),
            traces: Traces::default(),
            backup: Backup::default(),
            check: Check::default(),
            security: Security::default(),
        }
    }
}
