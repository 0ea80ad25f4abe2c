//! Schedules operations for closed-loop and open-loop load, avoiding coordinated omission.
//!
//! In a closed loop, an operation is due whenever a slot is free. In an open loop, operations
//! are due at fixed times, regardless of the server's speed. Latency is measured from when an
//! operation was **due**, not from when it was sent. Otherwise, a server stall would be missing
//! from the latency of every operation queued behind it.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The longest that a worker sleeps, so that it notices an interrupt even if nothing is due.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Approximate limit on the number of entries that `Schedule::overdue` returns. If more operations
/// than this are overdue, each entry represents several consecutive operations.
const OVERDUE_GROUPS_MAX: u64 = 10_000;

/// What a worker should do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextStep {
    /// Start an operation that was due at this time.
    Since(Instant),
    /// Wait, because no operation may start before this time.
    At(Instant),
    /// Stop starting operations, because the schedule has ended.
    Over,
}

/// The schedule of one worker.
#[derive(Debug, Clone)]
pub(super) struct Schedule<'a> {
    began: Instant,
    ends: Instant,
    /// This worker's share of the request rate in an open loop; `None` in a closed loop.
    pace: Option<Pace>,
    issued: u64,
    stop: &'a AtomicBool,
}

/// One worker's share of the total rate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Pace {
    /// Operations per second, across all workers.
    pub(super) rate: f64,
    /// The zero-based index of this worker.
    pub(super) lane: u64,
    /// The number of workers.
    pub(super) lanes: u64,
}

impl Pace {
    /// Returns when this worker's operation `number` is due, relative to the start. Operations are
    /// assigned to workers round-robin.
    #[expect(clippy::cast_precision_loss, reason = "a run has far less than 2^53 operations")]
    fn offset(&self, number: u64) -> Duration {
        Duration::from_secs_f64((self.lane + number * self.lanes) as f64 / self.rate)
    }
}

impl<'a> Schedule<'a> {
    pub(super) fn new(
        began: Instant,
        duration: Duration,
        pace: Option<Pace>,
        stop: &'a AtomicBool,
    ) -> Self {
        Self { began, ends: began + duration, pace, issued: 0, stop }
    }

    /// Returns the time at which the worker stops starting operations.
    pub(super) fn ends(&self) -> Instant {
        self.ends
    }

    /// Returns what the worker should do at `now`. If an operation is due, the schedule counts it
    /// as issued, so the caller must start it.
    pub(super) fn next(&mut self, now: Instant) -> NextStep {
        if now >= self.ends || self.stop.load(Ordering::Relaxed) {
            return NextStep::Over;
        }
        let Some(pace) = self.pace else { return NextStep::Since(now) };
        let due = self.began + pace.offset(self.issued);
        if due > now {
            return NextStep::At(due.min(self.ends).min(now + INTERRUPT_POLL_INTERVAL));
        }
        self.issued += 1;
        NextStep::Since(due)
    }

    /// Returns how long the overdue operations have waited, as (wait time, number of operations)
    /// pairs. An operation is overdue if it was due before `now` but was never issued. If there are
    /// very many, consecutive operations share one pair.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a run has far less than 2^53 operations, and the count is not negative"
    )]
    pub(super) fn overdue(&self, now: Instant) -> Vec<(Duration, u64)> {
        let Some(pace) = self.pace else { return Vec::new() };
        let until = now.min(self.ends);
        let passed = until.saturating_duration_since(self.began).as_secs_f64();
        let due = ((passed * pace.rate - pace.lane as f64) / pace.lanes as f64).ceil() as u64;
        let step = (due.saturating_sub(self.issued) / OVERDUE_GROUPS_MAX).max(1);
        let groups = (self.issued..due).step_by(usize::try_from(step).unwrap_or(usize::MAX));
        groups
            .map(|first| {
                let wait = until.saturating_duration_since(self.began + pace.offset(first));
                (wait, step.min(due - first))
            })
            .collect()
    }
}

/// A timer with microsecond precision on Linux, because Tokio's timers only have millisecond
/// resolution.
pub(super) struct Timer {
    #[cfg(target_os = "linux")]
    timer: tokio::io::unix::AsyncFd<std::os::fd::OwnedFd>,
}

