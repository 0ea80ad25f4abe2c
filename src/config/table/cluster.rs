//! Keys for Raft, sharding, the gRPC port and membership.

use std::num::NonZeroU64;

use super::{DAY, GB, KB, MB, MINUTE, REPLICATION_FACTOR_MAX, TB, above_zero, key, narrow, word};
use crate::keys::{Key, Kind};
use crate::settings::{InitialState, Renew, SplitMode};
use crate::value;

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.raft.enabled",
        "true",
        "allow this node to be part of a cluster; false keeps it standalone",
        Kind::Switch(|s, v| s.raft.enabled = v),
    ),
    key(
        "kvstore.raft.election-timeout",
        "1000ms",
        "minimum time without contact from the leader before a follower starts an election, unless the leader's node refuses connections; at least three times kvstore.raft.heartbeat-interval",
        Kind::Duration(50, 5 * MINUTE, |s, v| s.raft.election_timeout = v),
    ),
    key(
        "kvstore.raft.heartbeat-interval",
        "150ms",
        "time between a leader's heartbeats; if the election timeout is below 450ms, the default is a quarter of it",
        Kind::Duration(10, MINUTE, |s, v| s.raft.heartbeat_interval = v),
    ),
    key(
        "kvstore.raft.leases",
        "false",
        "allow LEASE reads, which skip the quorum round trip but assume bounded clock drift, and make every failover wait for kvstore.raft.election-timeout",
        Kind::Switch(|s, v| s.raft.leases = v),
    ),
    key(
        "kvstore.raft.follower-reads",
        "true",
        "let followers serve linearizable reads using ReadIndex; false forwards these reads to the leader",
        Kind::Switch(|s, v| s.raft.follower_reads = v),
    ),
    key(
        "kvstore.raft.stale-max",
        "10m",
        "how long after its last contact with the leader a replica still serves STALE reads; 0 means no limit",
        Kind::Duration(0, 7 * DAY, |s, v| s.raft.stale_max = (!v.is_zero()).then_some(v)),
    ),
    key(
        "kvstore.raft.log-keep",
        "10000",
        "number of Raft log entries that a shard keeps after log compaction, so that a briefly unavailable follower can catch up without a snapshot; kvstore.raft.log-max-size takes precedence",
        Kind::Count(0, 10_000_000, |s, v| s.raft.log_keep = v),
    ),
    key(
        "kvstore.raft.snapshot-log-size",
        "64MB",
        "amount of Raft log that a shard writes before it takes a snapshot and compacts its log; the default shrinks on a small volume",
        Kind::Size(KB, 64 * GB, |s, v| s.raft.snapshot_log_size = v),
    ),
    key(
        "kvstore.raft.log-max-size",
        "1GB",
        "size of the shared write-ahead log above which its oldest entries are purged; entries that are a few minutes old are purged above an eighth of this size; the default shrinks on a small volume",
        Kind::Size(MB, TB, |s, v| s.raft.log_max_size = v),
    ),
    key(
        "kvstore.hash-ring.virtual-nodes-per-node",
        "150",
        "number of virtual nodes (points on the hash ring) per node",
        Kind::Count(1, 10_000, |s, v| s.hash_ring.virtual_nodes_per_node = narrow(v)),
    ),
    key(
        "kvstore.hash-ring.replication-factor",
        "3",
        "number of replicas of each shard; unless it is set, a new cluster in etcd mode has a replica on every member",
        Kind::Count(1, REPLICATION_FACTOR_MAX, |s, v| s.hash_ring.replication_factor = narrow(v)),
    ),
    key(
        "kvstore.hash-ring.shards",
        "16",
        "if set, the number of shards that the first split creates, and the limit of automatic growth; otherwise the cluster chooses the count; must keep the value with which the cluster was created, so change the count with `kvstore cluster split --shards`",
        Kind::Count(1, 4_096, |s, v| s.hash_ring.shards = narrow(v)),
    ),
    key(
        "kvstore.hash-ring.split-at-start",
        "false",
        "create kvstore.hash-ring.shards shards at bootstrap instead of starting with one shard, which is faster in a small cluster",
        Kind::Switch(|s, v| s.hash_ring.split_at_start = v),
    ),
    key(
        "kvstore.hash-ring.split",
        "auto",
        "whether the cluster adds shards when its size or load calls for them (auto), or only on `kvstore cluster split` (manual); if auto is set explicitly, more nodes than replicas are enough for the first split",
        Kind::Word(SplitMode::WORDS, |s, v| s.hash_ring.split = word(SplitMode::from_word(v))),
    ),
    key(
        "kvstore.hash-ring.split-after",
        "30m",
        "length of the countdown before an automatic split, which runs while all nodes are up and no replica is moving; if it is set explicitly, more nodes than replicas are enough for the first split",
        Kind::Duration(0, 365 * DAY, |s, v| s.hash_ring.split_after = v),
    ),
    key(
        "kvstore.hash-ring.key-group-segments",
        "0",
        "hash only this many leading segments of a key, so that keys which share them are in one shard; 0 sets no rule; takes effect when a single shard is split",
        Kind::Count(0, 16, |s, v| s.hash_ring.key_group_segments = narrow(v)),
    ),
    key(
        "kvstore.hash-ring.key-group-delimiter",
        "/",
        "character that separates the segments of a key for kvstore.hash-ring.key-group-segments",
        Kind::Text(
            "one ASCII punctuation character",
            |v| matches!(v.as_bytes(), [byte] if byte.is_ascii_punctuation()),
            |s, v| s.hash_ring.key_group_delimiter = v.chars().next().unwrap_or_default(),
        ),
    ),
    key(
        "kvstore.grpc.enabled",
        "true",
        "listen on the gRPC port; required in a cluster",
        Kind::Switch(|s, v| s.grpc.enabled = v),
    ),
    key(
        "kvstore.grpc.port",
        "9090",
        "gRPC port for clients and peer traffic; 0 picks a free port",
        Kind::Count(0, 65_535, |s, v| s.grpc.port = narrow(v)),
    ),
    key(
        "kvstore.cluster.members",
        "",
        "initial members that bootstrap a new cluster, including this node; with kvstore.cluster.join, they are only further nodes to join through",
        Kind::List(
            "id=host:port",
            |item| value::member(item).is_some(),
            |s, v| s.cluster.members = v.iter().filter_map(|item| value::member(item)).collect(),
        ),
    ),
    key(
        "kvstore.cluster.join",
        "",
        "gRPC addresses of nodes in an existing cluster for this node to join",
        Kind::List("host:port", value::endpoint, |s, v| s.cluster.join = v),
    ),
    key(
        "kvstore.cluster.initial-state",
        "new",
        "whether a node with an empty data directory may create a cluster (new), or only joins one through kvstore.cluster.members and kvstore.cluster.join (existing)",
        Kind::Word(InitialState::WORDS, |s, v| s.cluster.initial_state = word(InitialState::from_word(v))),
    ),
    key(
        "kvstore.cluster.secret",
        "",
        "shared secret with which nodes authenticate each other; must be the same on all nodes; empty means no secret",
        Kind::Text(
            "text of at most 1024 bytes",
            |v| v.len() <= 1_024,
            |s, v| s.cluster.secret = v.into(),
        ),
    )
    .secret(),
    key(
        "kvstore.cluster.secret-file",
        "",
        "file with the cluster secret, in which # starts a comment; an alternative to kvstore.cluster.secret that the node reloads, so that the secret can be rotated online",
        Kind::Path(false, |s, v| s.cluster.secret_file = v),
    ),
    key(
        "kvstore.cluster.insecure",
        "false",
        "allow serving other hosts without authentication; anyone who can reach server.address then has full access, unless kvstore.security.dir requires credentials",
        Kind::Switch(|s, v| s.cluster.insecure = v),
    ),
    key(
        "kvstore.cluster.replace-after",
        "30m",
        "how long a node may be down before its replicas are rebuilt on other nodes; 0 disables automatic replacement",
        Kind::Duration(0, 365 * DAY, |s, v| s.cluster.replace_after = above_zero(v)),
    ),
    key(
        "kvstore.cluster.renew",
        "manual",
        "how a node that lost its data directory rejoins under its old id: through `kvstore node renew` (manual), or automatically after 30 s (auto)",
        Kind::Word(Renew::WORDS, |s, v| s.cluster.renew = word(Renew::from_word(v))),
    ),
    key(
        "kvstore.cluster.move-rate",
        "64MB",
        "rate limit for each snapshot transfer to another node, and for each node's copy during resharding, in bytes per second; lifted while a quorum depends on the snapshot; 0 means unlimited",
        Kind::Size(0, TB, |s, v| s.cluster.move_rate = NonZeroU64::new(v)),
    ),
    key(
        "kvstore.cluster.version-max",
        "0",
        "highest cluster version that this node advertises, to try a new release before enabling its features; 0 means the highest that the binary supports",
        Kind::Count(0, 1_000_000, |s, v| {
            s.cluster.version_max = Some(narrow(v)).filter(|version| *version > 0);
        }),
    ),
];
