//! The stored form of a job. No I/O.
//!
//! | Key | Contents |
//! |---|---|
//! | `.queues/NAME/jobs/TIME-ID` | A [`JobDocument`] that is due at `TIME` |
//! | `.queues/NAME/dead/TIME-ID` | A job that became a dead letter at `TIME` |
//!
//! `TIME` has 19 digits of nanoseconds since 1970, and `ID` 32 hex digits. A claim keeps the key, and
//! rewrites two numbers of the document. It therefore adds no data, and a full tenant can empty its queue.

use std::fmt;

use kvstore_core::command::Condition;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, Value};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::router::Name;
use crate::router::records::{has_number, key};

/// The prefix of all queues' keys.
pub const QUEUES_ROOT: &str = ".queues/";

/// The most bytes that a document adds to its job's value.
pub const ENVELOPE_BYTES: usize = 4 << 10;

/// JSON escapes a byte to at most six, so an error of this length fits into [`ENVELOPE_BYTES`].
pub(super) const ERROR_BYTES_MAX: usize = 512;

pub(super) const NANOS_PER_MILLI: u64 = 1_000_000;

/// Repeated failures double the backoff up to this many seconds.
const BACKOFF_DOUBLED_MAX: u64 = 3_600;

/// Returns the prefix of all keys of `queue`.
pub fn queue_prefix(queue: &Name) -> String {
    format!("{QUEUES_ROOT}{queue}/")
}

/// A part of a queue's keys.
#[derive(Debug, Clone, Copy)]
pub(super) enum Folder {
    Jobs,
    Dead,
}

impl Folder {
    pub(super) fn prefix(self, queue: &Name) -> String {
        queue_prefix(queue) + if matches!(self, Self::Jobs) { "jobs/" } else { "dead/" }
    }

    pub(super) fn key(self, queue: &Name, job: JobKey) -> Key {
        key(format!("{}{job}", self.prefix(queue)))
    }
}

/// Identifies a job in all of its deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(pub(super) u128);

impl JobId {
    pub fn parse(text: &str) -> Option<Self> {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let text = Some(text).filter(|it| it.len() == 32 && it.bytes().all(is_digit))?;
        u128::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

/// The last segment of a job's key. It has the same order as its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobKey {
    pub(super) time_ns: u64,
    pub(super) id: JobId,
}

impl JobKey {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (time, id) = text.split_once('-')?;
        let time =
            Some(time).filter(|it| it.len() == 19 && it.bytes().all(|it| it.is_ascii_digit()));
        Some(Self { time_ns: time?.parse().ok()?, id: JobId::parse(id)? })
    }

    /// Returns the text that sorts before all keys of `time_ms` and later, and after all others.
    pub(super) fn bound(time_ms: u64) -> String {
        format!("{:019}", time_ms * NANOS_PER_MILLI)
    }

    pub(super) const fn time_ms(self) -> u64 {
        self.time_ns / NANOS_PER_MILLI
    }
}

impl fmt::Display for JobKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:019}-{}", self.time_ns, self.id)
    }
}

/// The value of a job's key. Times are milliseconds since 1970.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct JobDocument<'a> {
    pub(super) deliveries: u32,
    /// The time of the key until a worker claims the job, and then the end of the claim.
    pub(super) visible_at: u64,
    pub(super) max_deliveries: u32,
    /// The first backoff, in seconds.
    pub(super) backoff: u32,
    pub(super) enqueued_at: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) last_error: String,
    #[serde(borrow)]
    pub(super) value: &'a RawValue,
}

/// Whether a worker may claim a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Availability {
    Due,
    Delayed { until_ms: u64 },
    Claimed { until_ms: u64 },
}

impl<'a> JobDocument<'a> {
    /// Returns `None` if a user has stored something else under a job's key.
    pub(super) fn decode(value: &'a Value) -> Option<Self> {
        let Value::Json(text) = value else { return None };
        // serde also reads a struct from an array, which a claim could not patch.
        text.trim_ascii_start().starts_with(b"{").then(|| serde_json::from_slice(text).ok())?
    }

    pub(super) fn encode(&self) -> Value {
        Value::Json(serde_json::to_vec(self).expect("a job is serializable").into())
    }

    pub(super) const fn availability(&self, key: JobKey, now_ms: u64) -> Availability {
        let until_ms = self.visible_at;
        // A job without a delay is due even if the clock of the node that enqueued it is ahead.
        if until_ms <= now_ms || until_ms == self.enqueued_at {
            Availability::Due
        } else if until_ms == key.time_ms() {
            Availability::Delayed { until_ms }
        } else {
            Availability::Claimed { until_ms }
        }
    }

