//! Feature gates based on the cluster version, which determines the log entries, messages and state
//! fields that all nodes understand.
//!
//! Adjacent releases can run in one cluster, which allows rolling upgrades. Each node reports the
//! cluster versions that its binary supports (`Release`), and the cluster state stores the active
//! version (`state/version`). A node uses a [`Capability`] only once the cluster has reached
//! the version that introduces it.
//!
//! A release that adds a feature must also add a cluster version. As an exception, it may reuse the
//! previous release's cluster version if no feature requires that version yet.

use serde::{Deserialize, Serialize};

/// The oldest cluster version that this binary supports. It is also assumed for nodes that do not
/// report their versions.
const OLDEST: u32 = 1;

/// The newest cluster version that this binary supports.
pub(super) const NEWEST: u32 = 8;

/// A feature that older releases do not understand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// Commands with conditions on many keys.
    Transactions,
    /// Restoring a backup by replicating its data through the Raft log.
    Restores,
    /// Per-shard change logs for watches.
    Watch,
    /// Commands that remove many keys.
    DeleteRange,
    /// Point-in-time reads across all shards.
    Snapshots,
    /// Comparison of the replicas' state hashes.
    ConsistencyChecks,
    /// Range deletes whose result is the same on every replica, however many keys a command has.
    DeterministicDeletes,
    /// Shard splits that carry the source shard's clock (the time used for TTL checks) over to the
    /// new shards.
    SplitClock,
    /// Requests for a replica's clock reading, with which a shard counts its downtime.
    ClockSync,
    /// Concurrent snapshots and backups can share one write barrier (a brief pause of a shard's
    /// writes).
    SharedBarriers,
    /// Peer requests that verify a backup file or check the target of scheduled backups.
    BackupChecks,
    /// A node with a full disk notifies the leaders of its shards, which then reject puts.
    DiskFullNotices,
    /// Watch tokens of format 2, whose checksums detect a rollback of the data.
    TokenChecksums,
    /// Requests for the exact key counts of shards on other nodes.
    ExactCounts,
    /// Key groups, a split into fewer shards than configured, and published split settings.
    ShardLayouts,
    /// Touch, `keep_ttl`, patches, field tests, projections, delimiters and counts.
    Documents,
    /// Leases, and keys that are attached to them.
    Leases,
    /// Peer requests for a node's metrics history, status, settings and slow calls.
    NodeInspection,
    /// The running backup in the cluster state, and peer requests for its progress.
    BackupJobs,
    /// Nodes exchange health reports, and a degraded node gives up its leaderships.
    NodeHealth,
    /// Maintenance mode, in which a node keeps its replicas but leads no group.
    Cordons,
    /// Conditions are charged to the work budget of their log entry.
    MeteredConditions,
    /// A split that has not finished can be cancelled, and nodes report their space for a split.
    SplitCancellation,
    /// Leases belong to one incarnation of a user, and count against that user's share.
    LeaseShares,
    /// Touches appear in the change log, and snapshots can export the keys that have changed.
    ContinuousBackup,
    /// The cluster keeps a replicated list of recent events.
    Events,
    /// The automatic split can be postponed, and every node knows its countdown.
    SplitPostponement,
    /// A cluster can be created in etcd mode, in which it serves the etcd v3 API.
    EtcdMode,
    /// Secondary indexes, ordered queries and membership tests.
    Indexes,
    /// Nodes exchange the state of their links, and adapt transfers and leadership to it.
    LinkHealth,
    /// The reply to a forwarded write names the limit that the write exceeded.
    NamedLimits,
    /// Backup jobs record the base of the restore points in the cluster state.
    BaseRecords,
    /// Nodes forward reads of a key's history in etcd mode.
    EtcdKeyHistory,
    /// Users can have passwords, and be bound to the common names of certificates.
    EtcdCredentials,
    /// Commands carry their user's write permissions, which must cover the keys of a lease.
    LeaseScopes,
    /// In etcd mode, large changes store previous values separately, and ranges skip deleted keys.
    LargeRevisions,
    /// A migration replays the history of etcd.
    HistoryReplay,
    /// Descending, case-insensitive and element fields in indexes and queries, and hashed entries.
    FieldExpressions,
    /// Leaders waive their leases, and voters agree on an early election when a leader crashes.
    FastFailover,
    /// The shard count can change at any time, in both directions.
    Resharding,
    /// A resharding compares the rows that it copies with a majority of the replicas.
    VerifiedCopies,
    /// The access document can revoke and allow single certificates.
    CertificateRules,
    /// The change logs of a resharding's sources stay readable after the switch.
    RetiredLogs,
    /// An interrupted resharding resumes its copy from a checkpoint. Versions 6 and 7 can apply the
    /// steps too, but their resumed targets omit the copied rows from a new index.
    ResumableCopies,
    /// History policies, the versions that they keep, and the authors and comments of writes.
    KeyHistory,
    /// An index can cover the keys that match a pattern.
    KeyPatterns,
    /// Queries and indexes can compare RFC 3339 strings as instants.
    TimeFields,
    /// A query can test an array for any of several elements.
    ContainsAny,
    /// Nodes compute totals for each other.
    Aggregates,
    /// Nodes report the sizes of folders, and their busiest keys and users.
    Usage,
    /// Quotas, and the rows and commands that enforce them.
    Quotas,
    /// The key history is dated by a hybrid logical clock, and has patterns, touches, grace periods,
    /// reads at a past time and purges of a prefix.
    ConsistentHistory,
    /// A quota judges a transaction by the sum of its operations.
    QuotaBalances,
    /// `PipelineService`, which a client behind a load balancer may call on any node.
    Pipelining,
    /// Puts with `if_exists`, a field that older nodes would ignore.
    ExistenceConditions,
    /// A put with `keep_ttl` fails if its key is missing.
    StrictKeepTtl,
    /// An order of the zones in which groups have their leaders.
    LeaderZones,
    /// A full tenant may shrink a value, although the key history grows by a version.
    ShrinkingWrites,
}

