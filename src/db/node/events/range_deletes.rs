//! The events of range deletes.
//!
//! A request is recorded before it deletes a key, and updated when it ends, so that its time is
//! known even if its node crashes halfway. A client repeats a request that ran out of time, possibly
//! on another node. A listing merges such a series into one event with the first request's time.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::retention::RetentionClass;
use super::{Event, EventQueue};

/// A request continues an incomplete one if it begins at most this long after that one ended.
const RETRY_WINDOW_MS: u64 = 10_000;

/// How a range delete ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeleteOutcome {
    /// The request is still running, or its node crashed.
    Unknown,
    Complete,
    /// The request failed or its client disconnected, possibly after some keys were deleted.
    Interrupted,
    /// The request failed without deleting a key.
    Failed,
}

impl DeleteOutcome {
    const fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Complete => "complete",
            Self::Interrupted => "interrupted",
            Self::Failed => "failed",
        }
    }
}

/// The progress of one range delete request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RangeDelete {
    /// A hash of the user and the bounds, because the event may have only the start of each bound.
    series: u64,
    /// The time at which the request ended, or else its deadline.
    until_ms: u64,
    deleted: u64,
    outcome: DeleteOutcome,
}

impl EventQueue {
    /// Records that the range delete `event` begins now, and runs for at most `limit`. Requests with
    /// the same user and bounds must have the same `series`.
    pub fn begin_range_delete(&self, event: &mut Event, series: u64, limit: Duration) {
        self.stamp(event);

        let until_ms = self.now().saturating_add(limit).as_millis();
        let outcome = DeleteOutcome::Unknown;
        event.range_delete = Some(RangeDelete { series, until_ms, deleted: 0, outcome });
        self.push(event.clone());
    }

    /// Records the end of the range delete `event`.
    pub fn end_range_delete(&self, mut event: Event, deleted: u64, outcome: DeleteOutcome) {
        let until_ms = self.now().as_millis();
        event.range_delete =
            event.range_delete.map(|begun| RangeDelete { until_ms, deleted, outcome, ..begun });
        event.revision += 1;
        self.push(event);
    }
}

/// The requests of one range delete, or a single event of another kind.
pub(super) struct EventSeries<'a> {
    /// At least one event, oldest first.
    pub(super) events: Vec<&'a Event>,
    /// The combined progress of the requests.
    pub(super) total: Option<RangeDelete>,
}

/// Groups the requests that continue each other. `events` must be sorted by time.
pub(super) fn group(events: &[Event]) -> Vec<EventSeries<'_>> {
    let mut groups: Vec<EventSeries<'_>> = Vec::with_capacity(events.len());
    let mut latest_of_series = BTreeMap::new();
    for event in events {
        if let Some(request) = event.range_delete {
            if let Some(&position) = latest_of_series.get(&request.series)
                && let EventSeries { events: requests, total: Some(total) } = &mut groups[position]
                && total.is_continued_at(event.time_ms)
            {
                total.add(request);
                requests.push(event);
                continue;
            }
            latest_of_series.insert(request.series, groups.len());
        }
        groups.push(EventSeries { events: vec![event], total: event.range_delete });
    }
    groups
}

/// Merges each series of range deletes into its first event, and describes it. `events` must be
/// sorted by time.
pub(super) fn summarize(events: &[Event]) -> Vec<Event> {
    let merge = |series: EventSeries<'_>| {
        let first = Event { range_delete: series.total, ..series.events[0].clone() };
        describe(first, series.events.len())
    };
    group(events).into_iter().map(merge).collect()
}

impl RangeDelete {
    /// Returns the class of a single request.
    pub(super) fn class(self) -> RetentionClass<'static> {
        match self.outcome {
            DeleteOutcome::Unknown | DeleteOutcome::Interrupted => RetentionClass::UnfinishedDelete,
            DeleteOutcome::Complete | DeleteOutcome::Failed => {
                self.counted_class().unwrap_or(RetentionClass::EmptyDelete)
            }
        }
    }

    /// Returns the class for the number of deleted keys, unless that number is 0.
    pub(super) fn counted_class(self) -> Option<RetentionClass<'static>> {
        self.deleted.checked_ilog10().map(RetentionClass::Delete)
    }

    const fn is_continued_at(&self, time_ms: u64) -> bool {
        matches!(self.outcome, DeleteOutcome::Unknown | DeleteOutcome::Interrupted)
            && time_ms <= self.until_ms.saturating_add(RETRY_WINDOW_MS)
    }

    fn add(&mut self, next: Self) {
        self.deleted += next.deleted;
        self.until_ms = next.until_ms;
        if next.outcome != DeleteOutcome::Failed {
            self.outcome = next.outcome;
        }
    }
}

fn describe(mut event: Event, requests: usize) -> Event {
    let Some(RangeDelete { deleted, outcome, .. }) = event.range_delete else { return event };
    let keys = if deleted == 1 { "1 key".to_owned() } else { format!("{deleted} keys") };

    // An interrupted request does not count the keys of its last commands.
    event.text = match outcome {
        DeleteOutcome::Complete if requests == 1 => format!("deleted {keys}"),
        DeleteOutcome::Complete => format!("deleted at least {keys} in {requests} requests"),
        DeleteOutcome::Interrupted => format!("deleted at least {keys} and was interrupted"),
        DeleteOutcome::Failed => "failed without deleting a key".to_owned(),
        DeleteOutcome::Unknown => "began deleting keys and has not reported its end".to_owned(),
    };
    event.with("deleted", deleted).with("requests", requests).with("outcome", outcome.name())
}

#[cfg(test)]
mod tests {
    use super::DeleteOutcome::{Complete, Failed, Interrupted, Unknown};
    use super::*;

    /// Summarizes requests of one second, each given by its start, series and outcome.
    fn summary(requests: &[(u64, u64, DeleteOutcome)]) -> Vec<String> {
        let event = |&(second, series, outcome): &(u64, u64, DeleteOutcome)| {
            let time_ms = second * 1_000;
            let deleted = if matches!(outcome, Complete | Interrupted) { 10 } else { 0 };
            let request = RangeDelete { series, until_ms: time_ms + 1_000, deleted, outcome };
            Event { time_ms, range_delete: Some(request), ..Event::default() }
        };
        let events = summarize(&requests.iter().map(event).collect::<Vec<_>>());
        events.iter().map(|event| format!("{}: {}", event.time_ms / 1_000, event.text)).collect()
    }

    #[test]
    fn retries_are_one_event_with_the_time_of_the_first_request() {
        let requests = [
            (1, 7, Interrupted),
            (2, 8, Complete),
            (9, 7, Failed),
            (18, 7, Unknown),
            (20, 7, Complete),
        ];
        assert_eq!(
            summary(&requests),
            ["1: deleted at least 20 keys in 4 requests", "2: deleted 10 keys"]
        );
    }

    #[test]
    fn separate_deletes_of_one_range_stay_separate() {
        assert_eq!(summary(&[(1, 7, Complete), (2, 7, Complete)]).len(), 2);
        assert_eq!(summary(&[(1, 7, Failed), (2, 7, Complete)]).len(), 2);
        assert_eq!(
            summary(&[(1, 7, Interrupted), (60, 7, Complete)]),
            ["1: deleted at least 10 keys and was interrupted", "60: deleted 10 keys"]
        );
    }
}
