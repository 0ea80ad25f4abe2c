//! Built-in alarms, which report problems of a node or its cluster together with a remedy.
//!
//! [`table`] defines the alarms. Every few seconds the server collects [`AlarmSignals`] and passes
//! them to [`Alarms::update`]. Raised alarms appear in the log, `kvstore status`, the health
//! endpoint, `kvstore_alarms` and `AdminService.Observe`.
//!
//! To avoid flapping, an alarm is raised only after its condition has held for some time, and
//! clears only after the condition has been false for [`CLEAR_AFTER`]. Thresholds also have hysteresis:
//! for example, `disk_full` clears only when free space is somewhat above the level that raised it.

mod table;
mod trend;

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

pub use self::table::{AlarmDefinition, DEFINITIONS};
pub use self::table::{AlarmSignals, ScheduledBackups};
pub use self::trend::Trend;
use super::Episode;

/// How long a condition must be false before its alarm clears.
const CLEAR_AFTER: Duration = Duration::from_secs(10);

/// Maximum length of an alarm's text in characters, because the text may quote external errors.
const TEXT_CHARS_MAX: usize = 300;

/// How soon an operator has to act, with the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// An operator must act immediately.
    Page,
    /// An operator should act within days.
    Warn,
}

impl Severity {
    /// Returns the machine-readable name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Warn => "warn",
        }
    }
}

/// A raised alarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarm {
    /// The stable name.
    pub name: &'static str,
    /// How soon an operator has to act.
    pub severity: Severity,
    /// Describes the problem, in a clause without a final period or control characters.
    pub text: String,
    /// Describes how to fix the problem, in the same format as `text`.
    pub remedy: &'static str,
}

/// The state of all alarms on one node.
#[derive(Debug)]
pub struct Alarms(Vec<AlarmState>);

/// The state of one alarm.
#[derive(Debug)]
struct AlarmState {
    /// When the condition became true, or `None` if it is false.
    since: Option<Instant>,
    raised: Episode,
    text: String,
}

impl Default for Alarms {
    fn default() -> Self {
        let new = |_: &AlarmDefinition| AlarmState {
            since: None,
            raised: Episode::new(CLEAR_AFTER),
            text: String::new(),
        };
        Self(DEFINITIONS.iter().map(new).collect())
    }
}

impl Alarms {
    /// Returns the names of all alarms with their severities.
    pub fn names() -> impl Iterator<Item = (&'static str, Severity)> {
        DEFINITIONS.iter().map(|row| (row.name, row.severity))
    }

    /// Evaluates all alarms against `inputs`, and logs those that are raised or cleared. Returns
    /// the active alarms, with the most urgent first.
    pub fn update(&mut self, inputs: &AlarmSignals, now: Instant) -> Vec<Alarm> {
        for (row, alarm) in DEFINITIONS.iter().zip(&mut self.0) {
            alarm.look(row, inputs, now);
        }

        let raised = DEFINITIONS.iter().zip(&self.0).filter(|(_, alarm)| alarm.raised.is_open());
        let mut raised: Vec<_> = raised
            .map(|(row, alarm)| Alarm {
                name: row.name,
                severity: row.severity,
                text: alarm.text.clone(),
                remedy: row.remedy,
            })
            .collect();
        raised.sort_by_key(|alarm| alarm.severity);
        raised
    }
}

impl AlarmState {
    fn look(&mut self, row: &AlarmDefinition, inputs: &AlarmSignals, now: Instant) {
        let is_raised = self.raised.is_open();
        let AlarmDefinition { name, remedy, .. } = row;
        let Some(text) = (row.condition)(inputs, is_raised) else {
            self.since = None;
            if let Some(ended) = self.raised.unmet_at(now) {
                let seconds = ended.lasted.as_secs();
                tracing::info!(alarm = name, seconds, "alarm cleared: {}", self.text);
            }
            return;
        };
        let visible = |c: char| if c.is_control() { ' ' } else { c };
        self.text = text.chars().map(visible).take(TEXT_CHARS_MAX).collect();
        let since = *self.since.get_or_insert(now);
        let is_due = is_raised || now.duration_since(since) >= row.after;
        if is_due && self.raised.met_at(now) {
            match row.severity {
                Severity::Page => tracing::error!(alarm = name, "{}; {remedy}", self.text),
                Severity::Warn => tracing::warn!(alarm = name, "{}; {remedy}", self.text),
            }
        }
    }
}
