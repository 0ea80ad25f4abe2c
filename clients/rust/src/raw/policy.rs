//! When a call may be retried, and the delay before each retry.

use std::time::Duration;

use super::Failure;
use super::bandwidth::BYTES_PER_SECOND_MIN;

/// Maximum number of retries after the first attempt.
const RETRIES_MAX: u32 = 10;

/// Maximum backoff before the first retry. It doubles with each retry.
const WAIT_FIRST: Duration = Duration::from_millis(50);

/// Maximum backoff between two attempts.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Timeout for calls that may take minutes.
const LONG_TIMEOUT: Duration = Duration::from_mins(5);

/// The retry and deadline policy of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallPolicy {
    pub(super) repeat: RetryCondition,
    /// Total timeout across all attempts.
    pub(super) timeout: Option<Duration>,
    /// Whether the deadline is sent to the node. False for streams, which the node would end at the
    /// deadline.
    pub(super) sends_deadline: bool,
    /// Whether the call uses a connection for streams.
    pub(super) is_stream: bool,
    /// Whether an attempt may be duplicated. The duplicate may arrive after the call has returned.
    pub(super) may_hedge: bool,
    /// The size of the request, or 0 if the client has no send window.
    pub(super) request_bytes: usize,
}

/// When a failed call may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryCondition {
    /// Retry on any transient failure, because a read has no side effects.
    Read,
    /// Retry on any transient failure, because the request id makes the write idempotent.
    Write,
    /// Retry only if the call was definitely not applied.
    Unsent,
    Never,
}

impl CallPolicy {
    const fn new(repeat: RetryCondition, timeout: Option<Duration>) -> Self {
        Self {
            repeat,
            timeout,
            sends_deadline: true,
            is_stream: false,
            may_hedge: false,
            request_bytes: 0,
        }
    }

    pub(crate) const fn read(timeout: Duration) -> Self {
        Self { may_hedge: true, ..Self::new(RetryCondition::Read, Some(timeout)) }
    }

    /// Policy for an idempotent write.
    pub(crate) const fn write(timeout: Duration) -> Self {
        Self::new(RetryCondition::Write, Some(timeout))
    }

    /// Policy for a write whose late duplicate cannot undo later writes, for example because it has a
    /// request id.
    pub(crate) const fn hedged_write(timeout: Duration) -> Self {
        Self { may_hedge: true, ..Self::write(timeout) }
    }

    /// Policy for a mutation without a request id.
    pub(crate) const fn mutation(timeout: Duration) -> Self {
        Self::new(RetryCondition::Unsent, Some(timeout))
    }

    /// Policy for a mutation without a request id that may take hours.
    pub(crate) const fn unbounded(_: Duration) -> Self {
        Self { sends_deadline: false, ..Self::new(RetryCondition::Unsent, None) }
    }

    /// Policy for an idempotent mutation that may take minutes.
    pub(crate) const fn slow_write(_: Duration) -> Self {
        Self { sends_deadline: false, ..Self::new(RetryCondition::Write, Some(LONG_TIMEOUT)) }
    }

    /// Policy for one call of a long-running mutation, such as a range delete. The node may do only
    /// part of the work, and the caller then sends another request for the rest.
    pub(crate) const fn part() -> Self {
        Self { sends_deadline: false, ..Self::new(RetryCondition::Unsent, Some(LONG_TIMEOUT)) }
    }

    pub(crate) const fn once(timeout: Duration) -> Self {
        Self::new(RetryCondition::Never, Some(timeout))
    }

    /// Policy for opening a stream.
    pub(crate) const fn stream(timeout: Duration) -> Self {
        Self { sends_deadline: false, ..Self::new(RetryCondition::Read, Some(timeout)) }
    }

    /// False for calls that ask one particular node about itself.
    pub(super) fn fails_over(self) -> bool {
        self.repeat != RetryCondition::Never
    }

    pub(super) const fn is_change(self) -> bool {
        matches!(self.repeat, RetryCondition::Write | RetryCondition::Unsent)
    }

    /// Returns the delay before a large write is retried beyond [`RETRIES_MAX`], because a backlog on
    /// a narrow link can outlast those retries. The write's timeout still applies.
    pub(super) fn overload_delay(self, failure: &Failure) -> Option<Duration> {
        let is_large_write =
            self.repeat == RetryCondition::Write && self.request_bytes >= BYTES_PER_SECOND_MIN;
        (is_large_write && failure.reason == "OVERLOADED")
            .then(|| WAIT_MAX.max(failure.retry_after.unwrap_or_default()))
    }

    pub(super) fn allows_retry(self, failure: &Failure) -> bool {
        let again = match self.repeat {
            RetryCondition::Read | RetryCondition::Write => true,
            RetryCondition::Unsent => !failure.maybe_applied,
            RetryCondition::Never => false,
        };
        again
            && (failure.is_transient()
                || (self.is_change() && failure.is_timeout() && failure.maybe_applied))
    }
}

/// Exponential backoff. Full jitter keeps clients that failed together from retrying together.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    retries: u32,
}

impl Backoff {
    /// Returns the delay before the next attempt, which is at least the retry delay that the node
    /// requested. Returns `None` when the retries are exhausted.
    pub(crate) fn next(&mut self, failure: &Failure) -> Option<Duration> {
        if self.retries == RETRIES_MAX {
            return None;
        }
        let most = WAIT_MAX.min(WAIT_FIRST * (1 << self.retries));
        self.retries += 1;
        let random = most.mul_f64(rand::random_range(0.0..=1.0));
        Some(random.max(failure.retry_after.unwrap_or_default()))
    }
}
