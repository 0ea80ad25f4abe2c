//! The table of all configuration keys, and the lists of legacy Java (Spring Boot) keys that are
//! ignored or rejected.
//!
//! To add a key, add a field in `settings.rs` and an entry in this table; no other module lists
//! keys. The entry's description appears in the generated configuration reference. Each entry has a
//! typed setter, so it cannot fill a field of the wrong type. A test sets every key to its minimum
//! and maximum, which guarantees that the integer conversion in [`narrow`] cannot fail.

use std::num::NonZeroU64;
use std::time::Duration;

use super::keys::{Key, Kind};
use super::memory::Memory;
use super::settings::{Config, Engine, LogFormat, Renew, Sampler, SyncMode, TraceProtocol};
use super::traces::{self, CollectorUrl};
use super::value;
use crate::cluster::{Weight, is_name};

const KB: u64 = 1 << 10;
const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;
const TB: u64 = 1 << 40;
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// The default engine.
const ENGINE_DEFAULT: Engine = Engine::Lsm;

/// The allowed format of the JWT settings.
const CLAIM: &str = "at most 512 characters without spaces";

/// Maximum number of replicas of a shard.
pub const REPLICATION_FACTOR_MAX: u64 = 9;

/// Every key, in the order of the documentation.
pub static KEYS: &[Key] = &[
    key(
        "server.address",
        "127.0.0.1",
        "IP address on which the HTTP and gRPC ports listen",
        Kind::Address(|c, v| c.server.address = v),
    ),
    key(
        "server.port",
        "8080",
        "HTTP port for REST, gRPC-Web and /actuator; 0 picks a free port",
        Kind::Count(0, 65_535, |c, v| c.server.port = narrow(v)),
    )
    .aliases(&["NODE_PORT"]),
    key(
        "logging.level",
        "info",
        "default log level; override it per module with logging.level.{logger}, for example logging.level.kvstore.raft",
        Kind::Level(|c, v| c.logging.level = v),
    ),
    key(
        "logging.format",
        "text",
        "log format: human-readable text, or one JSON object per line",
        Kind::Word(LogFormat::WORDS, |c, v| c.logging.format = word(LogFormat::from_word(v))),
    ),
    key(
        "logging.file.name",
        "",
        "file to write the log to, in addition to standard output; empty disables it",
        Kind::Path(false, |c, v| c.logging.file = v),
    ),
    key(
        "logging.file.path",
        "",
        "directory in which to write the log as kvstore.log, unless logging.file.name is set",
        Kind::Path(false, |c, v| c.logging.directory = v),
    ),
    key(
        "kvstore.memory",
        "2GB",
        "memory budget of this node, from which the memtable, block cache, in-flight request and connection limits are derived; if unset, capped at the memory of the machine or container",
        Kind::Size(Memory::LEAST, TB, |c, v| c.memory = Memory(v)),
    ),
    key(
        "kvstore.node.id",
        "node1",
        "name of this node, unique in the cluster",
        Kind::Text("1 to 64 characters of A-Z a-z 0-9 . _ -", is_name, |c, v| {
            c.node.id = v.into();
        }),
    )
    .aliases(&["NODE_ID"]),
    key(
        "kvstore.node.host",
        "127.0.0.1",
        "host name or IP address that this node advertises to other nodes",
        Kind::Text("a host name or address without port", value::host, |c, v| {
            c.node.host = v.into();
        }),
    )
    .aliases(&["NODE_HOST"]),
    key(
        "kvstore.node.zone",
        "",
        "failure domain of this node, such as a rack or availability zone; a shard's replicas are spread across zones; if empty, the node is its own zone",
        Kind::Text(
            "1 to 64 characters of A-Z a-z 0-9 . _ -, or nothing",
            |v| v.is_empty() || is_name(v),
            |c, v| c.node.zone = is_non_empty(v).then(|| v.into()),
        ),
    ),
    key(
        "kvstore.node.weight",
        "100",
        "relative share of replicas placed on this node; weight 200 gets twice as many as weight 100",
        Kind::Count(1, Weight::MAX.0 as u64, |c, v| c.node.weight = narrow(v)),
    ),
    key(
        "kvstore.storage.engine",
        ENGINE_DEFAULT.as_str(),
        "storage engine; the memory engine loses all data on restart",
        Kind::Word(Engine::WORDS, |c, v| c.storage.engine = word(Engine::from_word(v))),
    ),
    key(
        "kvstore.storage.data-dir",
        "./data",
        "directory in which this node stores its data",
        Kind::Path(true, |c, v| c.storage.data_dir = v.unwrap_or_default()),
    ),
    key(
        "kvstore.storage.sync",
        "always",
        "when writes are synced to disk: before they are acknowledged (always), periodically (interval) or by the operating system (never); only always guarantees that acknowledged writes survive a power failure",
        Kind::Word(SyncMode::WORDS, |c, v| c.storage.sync = word(SyncMode::from_word(v))),
    ),
    key(
        "kvstore.storage.sync-interval",
        "100ms",
        "time between syncs if kvstore.storage.sync is interval; a power failure can lose the writes of this period",
        Kind::Duration(1, MINUTE, |c, v| c.storage.sync_interval = v),
    ),
    key(
        "kvstore.storage.memtable.max-size",
        "100MB",
        "size at which a shard's memtable is flushed to an SSTable; all memtables together use up to four times this size; the default shrinks with kvstore.memory and on a small volume",
        Kind::Size(64 * KB, 2 * GB, |c, v| c.storage.memtable_max_size = narrow(v)),
    ),
    key(
        "kvstore.storage.sstable.max-size",
        "100MB",
        "maximum size of an SSTable file; the default shrinks on a small volume",
        Kind::Size(64 * KB, 2 * GB, |c, v| c.storage.sstable_max_size = narrow(v)),
    ),
    key(
        "kvstore.storage.block-cache.max-size",
        "256MB",
        "size of the SSTable block cache, shared by all shards; the default scales with kvstore.memory",
        Kind::Size(0, TB, |c, v| c.storage.block_cache_max_size = narrow(v)),
    ),
    key(
        "kvstore.storage.open-files-max",
        "1000",
        "maximum number of open SSTable files across all shards",
        Kind::Count(16, 1_000_000, |c, v| c.storage.open_files_max = narrow(v)),
    ),
    key(
        "kvstore.storage.disk-free-min",
        "512MB",
        "free disk space below which writes other than deletes are rejected; the default shrinks on a small volume",
        Kind::Size(0, TB, |c, v| c.storage.disk_free_min = v),
    ),
    key(
        "kvstore.compaction.enabled",
        "true",
        "compact SSTables in the background",
        Kind::Switch(|c, v| c.compaction.enabled = v),
    ),
    key(
        "kvstore.compaction.interval",
        "300000ms",
        "maximum time between checks for compaction work and for deleted data to reclaim",
        Kind::Duration(SECOND, 7 * DAY, |c, v| c.compaction.interval = v),
    ),
    key(
        "kvstore.raft.enabled",
        "true",
        "allow this node to be part of a cluster; false keeps it standalone",
        Kind::Switch(|c, v| c.raft.enabled = v),
    ),
    key(
        "kvstore.raft.election-timeout",
        "1000ms",
        "minimum time without contact from the leader before a follower starts an election; at least three times kvstore.raft.heartbeat-interval",
        Kind::Duration(50, 5 * MINUTE, |c, v| c.raft.election_timeout = v),
    ),
    key(
        "kvstore.raft.heartbeat-interval",
        "150ms",
        "time between a leader's heartbeats",
        Kind::Duration(10, MINUTE, |c, v| c.raft.heartbeat_interval = v),
    ),
    key(
        "kvstore.raft.leases",
        "false",
        "allow LEASE reads, which skip the quorum round trip but assume bounded clock drift",
        Kind::Switch(|c, v| c.raft.leases = v),
    ),
    key(
        "kvstore.raft.follower-reads",
        "true",
        "let followers serve linearizable reads using ReadIndex; false forwards these reads to the leader",
        Kind::Switch(|c, v| c.raft.follower_reads = v),
    ),
    key(
        "kvstore.raft.stale-max",
        "10m",
        "how long after its last contact with the leader a replica still serves STALE reads; 0 means no limit",
        Kind::Duration(0, 7 * DAY, |c, v| c.raft.stale_max = (!v.is_zero()).then_some(v)),
    ),
    key(
        "kvstore.raft.log-keep",
        "10000",
        "number of Raft log entries that a shard keeps after log compaction, so that a briefly unavailable follower can catch up without a snapshot; kvstore.raft.log-max-size takes precedence",
        Kind::Count(0, 10_000_000, |c, v| c.raft.log_keep = v),
    ),
    key(
        "kvstore.raft.snapshot-log-size",
        "64MB",
        "amount of Raft log that a shard writes before it takes a snapshot and compacts its log; the default shrinks on a small volume",
        Kind::Size(KB, 64 * GB, |c, v| c.raft.snapshot_log_size = v),
    ),
    key(
        "kvstore.raft.log-max-size",
        "1GB",
        "size of the shared write-ahead log above which its oldest entries are purged; entries that are a few minutes old are purged above an eighth of this size; the default shrinks on a small volume",
        Kind::Size(MB, TB, |c, v| c.raft.log_max_size = v),
    ),
    key(
        "kvstore.hash-ring.virtual-nodes-per-node",
        "150",
        "number of virtual nodes (points on the hash ring) per node",
        Kind::Count(1, 10_000, |c, v| c.hash_ring.virtual_nodes_per_node = narrow(v)),
    ),
    key(
        "kvstore.hash-ring.replication-factor",
        "3",
        "number of replicas of each shard",
        Kind::Count(1, REPLICATION_FACTOR_MAX, |c, v| c.hash_ring.replication_factor = narrow(v)),
    ),
    key(
        "kvstore.hash-ring.shards",
        "16",
        "number of shards that the data is split into once the cluster has more nodes than replicas; fixed when the cluster is created",
        Kind::Count(1, 4_096, |c, v| c.hash_ring.shards = narrow(v)),
    ),
    key(
        "kvstore.hash-ring.split-at-start",
        "false",
        "create all shards at bootstrap instead of starting with one shard, which is faster in a small cluster",
        Kind::Switch(|c, v| c.hash_ring.split_at_start = v),
    ),
    key(
        "kvstore.grpc.enabled",
        "true",
        "listen on the gRPC port; required in a cluster",
        Kind::Switch(|c, v| c.grpc.enabled = v),
    ),
    key(
        "kvstore.grpc.port",
        "9090",
        "gRPC port for clients and peer traffic; 0 picks a free port",
        Kind::Count(0, 65_535, |c, v| c.grpc.port = narrow(v)),
    ),
    key(
        "kvstore.cluster.members",
        "",
        "initial members that bootstrap a new cluster, including this node; cannot be combined with kvstore.cluster.join",
        Kind::List(
            "id=host:port",
            |item| value::member(item).is_some(),
            |c, v| c.cluster.members = v.iter().filter_map(|item| value::member(item)).collect(),
        ),
    ),
    key(
        "kvstore.cluster.join",
        "",
        "gRPC addresses of nodes in an existing cluster for this node to join",
        Kind::List("host:port", value::endpoint, |c, v| c.cluster.join = v),
    ),
    key(
        "kvstore.cluster.secret",
        "",
        "shared secret with which nodes authenticate each other; must be the same on all nodes; empty means no secret",
        Kind::Text(
            "text of at most 1024 bytes",
            |v| v.len() <= 1_024,
            |c, v| c.cluster.secret = v.into(),
        ),
    )
    .secret(),
    key(
        "kvstore.cluster.secret-file",
        "",
        "file whose first line is the cluster secret; an alternative to kvstore.cluster.secret",
        Kind::Path(false, |c, v| c.cluster.secret_file = v),
    ),
    key(
        "kvstore.cluster.insecure",
        "false",
        "allow a cluster without a secret on a non-loopback address; use only on a trusted network",
        Kind::Switch(|c, v| c.cluster.insecure = v),
    ),
    key(
        "kvstore.cluster.replace-after",
        "30m",
        "how long a node may be down before its replicas are rebuilt on other nodes; 0 disables automatic replacement",
        Kind::Duration(0, 365 * DAY, |c, v| c.cluster.replace_after = above_zero(v)),
    ),
    key(
        "kvstore.cluster.renew",
        "manual",
        "how a node that lost its data directory rejoins under its old id: through `kvstore node renew` (manual), or automatically after 30 s (auto)",
        Kind::Word(Renew::WORDS, |c, v| c.cluster.renew = word(Renew::from_word(v))),
    ),
    key(
        "kvstore.cluster.move-rate",
        "64MB",
        "rate limit for each snapshot transfer to another node, in bytes per second; 0 means unlimited",
        Kind::Size(0, TB, |c, v| c.cluster.move_rate = NonZeroU64::new(v)),
    ),
    key(
        "kvstore.cluster.version-max",
        "0",
        "highest cluster version that this node advertises, to try a new release before enabling its features; 0 means the highest that the binary supports",
        Kind::Count(0, 1_000_000, |c, v| {
            c.cluster.version_max = Some(narrow(v)).filter(|version| *version > 0);
        }),
    ),
    key(
        "kvstore.limits.key-size",
        "4KiB",
        "maximum key size",
        Kind::Size(1, 4 * KB, |c, v| c.limits.key_size = narrow(v)),
    ),
    key(
        "kvstore.limits.value-size",
        "1MiB",
        "maximum value size",
        Kind::Size(1, 64 * MB, |c, v| c.limits.value_size = narrow(v)),
    ),
    key(
        "kvstore.limits.batch-entries",
        "10000",
        "maximum number of entries in a batch",
        Kind::Count(1, 1_000_000, |c, v| c.limits.batch_entries = narrow(v)),
    ),
    key(
        "kvstore.limits.batch-size",
        "8MiB",
        "maximum total size of the keys and values in a batch",
        Kind::Size(1, 256 * MB, |c, v| c.limits.batch_size = narrow(v)),
    ),
    key(
        "kvstore.limits.page-items-default",
        "1000",
        "number of items per page of results if the request sets no limit",
        Kind::Count(1, 1_000_000, |c, v| c.limits.page_items_default = narrow(v)),
    ),
    key(
        "kvstore.limits.page-items",
        "10000",
        "maximum number of items in a page of results",
        Kind::Count(1, 1_000_000, |c, v| c.limits.page_items = narrow(v)),
    ),
    key(
        "kvstore.limits.page-size",
        "4MiB",
        "maximum total size of the keys and values in a page of results",
        Kind::Size(KB, 256 * MB, |c, v| c.limits.page_size = narrow(v)),
    ),
    key(
        "kvstore.limits.request-size",
        "16MiB",
        "maximum request size after decompression",
        Kind::Size(KB, 512 * MB, |c, v| c.limits.request_size = narrow(v)),
    ),
    key(
        "kvstore.limits.deadline-default",
        "30s",
        "deadline for requests that do not set one",
        Kind::Duration(1, HOUR, |c, v| c.limits.deadline_default = v),
    ),
    key(
        "kvstore.limits.deadline-max",
        "60s",
        "maximum request deadline; longer deadlines are capped to this value",
        Kind::Duration(1, HOUR, |c, v| c.limits.deadline_max = v),
    ),
    key(
        "kvstore.limits.in-flight-requests",
        "16384",
        "maximum number of requests that this node processes concurrently",
        Kind::Count(1, 1_000_000, |c, v| c.limits.in_flight_requests = narrow(v)),
    ),
    key(
        "kvstore.limits.in-flight-size",
        "512MiB",
        "memory for all clients' requests, unsent responses, sessions and watches; the default shrinks with kvstore.memory",
        Kind::Size(KB, TB, |c, v| c.limits.in_flight_size = narrow(v)),
    ),
    key(
        "kvstore.limits.session-operations",
        "1024",
        "maximum number of pending operations per session stream",
        Kind::Count(1, 1_000_000, |c, v| c.limits.session_operations = narrow(v)),
    ),
    key(
        "kvstore.limits.session-size",
        "8MiB",
        "maximum total size of the pending operations per session stream",
        Kind::Size(KB, GB, |c, v| c.limits.session_size = narrow(v)),
    ),
    key(
        "kvstore.limits.watchers",
        "100000",
        "maximum number of concurrent watchers on this node; they do not count as in-flight requests, but their memory counts against kvstore.limits.in-flight-size",
        Kind::Count(1, 1_000_000, |c, v| c.limits.watchers = narrow(v)),
    ),
    key(
        "kvstore.ttl.count-downtime",
        "true",
        "let TTLs count down, by the wall clock, while no replica of a shard runs; false pauses them; use the same value on all nodes",
        Kind::Switch(|c, v| c.count_downtime = v),
    ),
    key(
        "kvstore.watch.history-time",
        "10m",
        "how long each shard retains its change log so that watches can resume; slightly more may be kept; 0 disables watches",
        Kind::Duration(0, DAY, |c, v| c.watch.history_time = v),
    ),
    key(
        "kvstore.watch.history-size",
        "64MiB",
        "size limit of each shard's change log; may be exceeded slightly; an eighth of it applies while disk space is low; the default shrinks on a small volume",
        Kind::Size(KB, TB, |c, v| c.watch.history_size = v),
    ),
    key(
        "kvstore.http1.idle-timeout",
        "90s",
        "idle time after which an HTTP/1.1 connection is closed; should exceed the idle timeout of your load balancer",
        Kind::Duration(SECOND, DAY, |c, v| c.http1.idle_timeout = v),
    ),
    key(
        "kvstore.http2.max-concurrent-streams",
        "1024",
        "maximum number of concurrent requests per HTTP/2 connection",
        Kind::Count(1, 1_000_000, |c, v| c.http2.max_concurrent_streams = narrow(v)),
    ),
    key(
        "kvstore.http2.keep-alive-interval",
        "20s",
        "idle time before a keepalive ping is sent on an HTTP/2 connection; 0 disables pings",
        Kind::Duration(0, DAY, |c, v| c.http2.keep_alive_interval = above_zero(v)),
    ),
    key(
        "kvstore.http2.keep-alive-timeout",
        "20s",
        "how long to wait for the response to a keepalive ping before closing the connection",
        Kind::Duration(SECOND, HOUR, |c, v| c.http2.keep_alive_timeout = v),
    ),
    key(
        "kvstore.http2.connection-age",
        "4h",
        "age at which an HTTP/2 connection is closed gracefully with GOAWAY; 0 means no limit",
        Kind::Duration(0, 365 * DAY, |c, v| c.http2.connection_age = above_zero(v)),
    ),
    key(
        "kvstore.http2.connection-age-grace",
        "1m",
        "how long in-flight requests may continue after their connection reaches kvstore.http2.connection-age",
        Kind::Duration(0, DAY, |c, v| c.http2.connection_age_grace = v),
    ),
    key(
        "kvstore.http2.connections-max",
        "10000",
        "maximum number of open connections across the HTTP and gRPC ports; the default shrinks with kvstore.memory",
        Kind::Count(1, 1_000_000, |c, v| c.http2.connections_max = narrow(v)),
    ),
    key(
        "kvstore.shutdown.timeout",
        "20s",
        "time from a shutdown signal until the process exits, but at least 1s; in-flight requests may use three quarters of it",
        Kind::Duration(0, HOUR, |c, v| c.shutdown.timeout = v),
    ),
    key(
        "kvstore.slow",
        "100ms",
        "requests that take at least this long are logged, at most one per second; 0 disables slow request logging",
        Kind::Duration(0, HOUR, |c, v| c.slow = above_zero(v)),
    ),
    key(
        "kvstore.cors.origins",
        "",
        "origins that may send cross-origin (CORS) requests from a browser",
        Kind::List("https://host[:port], or *", value::origin, |c, v| c.cors.origins = v),
    ),
    key(
        "kvstore.cors.hosts",
        "",
        "additional host names that browsers may use to reach a node that listens on loopback",
        Kind::List("a host name without port", value::host, |c, v| c.cors.hosts = v),
    ),
    key(
        "kvstore.audit.file",
        "",
        "audit log file for administrative and denied requests, one JSON object per line; if empty, they go to the main log",
        Kind::Path(false, |c, v| c.logging.audit = v),
    ),
    key(
        "kvstore.traces.endpoint",
        "",
        "OpenTelemetry collector to which traces are exported with OTLP; empty disables tracing",
        Kind::Text(
            "an http:// or https:// URL without a user or query, or nothing",
            |v| v.is_empty() || CollectorUrl::parse(v).is_some(),
            |c, v| c.traces.endpoint = is_non_empty(v).then(|| v.into()),
        ),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"]),
    key(
        "kvstore.traces.headers",
        "",
        "headers sent to the trace collector, such as an API key; values may be percent-encoded",
        Kind::List("NAME=VALUE", |v| traces::header(v).is_some(), |c, v| c.traces.headers = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"])
    .secret(),
    key(
        "kvstore.traces.sampled",
        "0",
        "fraction of requests that the `traceidratio` samplers trace; the default is 1 if `OTEL_TRACES_SAMPLER` selects the sampler",
        Kind::Text(
            "a number from 0 to 1",
            |v| value::fraction(v).is_some(),
            |c, v| c.traces.sampled = value::fraction(v).unwrap_or_default(),
        ),
    )
    .aliases(&["OTEL_TRACES_SAMPLER_ARG"]),
    key(
        "kvstore.traces.service",
        "kvstore",
        "service name reported in traces",
        Kind::Text("a name", is_non_empty, |c, v| c.traces.service = v.into()),
    )
    .aliases(&["OTEL_SERVICE_NAME"]),
    key(
        "kvstore.traces.attributes",
        "",
        "resource attributes reported in traces; names and values may be percent-encoded",
        Kind::List("NAME=VALUE", |v| traces::attribute(v).is_some(), |c, v| c.traces.attributes = v),
    )
    .aliases(&["OTEL_RESOURCE_ATTRIBUTES"]),
    key(
        "kvstore.traces.sampler",
        "parentbased_traceidratio",
        "selects the requests to trace; the `parentbased` samplers follow the client's `traceparent` header",
        Kind::Word(Sampler::WORDS, |c, v| {
            c.traces.sampler = Sampler::from_word(v).unwrap_or_default();
        }),
    )
    .aliases(&["OTEL_TRACES_SAMPLER"]),
    key(
        "kvstore.traces.disabled",
        "false",
        "turns tracing off even if a collector is set, as do `OTEL_SDK_DISABLED=true` and `OTEL_TRACES_EXPORTER=none`",
        Kind::Switch(|c, v| c.traces.disabled = v),
    )
    .aliases(&["OTEL_SDK_DISABLED", "OTEL_TRACES_EXPORTER"]),
    key(
        "kvstore.traces.protocol",
        "auto",
        "OTLP transport; auto uses HTTP if the collector's URL has a path, port 4318 or no port, and otherwise gRPC",
        Kind::Word(TraceProtocol::WORDS, |c, v| {
            c.traces.protocol = TraceProtocol::from_word(v).unwrap_or_default();
        }),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"]),
    key(
        "kvstore.traces.compression",
        "none",
        "compression of exported traces",
        Kind::Word(&["none", "gzip"], |c, v| c.traces.gzip = v == "gzip"),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "OTEL_EXPORTER_OTLP_COMPRESSION"]),
    key(
        "kvstore.traces.timeout",
        "10s",
        "time limit for exporting one batch of spans, including retries; 0 means no limit",
        Kind::Duration(0, HOUR, |c, v| c.traces.timeout = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT"]),
    key(
        "kvstore.traces.ca-file",
        "",
        "PEM file with the CAs trusted for the trace collector; if empty, the system's CAs are used",
        Kind::Path(false, |c, v| c.traces.ca_file = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "OTEL_EXPORTER_OTLP_CERTIFICATE"]),
    key(
        "kvstore.traces.certificate-file",
        "",
        "PEM file with the client certificate for the trace collector",
        Kind::Path(false, |c, v| c.traces.certificate_file = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE", "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"]),
    key(
        "kvstore.traces.key-file",
        "",
        "PEM file with the private key of the client certificate for the trace collector",
        Kind::Path(false, |c, v| c.traces.key_file = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY", "OTEL_EXPORTER_OTLP_CLIENT_KEY"]),
    key(
        "kvstore.backup.dir",
        "./backups",
        "the only directory under which this node writes requested backups; if empty, such backups are rejected",
        Kind::Path(false, |c, v| c.backup.dir = v),
    ),
    key(
        "kvstore.backup.url",
        "",
        "target for scheduled backups (`kvstore backup schedule`): an s3://, gs:// or az:// URL, or a directory shared by all nodes",
        Kind::Text(
            "s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH, a directory, or nothing",
            |v| v.split_once("://").is_none_or(|(kind, _)| ["s3", "gs", "az"].contains(&kind)),
            |c, v| c.backup.url = is_non_empty(v).then(|| v.into()),
        ),
    ),
    key(
        "kvstore.backup.key-file",
        "",
        "file with the 32-byte key that encrypts backups to kvstore.backup.url; empty disables encryption",
        Kind::Path(false, |c, v| c.backup.key_file = v),
    ),
    key(
        "kvstore.backup.rate",
        "64MB",
        "rate limit for this node's reads across all backups, in bytes per second",
        Kind::Size(MB, TB, |c, v| c.backup.rate = v),
    ),
    key(
        "kvstore.check.interval",
        "24h",
        "time between scheduled consistency checks of each shard; 0 disables the schedule",
        Kind::Duration(0, 365 * DAY, |c, v| c.check.interval = above_zero(v)),
    ),
    key(
        "kvstore.check.start-delay",
        "5m",
        "how long after startup this node waits before it starts scheduled consistency checks",
        Kind::Duration(0, DAY, |c, v| c.check.start_delay = v),
    ),
    key(
        "kvstore.check.rate",
        "32MB",
        "rate limit for this node's reads across all consistency checks, in bytes per second",
        Kind::Size(MB, GB, |c, v| c.check.rate = v),
    ),
    key(
        "kvstore.security.dir",
        "",
        "directory with certificates and secrets; enables TLS and authentication on both ports; empty disables them",
        Kind::Path(false, |c, v| c.security.dir = v),
    ),
    key(
        "kvstore.security.required",
        "true",
        "reject clients and nodes without TLS or credentials if kvstore.security.dir is set; use false while enabling security on a running cluster",
        Kind::Switch(|c, v| c.security.required = v),
    ),
    key(
        "kvstore.security.peer-certificates",
        "false",
        "require mutual TLS between nodes, with certificates issued by a CA in kvstore.security.dir",
        Kind::Switch(|c, v| c.security.peer_certificates = v),
    ),
    key(
        "kvstore.security.jwt.issuer",
        "",
        "issuer (iss) whose JWTs are accepted, verified with the keys from kvstore.security.jwt.jwks-url or from jwks.json in kvstore.security.dir; empty disables JWT authentication",
        Kind::Text(CLAIM, is_claim, |c, v| c.security.jwt.issuer = v.into()),
    ),
    key(
        "kvstore.security.jwt.audience",
        "",
        "audience (aud) that JWTs must contain; required if kvstore.security.jwt.issuer is set",
        Kind::Text(CLAIM, is_claim, |c, v| c.security.jwt.audience = v.into()),
    ),
    key(
        "kvstore.security.jwt.jwks-url",
        "",
        "URL from which the issuer's public keys are fetched every 5 minutes; must be https://, or http:// on loopback; empty reads them from jwks.json",
        Kind::Text(CLAIM, is_claim, |c, v| c.security.jwks_url = v.into()),
    ),
    key(
        "kvstore.security.jwt.roles-claim",
        "roles",
        "JWT claim that lists the client's roles; use dots for nested claims, for example realm_access.roles",
        Kind::Text(CLAIM, is_claim, |c, v| c.security.jwt.roles_claim = v.into()),
    ),
];

/// Key prefixes of the legacy Java system and its frameworks that kvstore ignores. Each entry
/// explains why the prefix is ignored, or names the kvstore key to use instead. A key matches if it
/// equals the prefix, or starts with the prefix followed by a dot.
pub(super) static FOREIGN: &[(&str, &str)] = &[
    ("spring.profiles", "only used to select profiles"),
    ("spring", "Spring Boot only"),
    ("management", "all of /actuator is always served on server.port"),
    ("info", "/actuator/info has fixed content"),
    ("springdoc", "/openapi.json is always served"),
    ("server.shutdown", "always graceful, see kvstore.shutdown.timeout"),
    ("server.compression", "compression follows the request's headers"),
    ("server.http2", "always on, see kvstore.http2"),
    ("server.forward-headers-strategy", "X-Forwarded-Proto and -Host are always honoured"),
    ("server.max-http-request-header-size", "fixed"),
    ("server.max-http-header-size", "fixed"),
    ("server.ssl", "TLS is configured with kvstore.security.dir"),
    ("server.server-header", "Java only"),
    ("server.reactive", "Java only"),
    ("server.error", "errors have the form of google.rpc.Status"),
    ("server.servlet", "Java only"),
    ("server.tomcat", "Java only, see kvstore.limits and kvstore.http2"),
    ("server.netty", "Java only, see kvstore.limits and kvstore.http2"),
    ("server.jetty", "Java only, see kvstore.limits and kvstore.http2"),
    ("server.undertow", "Java only, see kvstore.limits and kvstore.http2"),
    ("logging.pattern", "see logging.format"),
    ("logging.logback", "no built-in log rotation; use logrotate"),
    ("logging.file.max-size", "no built-in log rotation; use logrotate"),
    ("logging.file.max-history", "no built-in log rotation; use logrotate"),
    ("logging.file.clean-history-on-start", "no built-in log rotation; use logrotate"),
    ("logging.file.total-size-cap", "no built-in log rotation; use logrotate"),
    ("logging.config", "Java only, see logging.level and logging.format"),
    ("logging.structured", "see logging.format"),
    ("logging.console", "standard output always receives the log"),
    ("logging.threshold", "see logging.level"),
    ("logging.include-application-name", "Java only"),
    ("logging.include-application-group", "Java only"),
    ("logging.exception-conversion-word", "Java only"),
    ("logging.register-shutdown-hook", "Java only"),
    ("logging.log4j2", "Java only"),
    ("logging.charset", "always UTF-8"),
    ("logging.group", "no logger groups; set each logger in logging.level"),
];

/// Legacy keys that prevent startup, because silently ignoring them would be surprising.
pub(super) static REFUSED: &[(&str, &str)] = &[
    ("spring.config", "select configuration files with SPRING_CONFIG_LOCATION or --config"),
    ("management.server", "/actuator is served on server.port"),
];

const fn key(path: &'static str, default: &'static str, about: &'static str, kind: Kind) -> Key {
    Key { path, default, about, secret: false, aliases: &[], kind }
}

/// Converts a setting's validated value to the integer type of its configuration field.
fn narrow<T: TryFrom<u64>>(number: u64) -> T {
    let Ok(number) = T::try_from(number) else {
        unreachable!("a setting's allowed range fits the integer type of its field")
    };
    number
}

fn word<T>(word: Option<T>) -> T {
    word.expect("every allowed value of the setting is a variant of its enum")
}

fn above_zero(duration: Duration) -> Option<Duration> {
    (!duration.is_zero()).then_some(duration)
}

fn is_non_empty(text: &str) -> bool {
    !text.is_empty()
}

fn is_claim(text: &str) -> bool {
    text.len() <= 512 && text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Default for Config {
    /// Returns a configuration in which every setting has its default value.
    fn default() -> Self {
        let mut config = Self::blank();
        for key in KEYS {
            key.apply(&mut config, key.default).expect("every default value is valid");
        }
        config
    }
}
