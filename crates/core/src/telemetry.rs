//! Telemetry: metrics, logs, traces, alarms and health.

pub use kvstore_internal_core::telemetry::{
    Alarm, Alarms, ComponentHealth, Counts, EngineCollector, EntryTimings, Episode, EpisodeSummary,
    ExternalCounters, ExternalGauges, ExternalHistogram, Handles, Health, LogGuard, LogOptions,
    Measurements, Metrics, Observation, Op, OpenResourceGuard, OpenResources, Outcome, Reading,
    ReadingError, RecentRates, ReplicaMetrics, Severity, SlowCall, SlowList, StageTimings, Stages,
    Status, Subject, Timings, Tracer, quantile, resident_memory_bytes,
};

pub use crate::compat::telemetry::*;

/// Built-in alarms, which report problems of a node or its cluster together with a remedy.
pub mod alarms {
    pub use kvstore_internal_core::telemetry::alarms::{
        Alarm, AlarmInputs, Alarms, ScheduledBackups, Severity, TABLE, Trend,
    };
    #[doc(hidden)]
    pub use kvstore_internal_core::telemetry::alarms::{
        AlarmDefinition, DEFINITIONS, ExtendedInputs,
    };

    pub use crate::compat::telemetry_alarms::*;
}

/// Exports the storage engine's statistics as metrics.
pub mod engine {
    pub use kvstore_internal_core::telemetry::engine::{EngineCollector, StatsSource};

    pub use crate::compat::telemetry_engine::*;
}

/// Log deduplication for recurring conditions.
pub mod episodes {
    pub use kvstore_internal_core::telemetry::episodes::{Episode, EpisodeSummary};

    pub use crate::compat::telemetry_episodes::*;
}

/// Server health: named components, and the liveness and readiness states that orchestrators
/// probe.
pub mod health {
    pub use kvstore_internal_core::telemetry::health::{
        Check, ComponentHealth, Health, ReadinessCheck, Status,
    };

    pub use crate::compat::telemetry_health::*;
}

/// Logging setup: writes text or JSON lines to standard output and, optionally, to a file.
pub mod logs {
    pub use kvstore_internal_core::telemetry::logs::{LogFile, LogGuard, LogOptions, init};
}

/// A server's Prometheus metrics: typed handles for recording, and one registry for scraping.
pub mod metrics {
    pub use kvstore_internal_core::telemetry::metrics::{
        Metrics, OnScrape, Op, Operation, Outcome,
    };
}

/// The slow call log: keeps the slowest calls of the last hour with their keys, and logs calls
/// that exceed a threshold.
pub mod slow {
    pub use kvstore_internal_core::telemetry::slow::{FinishedCall, SlowCall, SlowList, Subject};

    pub use crate::compat::telemetry_slow::*;
}

/// Breakdown of write latency by the stages of the Raft log.
pub mod stages {
    pub use kvstore_internal_core::telemetry::stages::{
        EntryTimings, StageTimings, Stages, tell, timed,
    };

    pub use crate::compat::telemetry_stages::*;
}

/// Distributed tracing: head-based sampling of calls, and the `Span`s that a node exports to a
/// collector.
pub mod traces {
    pub use kvstore_internal_core::telemetry::traces::{
        ActiveSpan, AttributeValue, Parent, Span, SpanId, TraceContext, TraceId, Tracer, read_state,
    };

    pub use crate::compat::telemetry_traces::*;

    /// Task-local context of the current call, which supplies the trace id for errors, log lines
    /// and peer messages.
    pub mod current {
        pub use kvstore_internal_core::telemetry::traces::current::{
            Call, InCall, known_trace_id, trace_id, traced,
        };
    }
}