impl Capability {
    /// Returns the cluster version that introduces the capability.
    pub const fn since(self) -> u32 {
        match self {
            Self::Transactions
            | Self::Restores
            | Self::Watch
            | Self::DeleteRange
            | Self::Snapshots => 2,
            Self::ConsistencyChecks
            | Self::DeterministicDeletes
            | Self::SplitClock
            | Self::DiskFullNotices
            | Self::TokenChecksums
            | Self::ClockSync
            | Self::ExactCounts
            | Self::ShardLayouts
            | Self::Documents
            | Self::Leases
            | Self::NodeInspection
            | Self::BackupChecks
            | Self::BackupJobs
            | Self::SharedBarriers => 3,
            Self::NodeHealth
            | Self::Cordons
            | Self::MeteredConditions
            | Self::SplitCancellation
            | Self::LeaseShares
            | Self::ContinuousBackup
            | Self::Events
            | Self::SplitPostponement
            | Self::EtcdMode
            | Self::Indexes => 4,
            Self::LinkHealth
            | Self::LargeRevisions
            | Self::NamedLimits
            | Self::BaseRecords
            | Self::EtcdKeyHistory
            | Self::EtcdCredentials
            | Self::LeaseScopes
            | Self::FieldExpressions
            | Self::FastFailover
            | Self::Resharding
            | Self::HistoryReplay => 5,
            Self::VerifiedCopies
            | Self::CertificateRules
            | Self::RetiredLogs
            | Self::KeyHistory
            | Self::KeyPatterns
            | Self::TimeFields
            | Self::ContainsAny
            | Self::Aggregates
            | Self::Usage
            | Self::Quotas => 6,
            Self::ConsistentHistory
            | Self::QuotaBalances
            | Self::Pipelining
            | Self::ExistenceConditions
            | Self::LeaderZones => 7,
            Self::StrictKeepTtl | Self::ShrinkingWrites | Self::ResumableCopies => 8,
        }
    }

