//! Telemetry: metrics, logs, traces, alarms and health.
//!
//! This module only holds the data, which `monitoring` serves under `/actuator`. Each server owns
//! its [`Metrics`], [`Health`] and [`Tracer`]. Only the logger is global to the process.

pub mod alarms;
pub mod engine;
pub mod episodes;
pub mod health;
pub mod logs;
pub mod metrics;
pub mod registration;
pub mod slow;
pub mod stages;
pub mod traces;

mod checks;
mod external;
mod indexes;
mod observation;
mod open_resources;
mod process;
mod render;
mod replicas;
mod timings;

pub use alarms::{Alarm, Alarms, Severity};
pub use engine::EngineCollector;
pub use episodes::{Episode, EpisodeSummary};
pub use external::{ExternalCounters, ExternalGauges, ExternalHistogram};
pub use health::{ComponentHealth, Health, Status};
pub use logs::{LogGuard, LogOptions};
pub use metrics::{Metrics, Outcome};
pub use observation::{Counts, Observation, RecentRates, quantile};
pub use open_resources::{OpenResourceGuard, OpenResources};
pub use process::{Handles, resident_memory_bytes};
pub use render::{Measurements, Reading, ReadingError};
pub use replicas::ReplicaMetrics;
pub use slow::{SlowCall, SlowList, Subject};
pub use stages::{EntryTimings, StageTimings, Stages};
pub use timings::Timings;
pub use traces::Tracer;
