//! Deprecated aliases for public items that were renamed after a release, so that programs written
//! against that release keep compiling. Each public module re-exports its aliases from here.
//!
//! Enums, traits and tuple structs are re-exported under their old names, because a type alias would
//! not cover their variants, implementations and constructors. rustc cannot warn about those uses.

pub(crate) mod alarms;
pub mod commands;
pub(crate) mod features;
pub mod ticket;

pub(crate) mod access {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ChangeRecord`")]
    pub type Changed = crate::access::ChangeRecord;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `Grant`")]
    pub type Granted = crate::access::Grant;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `Protected`")]
    pub type Locked<T> = crate::access::Protected<T>;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `Permission`")]
    pub use crate::access::Permission as Need;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CallPermit`")]
    pub type Running = crate::access::CallPermit;
}

pub(crate) mod cluster {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `BackupPlan`")]
    pub type Backups = crate::cluster::BackupPlan;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ReplicaChange`")]
    pub type Change = crate::cluster::ReplicaChange;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ClusterIdentity`")]
    pub type Formed = crate::cluster::ClusterIdentity;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RetentionPolicy`")]
    pub type Keep = crate::cluster::RetentionPolicy;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `NodeLifecycle`")]
    pub use crate::cluster::NodeLifecycle as Life;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CompletedBackup`")]
    pub type MadeBackup = crate::cluster::CompletedBackup;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `JoiningNode`")]
    pub type Newcomer = crate::cluster::JoiningNode;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `NodeRecord`")]
    pub type Node = crate::cluster::NodeRecord;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `Release`")]
    pub type Program = crate::cluster::Release;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `MembershipState`")]
    pub use crate::cluster::MembershipState as Standing;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `TransitionError`")]
    pub use crate::cluster::TransitionError as Refused;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `UnsplitShard`")]
    pub type Whole = crate::cluster::UnsplitShard;
}

pub(crate) mod command {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CommitDecision`")]
    pub type Decided = crate::command::CommitDecision;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PreparedResult`")]
    pub type Foreseen = crate::command::PreparedResult;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `FoundValue`")]
    pub type Found = crate::command::FoundValue;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ChangeLogUpdate`")]
    pub type History = crate::command::ChangeLogUpdate;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `DecodeError`")]
    pub type Malformed = crate::command::DecodeError;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `OperationError`")]
    pub use crate::command::OperationError as Obstacle;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ParticipantResults`")]
    pub type Rest = crate::command::ParticipantResults;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `Predicate`")]
    pub use crate::command::Predicate as Test;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `TxnStepResult`")]
    pub use crate::command::TxnStepResult as TxnAnswer;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PrepareNumber`")]
    pub type Vote = crate::command::PrepareNumber;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PrepareNumbers`")]
    pub type Votes = crate::command::PrepareNumbers;
}

pub(crate) mod telemetry {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `OpenResourceGuard`")]
    pub type Counted = crate::telemetry::OpenResourceGuard;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `OpenResources`")]
    pub type Held = crate::telemetry::OpenResources;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ExternalCounters`")]
    pub type KeptCounters<F> = crate::telemetry::ExternalCounters<F>;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ExternalGauges`")]
    pub type KeptGauges<F, const N: usize> = crate::telemetry::ExternalGauges<F, N>;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ExternalHistogram`")]
    pub type KeptHistogram = crate::telemetry::ExternalHistogram;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `Observation`")]
    pub type Observed = crate::telemetry::Observation;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RecentRates`")]
    pub type Pace = crate::telemetry::RecentRates;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ReadingError`")]
    pub use crate::telemetry::ReadingError as Refusal;
}

pub(crate) mod telemetry_alarms {
    use crate::telemetry::alarms::{AlarmDefinition, DEFINITIONS};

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

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `AlarmInputs`")]
    pub type Figures = crate::telemetry::alarms::AlarmInputs;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ScheduledBackups`")]
    pub type Scheduled = crate::telemetry::alarms::ScheduledBackups;
}

pub(crate) mod telemetry_engine {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `StatsSource`")]
    pub type Figures = crate::telemetry::engine::StatsSource;
}

pub(crate) mod telemetry_episodes {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `EpisodeSummary`")]
    pub type Ended = crate::telemetry::episodes::EpisodeSummary;
}

pub(crate) mod telemetry_health {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ReadinessCheck`")]
    pub type Objection = crate::telemetry::health::ReadinessCheck;
}

pub(crate) mod telemetry_slow {
    // cargo-semver-checks recognizes the alias only if `slow.rs` imports `Op` by this path too.
    use crate::telemetry::Op;

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `FinishedCall`")]
    pub type Finished<O = Op> = crate::telemetry::slow::FinishedCall<O>;
}

pub(crate) mod telemetry_stages {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `EntryTimings`")]
    pub type Passage = crate::telemetry::stages::EntryTimings;
}

pub(crate) mod telemetry_traces {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `AttributeValue`")]
    pub use crate::telemetry::traces::AttributeValue as Fact;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ActiveSpan`")]
    pub type Running = crate::telemetry::traces::ActiveSpan;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `TraceContext`")]
    pub type Traced = crate::telemetry::traces::TraceContext;
}