    /// Returns the capability's name for use in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Transactions => "transactions",
            Self::Restores => "full backup restores",
            Self::Watch => "watches",
            Self::DeleteRange => "range deletes",
            Self::Snapshots => "reads with SNAPSHOT",
            Self::ConsistencyChecks => "consistency checks",
            Self::DeterministicDeletes => "multi-key delete commands",
            Self::ClockSync => "TTLs that count downtime",
            Self::SplitClock => "splits with exact expiry times",
            Self::DiskFullNotices => "full disk notices",
            Self::SharedBarriers => "shared write barriers",
            Self::BackupChecks => "backup checks",
            Self::BackupJobs => "backups on request",
            Self::TokenChecksums => "watch tokens with checksums",
            Self::ExactCounts => "exact key counts",
            Self::ShardLayouts => "key groups and custom shard counts",
            Self::Documents => "patches, queries and TTL updates",
            Self::Leases => "leases",
            Self::NodeInspection => "metrics and details of other nodes",
            Self::NodeHealth => "node health reports",
            Self::NamedLimits => "replies that name an exceeded limit",
            Self::HistoryReplay => "migrations with history",
            Self::BaseRecords => "records of base backups",
            Self::LargeRevisions => "large revisions",
            Self::EtcdCredentials => "passwords and certificate common names",
            Self::LeaseScopes => "permission checks for the keys of leases",
            Self::EtcdKeyHistory => "key histories",
            Self::Cordons => "cordons",
            Self::MeteredConditions => "metered conditions",
            Self::SplitCancellation => "cancelled splits",
            Self::LeaseShares => "lease shares",
            Self::ContinuousBackup => "continuous backups",
            Self::Events => "cluster events",
            Self::SplitPostponement => "postponed splits",
            Self::EtcdMode => "clusters in etcd mode",
            Self::Indexes => "indexes and queries",
            Self::FieldExpressions => "field expressions and query options",
            Self::LinkHealth => "link health reports",
            Self::FastFailover => "early elections",
            Self::Resharding => "changes of the shard count",
            Self::VerifiedCopies => "verified reshardings",
            Self::CertificateRules => "rules for single certificates",
            Self::RetiredLogs => "change logs that outlast a resharding",
            Self::ResumableCopies => "resumable reshardings",
            Self::KeyHistory => "history policies and comments",
            Self::KeyPatterns => "key patterns",
            Self::TimeFields => "time fields",
            Self::ContainsAny => "tests for any of several elements",
            Self::Aggregates => "totals",
            Self::Usage => "usage reports",
            Self::Quotas => "quotas",
            Self::ConsistentHistory => "past reads, patterns and prefix purges of the history",
            Self::QuotaBalances => "transactions that free a full tenant",
            Self::Pipelining => "pipelined calls",
            Self::ExistenceConditions => "puts with if_exists",
            Self::StrictKeepTtl => "puts with keep_ttl that never create a key",
            Self::LeaderZones => "leader zones",
            Self::ShrinkingWrites => "writes that shrink a value of a full tenant",
        }
    }
}

/// A view of the cluster version, such as the cluster state or a node.
pub trait VersionGate {
    /// Returns the active cluster version, or `None` if it is not known yet.
    fn active_version(&self) -> Option<u32>;

    /// True if all nodes are known to understand `capability`.
    fn has_capability(&self, capability: Capability) -> bool {
        self.active_version().is_some_and(|version| version >= capability.since())
    }
}

/// A node's release and the cluster versions that it supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The release number, for display.
    pub release: String,
    /// The oldest supported cluster version.
    pub oldest: u32,
    /// The newest supported cluster version.
    pub newest: u32,
}

impl Release {
    /// Describes this binary, optionally capping its supported cluster version at `newest`.
    pub fn this(newest: Option<u32>) -> Self {
        Self {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            oldest: OLDEST,
            newest: newest.map_or(NEWEST, |newest| newest.clamp(OLDEST, NEWEST)),
        }
    }

    /// Describes a node that does not report its release.
    pub const fn unknown() -> Self {
        Self { release: String::new(), oldest: OLDEST, newest: OLDEST }
    }

    /// True if the release supports the cluster version `version`.
    pub fn speaks(&self, version: u32) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

impl Default for Release {
    fn default() -> Self {
        Self::unknown()
    }
}
