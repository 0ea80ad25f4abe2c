//! Limits the work and time of a measurement. One unit of work is the scan of a small row.

use std::time::Duration;

use kvstore_storage::engine::RangeSize;
use tokio::time::Instant;

/// The work of opening a scan, or of reading the engine's statistics.
pub(super) const SEEK_WORK: u64 = 100;

/// Reading this many bytes is one unit of work.
const BYTES_PER_UNIT: u64 = 256;

/// The limits of one request to a node. A call makes at most two requests in sequence.
const REQUEST_WORK: u64 = 3_000_000;
const REQUEST_TIME: Duration = Duration::from_millis(350);

/// The time limit applies only after this much work, so that a busy node still counts small ranges.
const GUARANTEED_WORK: u64 = 200_000;

/// Returns the work of scanning rows of this size.
pub(super) const fn scan_work(size: RangeSize) -> u64 {
    size.entries.saturating_add(size.bytes / BYTES_PER_UNIT)
}

/// Returns `value * part / whole`, rounded. A `whole` of 0 counts as 1.
pub(super) fn scale(value: u64, part: u64, whole: u64) -> u64 {
    let whole = u128::from(whole.max(1));
    u64::try_from((u128::from(value) * u128::from(part) + whole / 2) / whole).unwrap_or(u64::MAX)
}

/// The work and time that a step may use.
pub(super) struct Allowance {
    spent: u64,
    guaranteed: u64,
    work_max: u64,
    until: Instant,
}

impl Allowance {
    pub(super) fn of_request() -> Self {
        let until = Instant::now() + REQUEST_TIME;
        Self { spent: 0, guaranteed: GUARANTEED_WORK, work_max: REQUEST_WORK, until }
    }

    /// Allows `work`, however long it takes.
    pub(super) fn of_work(work: u64) -> Self {
        Self { spent: 0, guaranteed: work, work_max: work, until: Instant::now() }
    }

    /// Returns `part / whole` of what is left. The caller then spends what the share has spent.
    pub(super) fn share(&self, part: u64, whole: u64) -> Self {
        assert!(part <= whole, "a share is at most the whole");

        let now = Instant::now();
        let micros = self.until.saturating_duration_since(now).as_micros();
        let micros = u64::try_from(micros).expect("at most the time of a request");
        Self {
            spent: 0,
            guaranteed: scale(self.guaranteed.saturating_sub(self.spent), part, whole),
            work_max: scale(self.left(), part, whole),
            until: now + Duration::from_micros(scale(micros, part, whole)),
        }
    }

    pub(super) const fn spend(&mut self, work: u64) {
        self.spent = self.spent.saturating_add(work);
    }

    pub(super) const fn spent(&self) -> u64 {
        self.spent
    }

    pub(super) const fn left(&self) -> u64 {
        self.work_max.saturating_sub(self.spent)
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.spent >= self.guaranteed && (self.left() == 0 || Instant::now() >= self.until)
    }
}
