//! Keys for the HTTP port, logging, and the memory and identity of a node.

use kvstore_core::cluster::{Weight, is_name};

use super::{TB, is_non_empty, key, narrow, word};
use crate::keys::{Key, Kind};
use crate::memory::Memory;
use crate::settings::LogFormat;
use crate::value;

/// The most rotated log files that a node keeps. A rotation renames each of them.
const LOG_FILES_MAX: u64 = 10_000;

pub(super) const KEYS: &[Key] = &[
    key(
        "server.address",
        "127.0.0.1",
        "IP address on which the HTTP and gRPC ports listen",
        Kind::Address(|s, v| s.server.address = v),
    ),
    key(
        "server.port",
        "8080",
        "HTTP port for REST, gRPC-Web and /actuator; 0 picks a free port",
        Kind::Count(0, 65_535, |s, v| s.server.port = narrow(v)),
    )
    .aliases(&["NODE_PORT"]),
    key(
        "logging.level",
        "info",
        "default log level; override it per module with logging.level.{logger}, for example logging.level.kvstore.raft",
        Kind::Level(|s, v| s.logging.level = v),
    ),
    key(
        "logging.format",
        "text",
        "log format: human-readable text, or one JSON object per line",
        Kind::Word(LogFormat::WORDS, |s, v| s.logging.format = word(LogFormat::from_word(v))),
    ),
    key(
        "logging.file.name",
        "",
        "file to write the log to, in addition to standard output; if set but empty, no file is written unless logging.file.path is set",
        Kind::Path(false, |s, v| s.logging.file = v),
    ),
    key(
        "logging.file.path",
        "logs",
        "directory in which to write the log as kvstore.log, unless logging.file.name is set; empty disables it",
        Kind::Path(false, |s, v| s.logging.directory = v),
    ),
    key(
        "logging.file.max-size",
        "10MB",
        "size at which the log file is rotated; 0 leaves rotation to another program, such as logrotate",
        Kind::Size(0, TB, |s, v| s.logging.max_size = v),
    ),
    key(
        "logging.file.max-history",
        "7",
        "number of rotated log files to keep; 0 keeps all up to 10,000",
        Kind::Count(0, LOG_FILES_MAX, |s, v| {
            s.logging.max_history = narrow(if v == 0 { LOG_FILES_MAX } else { v });
        }),
    ),
    key(
        "kvstore.memory",
        "2GB",
        "memory budget of this node, from which the memtable, block cache, in-flight request and connection limits are derived; if unset, capped at the memory of the machine or container",
        Kind::Size(Memory::LEAST, TB, |s, v| s.memory = Memory(v)),
    ),
    key(
        "kvstore.node.id",
        "node1",
        "name of this node, unique in the cluster",
        Kind::Text("1 to 64 characters of A-Z a-z 0-9 . _ -", is_name, |s, v| {
            s.node.id = v.into();
        }),
    )
    .aliases(&["NODE_ID"]),
    key(
        "kvstore.node.host",
        "127.0.0.1",
        "host name or IP address that this node advertises to other nodes",
        Kind::Text("a host name or address without port", value::host, |s, v| {
            s.node.host = v.into();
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
            |s, v| s.node.zone = is_non_empty(v).then(|| v.into()),
        ),
    ),
    key(
        "kvstore.node.weight",
        "100",
        "relative share of replicas placed on this node; weight 200 gets twice as many as weight 100",
        Kind::Count(1, Weight::MAX.0 as u64, |s, v| s.node.weight = narrow(v)),
    ),
];
