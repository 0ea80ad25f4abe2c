//! Measures how long a thread runs or sleeps, without the time that it waits for a core.
//!
//! This tells a thread that hangs from one that other processes starve.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// The unit of CPU times in `/proc`, which is independent of the kernel's timer frequency.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// A timer for one thread, which another thread samples periodically.
pub(super) struct ThreadTimer {
    /// The thread's `stat` file, or `None` on a system without `/proc`.
    stat: Option<PathBuf>,
    /// The thread's CPU time at the previous sample.
    cpu_time: Duration,
    elapsed: Duration,
}

impl ThreadTimer {
    /// Starts a timer for the calling thread.
    pub(super) fn start() -> Self {
        let stat = std::fs::canonicalize("/proc/thread-self/stat").ok();
        let status = stat.as_deref().and_then(ThreadStatus::read);
        let cpu_time = status.map_or(Duration::ZERO, |status| status.cpu_time);
        Self { stat, cpu_time, elapsed: Duration::ZERO }
    }

    /// Adds the `interval` since the previous sample, and returns the total time. The interval
    /// counts in full if the thread is asleep, or if its status is unavailable.
    pub(super) fn sample(&mut self, interval: Duration) -> Duration {
        let status = self.stat.as_deref().and_then(ThreadStatus::read);
        self.add(status, interval)
    }

    fn add(&mut self, status: Option<ThreadStatus>, interval: Duration) -> Duration {
        self.elapsed += match status {
            Some(status) if status.is_runnable => status.cpu_time.saturating_sub(self.cpu_time),
            _ => interval,
        };
        self.cpu_time = status.map_or(self.cpu_time, |status| status.cpu_time);
        self.elapsed
    }
}

#[derive(Clone, Copy)]
struct ThreadStatus {
    /// True if the thread is running or waiting for a core.
    is_runnable: bool,
    cpu_time: Duration,
}

impl ThreadStatus {
    fn read(stat: &Path) -> Option<Self> {
        Self::parse(&std::fs::read_to_string(stat).ok()?)
    }

    /// Parses the fields `state`, `utime` and `stime` of `proc_pid_stat(5)`.
    fn parse(stat: &str) -> Option<Self> {
        // The thread's name comes first, and may contain spaces and parentheses.
        let (_, after_name) = stat.rsplit_once(')')?;
        let mut fields = after_name.split_whitespace();

        let is_runnable = fields.next()? == "R";
        let user_ticks: u32 = fields.nth(10)?.parse().ok()?;
        let system_ticks: u32 = fields.next()?.parse().ok()?;
        Some(Self { is_runnable, cpu_time: CLOCK_TICK * (user_ticks + system_ticks) })
    }
}

#[test]
fn timer_counts_running_and_sleeping_but_not_waiting_for_a_core() {
    let mut timer = ThreadTimer { stat: None, cpu_time: Duration::ZERO, elapsed: Duration::ZERO };
    let mut sample = |state: char, user_ticks: u32| {
        let stat = format!("7 (a) b) {state} 1 7 7 0 -1 64 900 0 3 0 {user_ticks} 10 0 0 20 0");
        timer.add(ThreadStatus::parse(&stat), Duration::from_secs(1)).as_millis()
    };

    assert_eq!(sample('R', 80), 900, "busy");
    assert_eq!(sample('R', 80), 900, "starved");
    assert_eq!(sample('S', 80), 1_900, "blocked");
}

#[test]
#[cfg(target_os = "linux")]
fn timer_counts_the_cpu_time_of_a_busy_thread() {
    use rustix::time::{ClockId, clock_gettime};

    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("positive");
    let mut timer = ThreadTimer::start();
    let end = cpu_time() + 10 * CLOCK_TICK;
    while cpu_time() < end {}

    let elapsed = timer.sample(Duration::from_hours(1));
    assert!((5 * CLOCK_TICK..=cpu_time() + 2 * CLOCK_TICK).contains(&elapsed), "{elapsed:?}");
}
