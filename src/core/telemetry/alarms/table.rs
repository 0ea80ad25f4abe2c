//! The definitions of all alarms, and the inputs from which they are evaluated.
//!
//! A new alarm needs a row here and a scenario in `tests/system/drills/alarms.py`. The alarm
//! reference is generated from this table. Names never change, because Prometheus rules use them.

use std::time::Duration;

use kvstore_storage::util::fs::Space;
use kvstore_storage::util::time::Timestamp;

use super::Severity::{self, Page, Warn};
use crate::telemetry::Handles;

/// Maximum number of names listed in an alarm's text. The rest are only counted.
const NAMES_SHOWN: usize = 3;

/// Predicted time until the disk is full: the thresholds that raise and clear `disk_filling`.
const FULL_WITHIN: [Duration; 2] = [Duration::from_hours(24), Duration::from_hours(36)];

/// Sync latency: the thresholds that raise and clear `slow_disk`.
const SYNC_MAX: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(50)];

/// Used fraction of the open file limit: the thresholds that raise and clear `few_files`.
const FILES_MAX: [f64; 2] = [0.8, 0.7];

/// Clock offset in seconds: the thresholds that raise and clear `clocks_apart`.
const CLOCKS_APART: [f64; 2] = [2.0, 1.0];

/// A shard's size or load as a multiple of the other shards' mean: the thresholds that raise and
/// clear `shard_skew`.
const SKEW_MAX: [u64; 2] = [4, 3];

/// Leases in one shard: the thresholds that raise and clear `many_leases`.
const LEASES_MAX: [u64; 2] = [80_000, 70_000];

/// The `certificate_ends` alarm is raised when a certificate expires within this time.
const EXPIRES_WITHIN: Duration = Duration::from_hours(14 * 24);