    pub(super) const fn is_exhausted(&self) -> bool {
        self.deliveries >= self.max_deliveries
    }

    /// Returns the seconds for which the job waits if its current delivery fails.
    pub(super) fn next_backoff(&self) -> u64 {
        let first = u64::from(self.backoff);
        (first << self.deliveries.saturating_sub(1).min(16)).min(first.max(BACKOFF_DOUBLED_MAX))
    }
}

/// One delivery of a job. Its text is `QUEUE/TIME-ID/DELIVERY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    pub(super) queue: Name,
    pub(super) job: JobKey,
    pub(super) delivery: u32,
}

impl Claim {
    /// # Errors
    ///
    /// INVALID_TOKEN.
    pub fn parse(text: &str) -> Result<Self> {
        let parse = || {
            let (queue, rest) = text.split_once('/')?;
            let (job, delivery) = rest.split_once('/')?;
            let delivery = delivery.parse().ok().filter(|number| *number > 0)?;
            Some(Self {
                queue: Name::new(queue, "claim").ok()?,
                job: JobKey::parse(job)?,
                delivery,
            })
        };
        parse().ok_or_else(|| {
            let message =
                "the claim is malformed; pass the claim of a job from ClaimJobs unchanged";
            Error::new(Reason::InvalidToken, message).with("field", "claim")
        })
    }

    pub const fn queue(&self) -> &Name {
        &self.queue
    }

    /// Returns the job's key.
    pub fn key(&self) -> Key {
        Folder::Jobs.key(&self.queue, self.job)
    }

    /// Returns the condition that holds until the job is finished, failed or claimed again.
    pub fn condition(&self) -> Condition {
        has_number(self.key(), "/deliveries", self.delivery.into())
    }

    /// Returns the error for a claim whose condition has failed.
    pub fn lost(&self) -> Error {
        let message = format!(
            "the claim on job {} has ended, because the job was finished, has failed or was delivered again; nothing was changed",
            self.job.id
        );
        Error::new(Reason::ClaimLost, message).with("claim", self)
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}/{}", self.queue, self.job, self.delivery)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STORED: &str = r#"{"deliveries":3,"visibleAt":9000,"maxDeliveries":10,"backoff":5,"enqueuedAt":1000,"lastError":"x","value":{"a": 1.0}}"#;

    #[test]
    fn document_keeps_its_format_and_the_bytes_of_its_value() {
        let stored = Value::Json(STORED.into());
        assert_eq!(JobDocument::decode(&stored).expect("valid").encode(), stored);
        assert!(JobDocument::decode(&Value::Json(r#"[0,1,2,3,4,"",5]"#.into())).is_none());
    }

    #[test]
    fn backoff_doubles_up_to_an_hour_or_its_start() {
        let stored = Value::Json(STORED.into());
        for (backoff, deliveries, expected) in
            [(5, 1, 5), (5, 3, 20), (5, 1_000, 3_600), (86_400, 9, 86_400), (0, 9, 0)]
        {
            let job =
                JobDocument { deliveries, backoff, ..JobDocument::decode(&stored).expect("valid") };
            assert_eq!(job.next_backoff(), expected);
        }
    }

    #[test]
    fn largest_envelope_is_within_its_limit() {
        let stored = Value::Json(STORED.into());
        let last_error = "\u{1}".repeat(ERROR_BYTES_MAX);
        let job = JobDocument { last_error, ..JobDocument::decode(&stored).expect("valid") };
        assert!(job.encode().bytes().len() + 100 < ENVELOPE_BYTES);
    }

    proptest! {
        #[test]
        fn claims_round_trip_and_keys_sort_like_their_text(
            left in (0..10u64.pow(19), any::<u128>()),
            right in (0..10u64.pow(19), any::<u128>()),
            noise in "[a/0-9-]{0,60}",
        ) {
            let [left, right] = [left, right].map(|(time_ns, id)| JobKey { time_ns, id: JobId(id) });
            prop_assert_eq!(left.cmp(&right), left.to_string().cmp(&right.to_string()));

            let claim = Claim { queue: Name::new("a.b", "queue").expect("valid"), job: left, delivery: 7 };
            prop_assert_eq!(Claim::parse(&claim.to_string()).ok(), Some(claim));
            prop_assert!(Claim::parse(&noise).is_err());
        }
    }
}
