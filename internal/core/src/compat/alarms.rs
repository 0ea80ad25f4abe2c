//! The two released subsets of [`AlarmSignals`], the methods that evaluate them, and the released
//! table of alarms.

use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use crate::telemetry::Handles;
use crate::telemetry::alarms::{
    Alarm, AlarmDefinition, AlarmSignals, Alarms, AlarmsExt as _, DEFINITIONS, ScheduledBackups,
};
use crate::util::fs::Space;
use crate::util::time::Timestamp;

/// The alarms of release 0.3.0. The array cannot grow, because its length is part of its type.
#[doc(hidden)]
pub static TABLE: [AlarmDefinition; 19] = {
    let mut table = [DEFINITIONS[0]; 19];
    let mut row = 0;
    while row < table.len() {
        // Skip the third definition, `degraded`, which is newer.
        table[row] = DEFINITIONS[if row < 2 { row } else { row + 1 }];
        row += 1;
    }
    table
};

/// The observations of a node and its cluster from which alarms are evaluated. Unknown values keep
/// their default, which raises no alarm.
#[derive(Debug, Clone, Default)]
pub struct AlarmInputs {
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
    #[doc(hidden)]
    pub skew: Option<(u64, String)>,
}

/// [`AlarmInputs`] and the inputs of the alarms that release 0.4.0 added.
#[derive(Debug, Clone, Default)]
pub struct ExtendedInputs {
    base: AlarmInputs,
    /// The members that are degraded, each with the reason.
    pub degraded: Vec<String>,
    /// The shard with the most leases: their number, and a description.
    pub leases: Option<(u64, String)>,
    /// A description of the delay, if this node writes the restore points and they are overdue.
    pub restore_points: Option<String>,
    /// Indexes that did not match their documents in a consistency check, each with its shard. They
    /// stay listed until a later check passes.
    pub faulty_indexes: Vec<String>,
}

impl From<AlarmInputs> for ExtendedInputs {
    fn from(base: AlarmInputs) -> Self {
        Self { base, ..Self::default() }
    }
}

impl Deref for ExtendedInputs {
    type Target = AlarmInputs;

    fn deref(&self) -> &AlarmInputs {
        &self.base
    }
}

impl DerefMut for ExtendedInputs {
    fn deref_mut(&mut self) -> &mut AlarmInputs {
        &mut self.base
    }
}

impl ExtendedInputs {
    fn into_signals(self) -> AlarmSignals {
        AlarmSignals {
            now: self.base.now,
            leaderless: self.base.leaderless,
            at_risk: self.base.at_risk,
            behind: self.base.behind,
            damaged: self.base.damaged,
            diverged: self.base.diverged,
            inconsistent: self.base.inconsistent,
            is_read_only: self.base.is_read_only,
            disk: self.base.disk,
            disk_reserve: self.base.disk_reserve,
            disk_full_in: self.base.disk_full_in,
            sync_p99: self.base.sync_p99,
            backups: self.base.backups,
            releases: self.base.releases,
            certificates: self.base.certificates,
            clock_offsets: self.base.clock_offsets,
            handles: self.base.handles,
            is_open: self.base.is_open,
            skew: self.base.skew,
            degraded: self.degraded,
            leases: self.leases,
            restore_points: self.restore_points,
            faulty_indexes: self.faulty_indexes,
            ..AlarmSignals::default()
        }
    }
}

impl Alarms {
    /// Evaluates all alarms against `inputs`, and logs those that are raised or cleared. Returns
    /// the active alarms, with the most urgent first.
    pub fn look(&mut self, inputs: &AlarmInputs, now: Instant) -> Vec<Alarm> {
        self.evaluate(&inputs.clone().into(), now)
    }

    /// As [`Self::look`], with the inputs of all alarms.
    #[doc(hidden)]
    pub fn evaluate(&mut self, inputs: &ExtendedInputs, now: Instant) -> Vec<Alarm> {
        self.update(&inputs.clone().into_signals(), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_inputs_raise_their_alarms() {
        let base = AlarmInputs { is_read_only: true, ..AlarmInputs::default() };
        let mut inputs = ExtendedInputs::from(base);
        inputs.degraded.push("n2".to_owned());

        let raised = Alarms::default().evaluate(&inputs, Instant::now());
        let names: Vec<_> = raised.iter().map(|alarm| alarm.name).collect();
        assert_eq!(names, ["read_only", "degraded"]);
    }
}