#[cfg(target_os = "linux")]
impl Timer {
    pub(super) fn new() -> std::io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        #[expect(
            deprecated,
            reason = "its successor is unsafe for the sake of types that may change their descriptor, which `OwnedFd` never does"
        )]
        let timer = tokio::io::unix::AsyncFd::new(timer)?;
        Ok(Self { timer })
    }

    /// Waits until `at`. May return early if the future of an earlier call was dropped before it
    /// completed.
    pub(super) fn until(&self, at: Instant) -> impl Future<Output = ()> + use<'_> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
        // A zero duration would disarm the timer.
        let left = at.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1));
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec::try_from(left).unwrap_or_default(),
        };
        let armed = timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once);
        async move {
            if armed.is_err() {
                tokio::time::sleep_until(at.into()).await;
                return;
            }
            if let Ok(mut ready) = self.timer.readable().await {
                let _ = rustix::io::read(&self.timer, &mut [0_u8; 8]);
                ready.clear_ready();
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
impl Timer {
    pub(super) fn new() -> std::io::Result<Self> {
        Ok(Self {})
    }

    /// Waits until `at`, with millisecond precision.
    pub(super) fn until(&self, at: Instant) -> impl Future<Output = ()> + use<'_> {
        tokio::time::sleep_until(at.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_closed_loop_is_due_at_once_until_its_end() {
        let stop = AtomicBool::new(false);
        let began = Instant::now();
        let mut schedule = Schedule::new(began, SECOND, None, &stop);
        assert_eq!(schedule.next(began), NextStep::Since(began));
        assert_eq!(schedule.next(began + SECOND / 2), NextStep::Since(began + SECOND / 2));
        assert_eq!(schedule.next(began + SECOND), NextStep::Over);
        assert_eq!(schedule.overdue(began + SECOND), []);
    }

    #[test]
    fn open_loop_keeps_due_times_when_polled_late() {
        let stop = AtomicBool::new(false);
        let began = Instant::now();
        let pace = |lane| Some(Pace { rate: 100.0, lane, lanes: 2 });
        let mut schedule = Schedule::new(began, SECOND, pace(0), &stop);
        let mut second = Schedule::new(began, SECOND, pace(1), &stop);
        assert_eq!(schedule.next(began), NextStep::Since(began));
        assert_eq!(schedule.next(began), NextStep::At(began + Duration::from_millis(20)));
        assert_eq!(second.next(began), NextStep::At(began + Duration::from_millis(10)));
        // The server stalls for 100 ms. Operations that were due meanwhile keep their due times.
        let now = began + Duration::from_millis(100);
        for millis in [20, 40, 60, 80, 100] {
            assert_eq!(schedule.next(now), NextStep::Since(began + Duration::from_millis(millis)));
        }
        assert_eq!(schedule.next(now), NextStep::At(began + Duration::from_millis(120)));
    }

    #[test]
    fn unsent_operations_are_reported_with_their_wait() {
        let stop = AtomicBool::new(false);
        let began = Instant::now();
        let pace = Some(Pace { rate: 10.0, lane: 0, lanes: 1 });
        let mut schedule = Schedule::new(began, SECOND, pace, &stop);
        assert!(matches!(schedule.next(began), NextStep::Since(_)));
        let overdue = schedule.overdue(began + SECOND * 3);
        let waits: Vec<u128> = overdue.iter().map(|(wait, _)| wait.as_millis()).collect();
        assert_eq!(waits, [900, 800, 700, 600, 500, 400, 300, 200, 100]);
        assert!(overdue.iter().all(|&(_, count)| count == 1));
        // With a large backlog, each returned entry represents several overdue operations, but
        // every operation is still counted.
        let pace = Some(Pace { rate: 1e7, lane: 3, lanes: 7 });
        let overdue = Schedule::new(began, SECOND, pace, &stop).overdue(began + SECOND);
        let all: u64 = overdue.iter().map(|&(_, count)| count).sum();
        assert!(all.abs_diff(10_000_000 / 7) <= 1, "{all}");
        assert!(overdue.len() < 11_000);
    }

    #[test]
    fn interrupt_ends_the_schedule() {
        let stop = AtomicBool::new(true);
        let mut schedule = Schedule::new(Instant::now(), SECOND, None, &stop);
        assert_eq!(schedule.next(Instant::now()), NextStep::Over);
    }

    #[tokio::test]
    async fn timer_waits_until_its_deadline_and_can_be_cancelled() {
        let timer = Timer::new().expect("the system has timers");
        drop(timer.until(Instant::now() + Duration::from_hours(1)));
        let at = Instant::now() + Duration::from_millis(3);
        while Instant::now() < at {
            timer.until(at).await;
        }
        timer.until(at).await;
    }
}
