//! Alarms: what is wrong with a node or its cluster, and what to do about it.
//!
//! [`table`] has all of them. The server gathers the [`AlarmInputs`] of a moment and hands them to
//! [`Alarms::look`] every few seconds. One that is raised feeds the log, `kvstore status`, health,
//! `kvstore_alarms` and `AdminService.Observe`.
//!
//! An alarm is raised once its condition has held for a while. It is over when the condition has
//! not held for [`CALM`]. Limits have a distance: a disk that is full needs a little more room than
//! before until it is not.

mod table;
mod trend;

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

#[doc(hidden)]
pub use self::table::{AlarmDefinition, TABLE};
pub use self::table::{AlarmInputs, ScheduledBackups};
pub use self::trend::Trend;
use super::Episode;
pub use crate::compat::telemetry_alarms::*;

/// Time without its condition after which an alarm is over.
const CALM: Duration = Duration::from_secs(10);

/// Longest text of an alarm, in characters. Errors of other programs may be in it.
const TEXT_CHARS_MAX: usize = 300;

/// How soon somebody has to act. The most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Now.
    Page,
    /// Within days.
    Warn,
}

impl Severity {
    /// The word for programs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Warn => "warn",
        }
    }
}

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarm {
    /// A word that never changes.
    pub name: &'static str,
    /// How soon somebody has to act.
    pub severity: Severity,
    /// The facts, in a clause without full stop or control characters.
    pub text: String,
    /// The way to end it, in the same form.
    pub remedy: &'static str,
}

/// The alarms of one node over time.
#[derive(Debug)]
pub struct Alarms(Vec<AlarmState>);

/// One alarm over time.
#[derive(Debug)]
struct AlarmState {
    /// Since when the condition holds.
    since: Option<Instant>,
    raised: Episode,
    text: String,
}

impl Default for Alarms {
    fn default() -> Self {
        let new = |_: &AlarmDefinition| AlarmState {
            since: None,
            raised: Episode::new(CALM),
            text: String::new(),
        };
        Self(TABLE.iter().map(new).collect())
    }
}

impl Alarms {
    /// Returns the names of all alarms with their severities.
    pub fn names() -> impl Iterator<Item = (&'static str, Severity)> {
        TABLE.iter().map(|row| (row.name, row.severity))
    }

    /// Compares `figures` with the table, and logs what begins and what ends. Returns the raised
    /// alarms, the most urgent first.
    pub fn look(&mut self, figures: &AlarmInputs, now: Instant) -> Vec<Alarm> {
        for (row, alarm) in TABLE.iter().zip(&mut self.0) {
            alarm.look(row, figures, now);
        }
        let raised = TABLE.iter().zip(&self.0).filter(|(_, alarm)| alarm.raised.is_open());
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
    fn look(&mut self, row: &AlarmDefinition, figures: &AlarmInputs, now: Instant) {
        let is_raised = self.raised.is_open();
        let AlarmDefinition { name, remedy, .. } = row;
        let Some(text) = (row.condition)(figures, is_raised) else {
            self.since = None;
            if let Some(ended) = self.raised.unmet_at(now) {
                let seconds = ended.lasted.as_secs();
                tracing::info!(alarm = name, seconds, "an alarm is over: {}", self.text);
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
