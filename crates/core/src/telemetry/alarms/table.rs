//! The table of all alarms, and the figures that it looks at.
//!
//! A new alarm is a row here, a word in `proto/kvstore/admin/v1/admin.proto` and a row in
//! docs/operations.md. Names never change: rules of Prometheus have them.

use std::time::Duration;

use super::Severity::{self, Page, Warn};
use crate::telemetry::Handles;
use crate::util::fs::Space;
use crate::util::time::Timestamp;

/// Names that stand in a text. Others are counted.
const NAMES_SHOWN: usize = 3;

/// Time from which on a disk that fills is an alarm, and the time that ends it.
const FULL_WITHIN: [Duration; 2] = [Duration::from_hours(24), Duration::from_hours(36)];

/// Time of a sync above which a disk is slow, and the time that ends the alarm.
const SYNC_MAX: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(50)];

/// Part of the open files from which on there are few left, and the part that ends the alarm.
const FILES_MAX: [f64; 2] = [0.8, 0.7];

/// Seconds between two clocks above which they are apart, and those that end the alarm.
const CLOCKS_APART: [f64; 2] = [2.0, 1.0];

/// Time before the end of a certificate from which on it is an alarm.
const ENDS_WITHIN: Duration = Duration::from_hours(14 * 24);

/// The facts about a node and its cluster from which alarms follow. Those that are not known keep
/// their default, which is no alarm.
#[derive(Debug, Clone, Default)]
pub struct AlarmInputs {
    /// The time of these figures.
    pub now: Timestamp,
    /// Shards on the node without a leader.
    pub leaderless: Vec<String>,
    /// Shards that have a majority, and none without one more node.
    pub at_risk: Vec<String>,
    /// Replicas that lack much of their shard's log.
    pub behind: Vec<String>,
    /// Descriptions of damaged files.
    pub damaged: Vec<String>,
    /// Replicas that differed from their majority, until a later consistency check passes.
    pub diverged: Vec<String>,
    /// Shards whose replicas differed without a majority, until a later check passes.
    pub inconsistent: Vec<String>,
    /// True if the engine takes no writes because the disk has failed.
    pub is_read_only: bool,
    /// The disk with the node's data.
    pub disk: Option<Space>,
    /// Free bytes of that disk below which writes are refused.
    pub disk_reserve: u64,
    /// Time until the disk is full, as far as the last hour tells.
    pub disk_full_in: Option<Duration>,
    /// Time within which 99 of 100 syncs of the log end.
    pub sync_p99: Option<Duration>,
    /// The backups that the cluster makes by itself.
    pub backups: Option<ScheduledBackups>,
    /// Releases of the programs of all nodes, each once. Empty: a node that does not tell.
    pub releases: Vec<String>,
    /// Files with certificates, each with its end.
    pub certificates: Vec<(&'static str, Timestamp)>,
    /// Other nodes, each with the seconds by which its time of day is ahead.
    pub clock_offsets: Vec<(String, f64)>,
    /// The open files of the process.
    pub handles: Option<Handles>,
    /// True if other machines reach the node, and nobody has to know a secret.
    pub is_open: bool,
}

/// Backups by a schedule.
#[derive(Debug, Clone, Default)]
pub struct ScheduledBackups {
    /// Time from one to the next.
    pub every: Duration,
    /// The beginning of the newest one that was finished.
    pub made: Option<Timestamp>,
    /// The failure of the last one.
    pub trouble: Option<String>,
}

/// An alarm that may be raised.
#[doc(hidden)]
pub struct AlarmDefinition {
    pub name: &'static str,
    /// The condition, for the alarm reference.
    pub description: &'static str,
    pub severity: Severity,
    /// How long the condition has to hold.
    pub after: Duration,
    /// Returns the text while the condition holds. It gets true if the alarm is raised.
    pub(super) condition: fn(&AlarmInputs, bool) -> Option<String>,
    pub remedy: &'static str,
}

/// All alarms.
#[doc(hidden)]
pub static TABLE: [AlarmDefinition; 18] = [
    AlarmDefinition {
        name: "no_leader",
        description: "A shard has no leader.",
        severity: Page,
        after: Duration::from_secs(10),
        condition: |figures, _| {
            let shards = named(&figures.leaderless)?;
            Some(format!("nobody leads {shards}: writes and reads are refused there"))
        },
        remedy: "start the nodes that are down: kvstore node list; if they are lost for good: kvstore cluster recover",
    },
    AlarmDefinition {
        name: "at_risk",
        description: "A shard would lose its quorum if one more node failed.",
        severity: Page,
        after: Duration::from_mins(1),
        condition: |figures, _| {
            let shards = named(&figures.at_risk)?;
            Some(format!("one more node down stops writes and reads of {shards}"))
        },
        remedy: "start the node that is down: kvstore node list; if it is lost for good: kvstore node remove --force",
    },
    AlarmDefinition {
        name: "read_only",
        description: "A disk write or sync failed, so the node rejects writes.",
        severity: Page,
        after: Duration::ZERO,
        condition: |figures, _| {
            figures.is_read_only.then(|| "a write or sync failed: the node is read-only".to_owned())
        },
        remedy: "look at its disk, then restart the node",
    },
    AlarmDefinition {
        name: "disk_full",
        description: "Free disk space is at or below the reserve, so the node rejects writes.",
        severity: Page,
        after: Duration::from_secs(5),
        condition: |figures, is_raised| {
            let (free, reserve) = (figures.disk?.available, figures.disk_reserve);
            let distance = if is_raised { reserve / 10 } else { 0 };
            (free <= reserve.saturating_add(distance)).then(|| {
                let (free, reserve) = (free >> 20, reserve >> 20);
                format!("{free} MiB of the disk are free, and writes need more than {reserve} MiB")
            })
        },
        remedy: "make room on the disk, or delete keys and run kvstore compact",
    },
    AlarmDefinition {
        name: "disk_filling",
        description: "At the rate of the last hour, the disk will be full within 24 hours.",
        severity: Warn,
        after: Duration::from_mins(10),
        condition: |figures, is_raised| {
            let left = figures.disk_full_in?;
            let hours = left.as_secs() / 3_600;
            let text = || format!("the disk is full in {hours} hours if that goes on");
            (left < FULL_WITHIN[usize::from(is_raised)]).then(text)
        },
        remedy: "give the node a larger disk, or the cluster more nodes: kvstore node add",
    },
    AlarmDefinition {
        name: "slow_disk",
        description: "The p99 latency of log syncs exceeds 100 ms.",
        severity: Warn,
        after: Duration::from_mins(1),
        condition: |figures, is_raised| {
            let time = figures.sync_p99?;
            let text = || format!("one sync in a hundred takes {} ms or more", time.as_millis());
            (time > SYNC_MAX[usize::from(is_raised)]).then(text)
        },
        remedy: "look for other programs that use the disk, or give the node a faster one",
    },
    AlarmDefinition {
        name: "behind",
        description: "A replica lags far behind its leader's log.",
        severity: Warn,
        after: Duration::from_mins(1),
        condition: |figures, _| {
            let replicas = named(&figures.behind)?;
            Some(format!("far behind the log of the leader: {replicas}"))
        },
        remedy: "look at the processor, disk and network of that node",
    },
    AlarmDefinition {
        name: "damaged",
        description: "A replica on the node has corrupt files.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |figures, _| {
            let (first, rest) = figures.damaged.split_first()?;
            let more =
                if rest.is_empty() { String::new() } else { format!("{} more; ", rest.len()) };
            Some(format!("damaged files: {more}{first}"))
        },
        remedy: "kvstore status lists them; the manual of operations tells what to do",
    },
    AlarmDefinition {
        name: "diverged",
        description: "A consistency check found a replica that differs from the majority.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |figures, _| {
            let replicas = named(&figures.diverged)?;
            Some(format!(
                "a consistency check found replicas that differ from the majority: {replicas}"
            ))
        },
        remedy: "they are replaced automatically; run kvstore cluster check to confirm the repair and clear this alarm",
    },
    AlarmDefinition {
        name: "inconsistent",
        description: "A consistency check found that replicas differ and no state has a majority.",
        severity: Page,
        after: Duration::ZERO,
        condition: |figures, _| {
            let shards = named(&figures.inconsistent)?;
            Some(format!("the replicas of {shards} differ, and no state has a majority"))
        },
        remedy: "start any node that is down and run kvstore cluster check; if the alarm stays, see docs/operations.md, Consistency checks",
    },
    AlarmDefinition {
        name: "backup_failed",
        description: "The last scheduled backup failed.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |figures, _| {
            let trouble = figures.backups.as_ref()?.trouble.as_ref()?;
            Some(format!("the last backup failed: {trouble}"))
        },
        remedy: "mend the cause: the cluster tries again every 5 minutes",
    },
    AlarmDefinition {
        name: "backup_late",
        description: "No scheduled backup has finished within twice the backup interval.",
        severity: Warn,
        after: Duration::from_mins(10),
        condition: |figures, _| {
            let ScheduledBackups { every, made, .. } = figures.backups.as_ref()?;
            let Some(made) = made else { return Some("no backup was finished yet".to_owned()) };
            let is_late = figures.now.saturating_since(*made) > *every * 2;
            is_late.then(|| format!("the newest backup is of {}", time(*made)))
        },
        remedy: "kvstore backup schedule shows when backups are due; the log of the nodes tells more",
    },
    AlarmDefinition {
        name: "mixed_versions",
        description: "The nodes run different releases.",
        severity: Warn,
        after: Duration::from_hours(24),
        condition: |figures, _| {
            let word =
                |it: &String| if it.is_empty() { "an earlier one".into() } else { it.clone() };
            let releases: Vec<String> = figures.releases.iter().map(word).collect();
            let text = || format!("the nodes have the releases {}", releases.join(", "));
            (releases.len() > 1).then(text)
        },
        remedy: "upgrade the other nodes: kvstore cluster upgrade tells which",
    },
    AlarmDefinition {
        name: "clocks_apart",
        description: "The clocks of two nodes differ by more than 2 seconds.",
        severity: Warn,
        after: Duration::from_secs(30),
        condition: |figures, is_raised| {
            let offsets = figures.clock_offsets.iter();
            let (node, seconds) = offsets.max_by(|a, b| a.1.abs().total_cmp(&b.1.abs()))?;
            let way = if *seconds > 0.0 { "ahead" } else { "behind" };
            let text = || format!("the clock of {node} is {:.0} s {way}", seconds.abs());
            (seconds.abs() > CLOCKS_APART[usize::from(is_raised)]).then(text)
        },
        remedy: "let all machines follow a time server: tokens, certificates and backups go by the clock",
    },
    AlarmDefinition {
        name: "certificate_ended",
        description: "A certificate of the node has expired.",
        severity: Page,
        after: Duration::ZERO,
        condition: |figures, _| {
            let mut files = figures.certificates.iter();
            let (file, _) = files.find(|(_, end)| *end <= figures.now)?;
            Some(format!("{file} has ended: callers refuse this node"))
        },
        remedy: "put a new one into kvstore.security.dir: kvstore cert; no restart is needed",
    },
    AlarmDefinition {
        name: "certificate_ends",
        description: "A certificate of the node expires within 14 days.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |figures, _| {
            let soon = figures.now.saturating_add(ENDS_WITHIN);
            let mut files = figures.certificates.iter();
            let (file, end) = files.find(|(_, end)| *end > figures.now && *end < soon)?;
            Some(format!("{file} ends on {}", time(*end)))
        },
        remedy: "put a new one into kvstore.security.dir: kvstore cert; no restart is needed",
    },
    AlarmDefinition {
        name: "few_files",
        description: "The process uses more than 80 % of its open file limit.",
        severity: Warn,
        after: Duration::from_secs(30),
        condition: |figures, is_raised| {
            let Handles { open, max } = figures.handles?;
            let text = || format!("{open} of {max} files and connections are open");
            (open > max * FILES_MAX[usize::from(is_raised)]).then(text)
        },
        remedy: "raise the limit (ulimit -n, or LimitNOFILE of systemd), and restart the node",
    },
    AlarmDefinition {
        name: "no_secret",
        description: "The node is reachable from other machines and has neither TLS nor a cluster secret.",
        severity: Warn,
        after: Duration::ZERO,
        condition: |figures, _| {
            let text = "other machines reach this node, and nobody has to know a secret";
            figures.is_open.then(|| text.to_owned())
        },
        remedy: "set kvstore.security.dir, or kvstore.cluster.secret on a network that you trust",
    },
];

/// Lists the first names, and counts the others; `None` if there are none.
fn named(names: &[String]) -> Option<String> {
    let shown = names.iter().take(NAMES_SHOWN).cloned().collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=NAMES_SHOWN => Some(shown),
        all => Some(format!("{shown} and {} more", all - NAMES_SHOWN)),
    }
}

/// Writes a time for people.
fn time(time: Timestamp) -> String {
    let millis = i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX);
    time.strftime("%Y-%m-%d %H:%M UTC").to_string()
}