/// The observations of a node and its cluster from which alarms are evaluated. Unknown values keep
/// their default, which raises no alarm.
#[derive(Debug, Clone, Default)]
pub struct AlarmSignals {
    /// The time of the observations.
    pub now: Timestamp,
    /// Shards on the node without a leader.
    pub leaderless: Vec<String>,
    /// Shards that would lose their quorum if one more node failed.
    pub at_risk: Vec<String>,
    /// Replicas that lag far behind their shard's log.
    pub behind: Vec<String>,
    /// Descriptions of corrupt files.
    pub damaged: Vec<String>,
    /// Replicas whose state differed from the majority of their group in a consistency check. They
    /// stay listed until a later check passes.
    pub diverged: Vec<String>,
    /// Shards whose replicas differed in a consistency check, with no majority agreeing on one
    /// state. They stay listed until a later check passes.
    pub inconsistent: Vec<String>,
    /// True if the engine rejects writes because of a disk failure.
    pub is_read_only: bool,
    /// The disk with the node's data.
    pub disk: Option<Space>,
    /// Free space on that disk, in bytes, below which writes are rejected.
    pub disk_reserve: u64,
    /// True if the node rejects writes for lack of space, which large writes cause above the reserve.
    pub disk_rejects_writes: bool,
    /// Predicted time until the disk is full, at the last hour's rate.
    pub disk_full_in: Option<Duration>,
    /// The p99 latency of log syncs.
    pub sync_p99: Option<Duration>,
    /// The status of scheduled backups.
    pub backups: Option<ScheduledBackups>,
    /// The distinct releases that the nodes run. An empty string stands for a node that does not
    /// report its release.
    pub releases: Vec<String>,
    /// Certificate files that are in the last sixth of their lifetime, with their expiry times.
    pub certificates: Vec<(&'static str, Timestamp)>,
    /// Other nodes, each with the number of seconds by which its wall clock is ahead.
    pub clock_offsets: Vec<(String, f64)>,
    /// The open files of the process.
    pub handles: Option<Handles>,
    /// True if the node is reachable from other machines and requires no authentication.
    pub is_open: bool,
    /// The shard whose size or load exceeds the mean of the node's other shards by the largest
    /// factor: that factor, and a description.
    pub skew: Option<(u64, String)>,
    /// The members that are degraded, each with the reason.
    pub degraded: Vec<String>,
    /// The shard with the most leases: their number, and a description.
    pub leases: Option<(u64, String)>,
    /// The feeds that have dropped changes, if this node runs the spoolers.
    pub stopped_feeds: Vec<String>,
    /// The feeds whose lag has reached 80 % of a limit, likewise.
    pub lagging_feeds: Vec<String>,
    /// A description of the delay, if this node writes the restore points and they are overdue.
    pub restore_points: Option<String>,
    /// A description of a copy of this cluster that writes restore points to the same target.
    pub other_history: Option<String>,
    /// A description of another cluster that uses the address of this node or of a peer.
    pub other_cluster: Option<String>,
    /// Indexes that did not match their documents in a consistency check, each with its shard. They
    /// stay listed until a later check passes.
    pub faulty_indexes: Vec<String>,
    /// Groups that this node leads, and that have stopped committing their entries.
    pub stalled_commits: Vec<String>,
    /// Replicas that have stopped receiving or applying entries.
    pub stalled_replicas: Vec<String>,
    /// Running nodes to which this node has a bad link, each with the link's state.
    pub bad_links: Vec<String>,
    /// Descriptions of the CAs that are unfit to issue certificates.
    pub unfit_issuers: Vec<String>,
    /// The CAs whose revocation lists are past their next update.
    pub stale_lists: Vec<String>,
    /// Descriptions of the revocation lists that `ca.crl` has lost or rolled back, or that cannot be verified.
    pub mismatched_lists: Vec<String>,
    /// Descriptions of the cluster secrets and keys that could be guessed, and of ignored secrets.
    pub weak_secrets: Vec<String>,
    /// The peers whose cluster secret differs from this node's.
    pub secret_mismatches: Vec<String>,
    /// The reason why the security directory or the secret file cannot be loaded.
    pub security_reload_error: Option<String>,
    /// The reason why the running resharding is stalled.
    pub resharding_stall: Option<String>,
    /// The number of tenants that use at least 80 % of a quota, including the full tenants. Alarms
    /// name no tenant, because observers may not read keys.
    pub filling_tenants: u64,
    /// The number of tenants that have reached a quota.
    pub full_tenants: u64,
}

/// The status of scheduled backups.
#[derive(Debug, Clone, Default)]
pub struct ScheduledBackups {
    /// The backup interval.
    pub every: Duration,
    /// The start time of the latest completed backup.
    pub made: Option<Timestamp>,
    /// The error of the last backup, if it failed.
    pub trouble: Option<String>,
}

/// The definition of an alarm.
#[derive(Clone, Copy)]
pub struct AlarmDefinition {
    pub name: &'static str,
    /// Describes the condition in the generated alarm documentation.
    pub description: &'static str,
    pub severity: Severity,
    /// How long the condition must hold before the alarm is raised.
    pub after: Duration,
    /// Returns the alarm's text if the condition holds. The `bool` argument is true if the alarm is
    /// already raised, in which case the function uses the threshold for clearing the alarm
    /// (hysteresis).
    pub(super) condition: fn(&AlarmSignals, bool) -> Option<String>,
    pub remedy: &'static str,
}

/// All alarms. Append new ones, because [`TABLE`](super::TABLE) copies the first rows.
pub const DEFINITIONS: &[AlarmDefinition] = &[
    AlarmDefinition {
        name: "no_leader",
        description: "A shard has no leader.",
        severity: Page,
        after: Duration::from_secs(10),
        condition: |inputs, _| {
            let shards = list_names(&inputs.leaderless)?;
            Some(format!("no leader for {shards}: reads and writes are rejected"))
        },
        remedy: "start the nodes or repair the links that kvstore doctor reports; only if nodes are permanently lost, run kvstore cluster recover; see docs/incidents.md, Writes fail",
    },
    AlarmDefinition {
        name: "at_risk",
        description: "A shard would lose its quorum if one more node failed.",
        severity: Page,
        after: Duration::from_mins(1),
        condition: |inputs, _| {
            let shards = list_names(&inputs.at_risk)?;
            Some(format!("one more node failure would stop reads and writes of {shards}"))
        },
        remedy: "start or repair the node or link that kvstore doctor reports; only if a node is permanently lost, run kvstore node remove --force; see docs/incidents.md, Writes fail",
    },
    AlarmDefinition {
        name: "degraded",
        description: "A node is much slower than its peers, or only its disk is full. Every node raises this alarm, because the degraded node may be unable to.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| Some(format!("degraded: {}", list_names(&inputs.degraded)?)),
        remedy: "check the disk and CPU of the degraded node; it gets its leaderships back after a stable period; see docs/incidents.md, A node is unready",
    },
    AlarmDefinition {
        name: "read_only",
        description: "A disk write or sync failed, so the node rejects writes.",
        severity: Page,
        after: Duration::ZERO,
        condition: |inputs, _| {
            inputs.is_read_only.then(|| "a write or sync failed: the node is read-only".to_owned())
        },
        remedy: "check the node's disk, then restart the node; see docs/incidents.md, Writes fail",
    },
    AlarmDefinition {
        name: "disk_full",
        description: "The node rejects writes, because they would leave less free disk space than the reserve.",
        severity: Page,
        after: Duration::from_secs(5),
        condition: |inputs, is_raised| {
            let (free, reserve) = (inputs.disk?.available, inputs.disk_reserve);
            let distance = if is_raised { reserve / 10 } else { 0 };
            (inputs.disk_rejects_writes || free <= reserve.saturating_add(distance)).then(|| {
                let (free, reserve) = (free >> 20, reserve >> 20);
                if inputs.disk_rejects_writes && free >= reserve {
                    return format!(
                        "writes were rejected for lack of disk space: {free} MiB is free, of which {reserve} MiB is reserved"
                    );
                }
                format!("{free} MiB of disk space is free, but writes need more than {reserve} MiB")
            })
        },
        remedy: "free up disk space, or delete keys; see docs/incidents.md, The disk fills",
    },
    AlarmDefinition {
        name: "disk_filling",
        description: "At the rate of the last hour, the disk will be full within 24 hours.",
        severity: Warn,
        after: Duration::from_mins(10),
        condition: |inputs, is_raised| {
            let left = inputs.disk_full_in?;
            let hours = left.as_secs() / 3_600;
            let text = || format!("the disk will be full in {hours} hours at the current rate");
            (left < FULL_WITHIN[usize::from(is_raised)]).then(text)
        },
        remedy: "enlarge the node's disk, or add nodes with kvstore node add; see docs/incidents.md, The disk fills",
    },
    AlarmDefinition {
        name: "slow_disk",
        description: "The p99 latency of log syncs exceeds 100 ms.",
        severity: Warn,
        after: Duration::from_mins(1),
        condition: |inputs, is_raised| {
            let time = inputs.sync_p99?;
            let text = || format!("p99 log sync latency is {} ms", time.as_millis());
            (time > SYNC_MAX[usize::from(is_raised)]).then(text)
        },
        remedy: "check whether other processes are using the disk, or switch to a faster disk",
    },
    AlarmDefinition {
        name: "behind",
        description: "A replica lags far behind its leader's log.",
        severity: Warn,
        after: Duration::from_mins(1),
        condition: |inputs, _| {
            let replicas = list_names(&inputs.behind)?;
            Some(format!("replicas lag far behind their leader: {replicas}"))
        },
        remedy: "check the CPU, disk and network of the lagging node",
    },
    AlarmDefinition {
        name: "damaged",
        description: "A replica on the node has corrupt files.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let (first, rest) = inputs.damaged.split_first()?;
            let more =
                if rest.is_empty() { String::new() } else { format!(" (and {} more)", rest.len()) };
            Some(format!("corrupt files: {first}{more}"))
        },
        remedy: "run kvstore status to list the corrupt files, and see docs/operations.md for how to repair them",
    },
    AlarmDefinition {
        name: "diverged",
        description: "A consistency check found a replica that differs from the majority.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let replicas = list_names(&inputs.diverged)?;
            Some(format!(
                "a consistency check found replicas that differ from the majority: {replicas}"
            ))
        },
        remedy: "diverged replicas are replaced automatically; run kvstore cluster check to confirm the repair and clear this alarm",
    },
    AlarmDefinition {
        name: "inconsistent",
        description: "A consistency check found that replicas differ and no state has a majority.",
        severity: Page,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let shards = list_names(&inputs.inconsistent)?;
            Some(format!("the replicas of {shards} differ, and no state has a majority"))
        },
        remedy: "start any node that is down and run kvstore cluster check; if the alarm persists, see docs/operations.md, Consistency checks",
    },
    AlarmDefinition {
        name: "backup_failed",
        description: "The last scheduled backup failed.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let trouble = inputs.backups.as_ref()?.trouble.as_ref()?;
            Some(format!("the last backup failed: {trouble}"))
        },
        remedy: "fix the reported error; the cluster retries the backup every 5 minutes",
    },
    AlarmDefinition {
        name: "backup_late",
        description: "No scheduled backup has finished within twice the backup interval.",
        severity: Warn,
        after: Duration::from_mins(10),
        condition: |inputs, _| {
            let ScheduledBackups { every, made, .. } = inputs.backups.as_ref()?;
            let Some(made) = made else { return Some("no backup has completed yet".to_owned()) };
            let is_late = inputs.now.saturating_since(*made) > *every * 2;
            is_late.then(|| format!("the latest backup is from {}", time(*made)))
        },
        remedy: "check the node logs for backup errors; kvstore backup schedule shows the interval",
    },
    AlarmDefinition {
        name: "mixed_versions",
        description: "The nodes run different releases.",
        severity: Warn,
        after: Duration::from_hours(24),
        condition: |inputs, _| {
            let word =
                |it: &String| if it.is_empty() { "an older release".into() } else { it.clone() };
            let releases: Vec<String> = inputs.releases.iter().map(word).collect();
            let text = || format!("the nodes run different releases: {}", releases.join(", "));
            (releases.len() > 1).then(text)
        },
        remedy: "upgrade the outdated nodes; kvstore cluster upgrade lists them",
    },
    AlarmDefinition {
        name: "clocks_apart",
        description: "The clocks of two nodes differ by more than 2 seconds.",
        severity: Warn,
        after: Duration::from_secs(30),
        condition: |inputs, is_raised| {
            let offsets = inputs.clock_offsets.iter();
            let (node, seconds) = offsets.max_by(|a, b| a.1.abs().total_cmp(&b.1.abs()))?;
            let way = if *seconds > 0.0 { "ahead" } else { "behind" };
            let text = || format!("the clock of {node} is {:.0} s {way}", seconds.abs());
            (seconds.abs() > CLOCKS_APART[usize::from(is_raised)]).then(text)
        },
        remedy: "synchronize all machines with NTP, because tokens, certificates and backups depend on the clock",
    },
    AlarmDefinition {
        name: "certificate_ended",
        description: "A certificate of the node has expired.",
        severity: Page,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let mut files = inputs.certificates.iter();
            let (file, _) = files.find(|(_, end)| *end <= inputs.now)?;
            Some(format!("{file} has expired: clients will reject this node"))
        },
        remedy: "issue a new certificate with kvstore cert and put it in kvstore.security.dir; no restart is needed",
    },
    AlarmDefinition {
        name: "certificate_ends",
        description: "The node's certificate or a CA in ca.crt expires within 14 days, and within a sixth of its lifetime.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let soon = inputs.now.saturating_add(EXPIRES_WITHIN);
            let mut files = inputs.certificates.iter();
            let (file, end) = files.find(|(_, end)| *end > inputs.now && *end < soon)?;
            Some(format!("{file} expires on {}", time(*end)))
        },
        remedy: "issue a new certificate with kvstore cert and put it in kvstore.security.dir; no restart is needed",
    },
    AlarmDefinition {
        name: "few_files",
        description: "The process uses more than 80 % of its open file limit.",
        severity: Warn,
        after: Duration::from_secs(30),
        condition: |inputs, is_raised| {
            let Handles { open, max } = inputs.handles?;
            let text = || format!("{open} of {max} files and connections are open");
            (open > max * FILES_MAX[usize::from(is_raised)]).then(text)
        },
        remedy: "raise the open file limit (ulimit -n, or LimitNOFILE in systemd) and restart the node",
    },
    AlarmDefinition {
        name: "no_secret",
        description: "The node is reachable from other machines and has neither TLS nor a cluster secret.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let text = "other machines can reach this node without authentication";
            inputs.is_open.then(|| text.to_owned())
        },
        remedy: "set kvstore.security.dir to enable TLS, or set kvstore.cluster.secret if the network is trusted",
    },
    AlarmDefinition {
        name: "shard_skew",
        description: "A shard has at least 4 times the mean size or load of the node's other shards, and at least 128 MiB or 500 reads or writes per second.",
        severity: Warn,
        after: Duration::from_mins(5),
        condition: |inputs, is_raised| {
            let (factor, text) = inputs.skew.as_ref()?;
            (*factor >= SKEW_MAX[usize::from(is_raised)]).then(|| text.clone())
        },
        remedy: "spread the largest or busiest key or key group over several, because adding nodes does not divide a shard",
    },
    AlarmDefinition {
        name: "many_leases",
        description: "A shard has at least 80,000 leases, which is 80 % of one user's limit.",
        severity: Warn,
        after: Duration::from_secs(10),
        condition: |inputs, is_raised| {
            let (count, text) = inputs.leases.as_ref()?;
            (*count >= LEASES_MAX[usize::from(is_raised)]).then(|| text.clone())
        },
        remedy: "if a client leaks leases, stop it and run kvstore lease revoke --owner NAME, which also deletes their keys",
    },
    AlarmDefinition {
        name: "feed_lagging",
        description: "A feed's unacknowledged changes have reached 80 % of its time or size limit.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            Some(format!("feeds near their limits: {}", list_names(&inputs.lagging_feeds)?))
        },
        remedy: "start or speed up the consumer; kvstore feed list shows the lag",
    },
    AlarmDefinition {
        name: "feed_stopped",
        description: "A feed has dropped changes, and its consumer has not returned for the reset.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            Some(format!("feeds that have dropped changes: {}", list_names(&inputs.stopped_feeds)?))
        },
        remedy: "kvstore feed list shows the cause; start the consumer, or delete the feed",
    },
    AlarmDefinition {
        name: "restore_point_late",
        description: "Continuous backup is more than three intervals and 30 seconds behind.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| inputs.restore_points.clone(),
        remedy: "check kvstore.backup.url; if the change logs overflow, raise kvstore.watch.history-size or kvstore.backup.rate",
    },
    AlarmDefinition {
        name: "index_mismatch",
        description: "A consistency check found a secondary index that does not match its documents.",
        severity: Page,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let indexes = list_names(&inputs.faulty_indexes)?;
            Some(format!("queries may return wrong results because of faulty indexes: {indexes}"))
        },
        remedy: "run kvstore cluster check, rebuild the index with the commands that it prints, and run the check again to clear this alarm",
    },
    AlarmDefinition {
        name: "commits_stalled",
        description: "A group's leader has uncommitted entries, and has committed none for 15 seconds, or for a minute while data is being transferred.",
        severity: Page,
        after: Duration::from_secs(3),
        condition: |inputs, _| {
            let groups = list_names(&inputs.stalled_commits)?;
            Some(format!("commits have stopped in {groups}: writes do not complete"))
        },
        remedy: "check the disks of the group's replicas, and their links with kvstore node links; see docs/incidents.md, Writes fail",
    },
    AlarmDefinition {
        name: "replica_stalled",
        description: "A replica on a running node has entries to receive or apply, and has not advanced for 15 seconds. Transfers and snapshots get more time.",
        severity: Warn,
        after: Duration::from_secs(3),
        condition: |inputs, _| {
            let replicas = list_names(&inputs.stalled_replicas)?;
            Some(format!("replicas have stopped advancing: {replicas}"))
        },
        remedy: "check the disk and the log of the replica's node, and its links with kvstore node links; see docs/incidents.md, A node is unready",
    },
    AlarmDefinition {
        name: "bad_link",
        description: "The link to another node is slow or flapping, or is down although other nodes reach that node.",
        severity: Warn,
        after: Duration::from_secs(10),
        condition: |inputs, _| {
            let peers = list_names(&inputs.bad_links)?;
            Some(format!("bad network link to {peers}"))
        },
        remedy: "check the firewalls, routes and bandwidth between the nodes; kvstore node links shows all links",
    },
    AlarmDefinition {
        name: "backup_target_shared",
        description: "A copy of this cluster has different data, and writes restore points to the same backup target.",
        severity: Page,
        after: Duration::ZERO,
        condition: |inputs, _| inputs.other_history.clone(),
        remedy: "stop the copy, or give it another kvstore.backup.url; kvstore backup list shows both histories",
    },
    AlarmDefinition {
        name: "other_cluster",
        description: "Two clusters claim the same node address, usually because the initial members were restarted without their data.",
        severity: Page,
        after: Duration::ZERO,
        condition: |inputs, _| inputs.other_cluster.clone(),
        remedy: "stop the nodes of the unwanted cluster, and start them with empty data directories and kvstore.cluster.join; if the cluster that you keep has permanently lost its quorum, first run kvstore cluster recover; see docs/clusters.md, The initial members lost their data",
    },
    AlarmDefinition {
        name: "unfit_issuer",
        description: "A trusted CA has expired, is not valid yet, or may not issue certificates.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let issuers = list_names(&inputs.unfit_issuers)?;
            Some(format!("{issuers}; certificates of unfit issuers are rejected"))
        },
        remedy: "move the CA's clients and nodes to a valid CA, and remove it from ca.crt",
    },
    AlarmDefinition {
        name: "stale_crl",
        description: "A revocation list is past its next update. It still applies, but may lack recent revocations.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let issuers = list_names(&inputs.stale_lists)?;
            Some(format!("ca.crl has an outdated list of {issuers}"))
        },
        remedy: "replace the list in ca.crl with the CA's current one; no restart is needed",
    },
    AlarmDefinition {
        name: "security_reload_failed",
        description: "The security directory has an invalid or unreadable file, or kvstore.cluster.secret-file is such a file, so renewals and revocations do not take effect.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| inputs.security_reload_error.clone(),
        remedy: "correct the file before the node restarts; until then, the node uses all of its previous files",
    },
    AlarmDefinition {
        name: "resharding_stalled",
        description: "A resharding has made no net progress for a minute.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let cause = inputs.resharding_stall.as_ref()?;
            Some(format!("the resharding is stalled: {cause}"))
        },
        remedy: "remove the cause, and the resharding continues; or run kvstore cluster split --cancel to free the space of its copy",
    },
    AlarmDefinition {
        name: "quota_filling",
        description: "A tenant uses at least 80 % of its quota.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            Some(format!("{} used at least 80 % of a quota", tenants_have(inputs.filling_tenants)?))
        },
        remedy: "find the tenant with kvstore doctor or kvstore quota tenants; delete some of its data, or raise its limit with kvstore quota set; see docs/incidents.md, A tenant is blocked",
    },
    AlarmDefinition {
        name: "quota_reached",
        description: "A tenant has reached its quota, so writes that add to its data are rejected.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            Some(format!(
                "{} reached a quota, and cannot add data",
                tenants_have(inputs.full_tenants)?
            ))
        },
        remedy: "find the tenant with kvstore doctor or kvstore quota tenants; its writes resume after a delete, or after kvstore quota set raises its limit; see docs/incidents.md, A tenant is blocked",
    },
    AlarmDefinition {
        name: "crl_mismatch",
        description: "A revocation list has disappeared from ca.crl, was replaced by an older one, or is not signed by a key in ca.crt. It still applies.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| list_names(&inputs.mismatched_lists),
        remedy: "put the CA's current list into ca.crl, and append the CA's certificate unless it is in ca.crt; remove the list of a CA that is not trusted; see docs/security.md, Revocation lists",
    },
    AlarmDefinition {
        name: "weak_secret",
        description: "A cluster secret or an encryption key could be guessed, or a secret file has a line that is ignored.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| list_names(&inputs.weak_secrets),
        remedy: "rotate to a random secret (docs/security.md) or key (docs/encryption.md), and start each note in a secret file with #",
    },
    AlarmDefinition {
        name: "secret_mismatch",
        description: "The node cannot connect to a peer, because their cluster secrets differ.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |inputs, _| {
            let peers = list_names(&inputs.secret_mismatches)?;
            Some(format!("its cluster secret differs from that of {peers}"))
        },
        remedy: "give all nodes the same cluster secret, and with TLS let no proxy between them terminate it; see docs/incidents.md, A node is unready",
    },
];

/// Starts a sentence about `count` tenants. Returns `None` if there are none.
fn tenants_have(count: u64) -> Option<String> {
    match count {
        0 => None,
        1 => Some("1 tenant has".to_owned()),
        _ => Some(format!("{count} tenants have")),
    }
}

/// Lists the first few names and counts the rest. Returns `None` if `names` is empty.
fn list_names(names: &[String]) -> Option<String> {
    let shown = names.iter().take(NAMES_SHOWN).cloned().collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=NAMES_SHOWN => Some(shown),
        all => Some(format!("{shown} and {} more", all - NAMES_SHOWN)),
    }
}

/// Formats a time for display.
fn time(time: Timestamp) -> String {
    let millis = i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX);
    time.strftime("%Y-%m-%d %H:%M UTC").to_string()
}
