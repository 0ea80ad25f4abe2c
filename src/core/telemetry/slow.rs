//! The slow call log: keeps the slowest calls of the last hour with their keys, and logs calls that
//! exceed a threshold.
//!
//! A call that is not among the slowest costs two relaxed atomic loads, and its key is captured as
//! a [`Subject`] without allocating. Keys are kept only in memory and are never logged.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use parking_lot::Mutex;

use super::stages::Stages;
use crate::operations::Rpc;

/// Maximum number of retained calls.
const KEPT_MAX: usize = 64;

/// How long a call is retained.
const KEPT_FOR: Duration = Duration::from_hours(1);

/// Keys are truncated to this many bytes.
const KEY_BYTES_MAX: usize = 120;

/// Minimum interval between log lines.
const LINE_EVERY: Duration = Duration::from_secs(1);

/// Summarizes the keys of a call: the first key, possibly truncated, and the number of other keys.
#[derive(Debug, Clone, Copy)]
pub struct Subject {
    bytes: [u8; KEY_BYTES_MAX],
    length: usize,
    is_cut: bool,
    more: usize,
}

impl Subject {
    /// Creates the key summary of a call that accesses a single key or a key prefix.
    pub fn of(key: &str) -> Self {
        let length = key.floor_char_boundary(KEY_BYTES_MAX);
        let mut bytes = [0; KEY_BYTES_MAX];
        bytes[..length].copy_from_slice(&key.as_bytes()[..length]);
        Self { bytes, length, is_cut: length < key.len(), more: 0 }
    }

    /// Creates the key summary of a call that accesses `count` keys, of which `key` is the first.
    /// `count` may be zero.
    pub fn first_of(key: Option<&str>, count: usize) -> Self {
        Self { more: count.saturating_sub(1), ..Self::of(key.unwrap_or_default()) }
    }

    /// Like [`Subject::of`], for the native form of an etcd key, which is what permissions refer to.
    pub fn of_etcd_key(key: &[u8]) -> Self {
        let head = &key[..key.len().min(KEY_BYTES_MAX + 1)];
        if let (true, Ok(text)) = (head.is_ascii(), str::from_utf8(head)) {
            return Self::of(text);
        }

        let mut native = [0; 2 * (KEY_BYTES_MAX + 1)];
        let mut length = 0;
        for byte in head {
            length += char::from(*byte).encode_utf8(&mut native[length..]).len();
        }
        Self::of(str::from_utf8(&native[..length]).expect("whole characters"))
    }

    /// Returns the part of the first key that was kept.
    pub fn key_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    /// Returns the first key. A truncated key ends with `…`.
    pub fn text(&self) -> String {
        let text = String::from_utf8_lossy(&self.bytes[..self.length]);
        if self.is_cut { format!("{text}…") } else { text.into_owned() }
    }
}

/// A completed call.
#[derive(Debug, Clone, Copy)]
pub struct FinishedCall {
    /// The operation.
    pub op: Rpc,
    /// The start time.
    pub started: Instant,
    /// The duration on this node.
    pub took: Duration,
    /// The per-stage latencies of the call's write, if a write was applied.
    pub stages: Option<Stages>,
    /// The error reason, if the call was rejected or failed.
    pub reason: Option<&'static str>,
}

/// An entry in the slow call log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlowCall {
    /// The operation.
    pub op: Rpc,
    /// The first key. A truncated key ends with `…`.
    pub key: String,
    /// The number of keys in the call in addition to the first key.
    pub more_keys: usize,
    /// The start time.
    pub began: Timestamp,
    /// The duration on this node.
    pub took: Duration,
    /// See [`FinishedCall::stages`].
    pub stages: Option<Stages>,
    /// See [`FinishedCall::reason`].
    pub reason: Option<&'static str>,
}

/// The slowest calls on a node. Thread-safe.
pub struct SlowList {
    /// The instant from which the seconds in `outdated_at` are counted.
    origin: Instant,
    /// The duration in nanoseconds that a call must exceed to enter the list.
    shortest: AtomicU64,
    /// The time at which the oldest retained call expires, in seconds after `origin`.
    outdated_at: AtomicU64,
    /// The retained calls, slowest first.
    kept: Mutex<Vec<RetainedCall>>,
    /// Calls that take at least this long are logged.
    line_from: Option<Duration>,
    lines: Mutex<Lines>,
}

struct RetainedCall {
    call: SlowCall,
    user: String,
    ended: Instant,
}

/// Rate limiter for log lines.
#[derive(Default)]
struct Lines {
    last: Option<Instant>,
    /// Slow calls suppressed since the last line.
    passed_over: u64,
}

impl Lines {
    /// If a line may be logged now, returns the number of calls suppressed since the last line.
    fn next(&mut self, now: Instant) -> Option<u64> {
        if self.last.is_some_and(|last| now.saturating_duration_since(last) < LINE_EVERY) {
            self.passed_over += 1;
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.passed_over))
    }
}

impl SlowList {
    /// Creates an empty list. Calls that take at least `line_from` are logged, and `None` disables
    /// logging.
    pub fn new(line_from: Option<Duration>) -> Self {
        Self::with_threshold(line_from)
    }

    /// Like [`SlowList::new`], for any operation type.
    pub fn with_threshold(line_from: Option<Duration>) -> Self {
        Self {
            origin: Instant::now(),
            shortest: AtomicU64::new(0),
            outdated_at: AtomicU64::new(u64::MAX),
            kept: Mutex::default(),
            line_from,
            lines: Mutex::default(),
        }
    }

    /// Records a finished call. If the call is among the slowest, it is retained together with its
    /// keys, which the `subject` callback supplies.
    #[inline]
    pub fn note(&self, call: &FinishedCall, subject: impl FnOnce() -> Subject) {
        self.note_by(None, call, subject);
    }

    /// Returns the slowest calls of the last hour, the slowest first.
    pub fn calls(&self) -> Vec<SlowCall> {
        self.calls_with_users().into_iter().map(|(call, _)| call).collect()
    }

    #[cold]
    fn keep(&self, user: Option<&str>, call: &FinishedCall, subject: &Subject) {
        let ended = call.started + call.took;
        let mut kept = self.kept.lock();
        self.evict_expired(&mut kept, ended);
        let position = kept.partition_point(|other| other.call.took >= call.took);
        if position >= KEPT_MAX {
            return;
        }
        let now = SystemClock.now().as_millis();
        let took = u64::try_from(call.took.as_millis()).unwrap_or(u64::MAX);
        let call = SlowCall {
            op: call.op,
            key: subject.text(),
            more_keys: subject.more,
            began: Timestamp::from_millis(now.saturating_sub(took)),
            took: call.took,
            stages: call.stages,
            reason: call.reason,
        };
        let user = user.unwrap_or_default().to_owned();
        kept.truncate(KEPT_MAX - 1);
        kept.insert(position, RetainedCall { call, user, ended });
        self.evict_expired(&mut kept, ended);
    }

    /// Removes the calls that have expired at `now`. Also updates `shortest` and `outdated_at`,
    /// which let most calls skip the lock.
    fn evict_expired(&self, kept: &mut Vec<RetainedCall>, now: Instant) {
        kept.retain(|kept| now.saturating_duration_since(kept.ended) < KEPT_FOR);
        let last = kept.last().filter(|_| kept.len() == KEPT_MAX);
        self.shortest.store(last.map_or(0, |last| nanos(last.call.took)), Ordering::Relaxed);
        let oldest = kept.iter().map(|kept| kept.ended).min();
        let outdated_at = oldest.map_or(u64::MAX, |oldest| self.seconds(oldest + KEPT_FOR) + 1);
        self.outdated_at.store(outdated_at, Ordering::Relaxed);
    }

    /// Logs the call, unless a line was logged within the last second.
    #[cold]
    fn log_call(&self, user: Option<&str>, call: &FinishedCall) {
        let Some(passed_over) = self.lines.lock().next(call.started + call.took) else { return };
        let stage = |time: fn(&Stages) -> Duration| {
            call.stages.as_ref().map(|stages| tracing::field::debug(time(stages)))
        };
        tracing::warn!(
            op = Into::<Rpc>::into(call.op).label(),
            took = ?call.took,
            queue = stage(|stages| stages.queue),
            log = stage(|stages| stages.log),
            majority = stage(|stages| stages.majority),
            apply = stage(|stages| stages.apply),
            reason = call.reason,
            others = passed_over,
            user = user,
            "a call was slow; run kvstore slow to list the slowest calls and their keys"
        );
    }

    fn seconds(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.origin).as_secs()
    }

    /// Like [`SlowList::note`], for a call that may have a user.
    #[inline]
    pub fn note_by(
        &self,
        user: Option<&str>,
        call: &FinishedCall,
        subject: impl FnOnce() -> Subject,
    ) {
        if self.line_from.is_some_and(|least| call.took >= least) {
            self.log_call(user, call);
        }
        if nanos(call.took) > self.shortest.load(Ordering::Relaxed)
            || self.seconds(call.started) >= self.outdated_at.load(Ordering::Relaxed)
        {
            self.keep(user, call, &subject());
        }
    }

    /// Like [`SlowList::calls`], with each call's user, which is empty if the call had none.
    pub fn calls_with_users(&self) -> Vec<(SlowCall, String)> {
        let mut kept = self.kept.lock();
        self.evict_expired(&mut kept, Instant::now());
        kept.iter().map(|kept| (kept.call.clone(), kept.user.clone())).collect()
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Records a call that began at `started` and took `ms` milliseconds. The call's key is its
    /// duration as a decimal string, so that tests can identify the call.
    fn note(list: &SlowList, started: Instant, ms: u32) {
        let subject = Subject::of(&ms.to_string());
        let (op, took) = (Rpc::Put, MS * ms);
        let call = FinishedCall { op, started, took, stages: None, reason: None };
        list.note(&call, || subject);
    }

    fn keys(list: &SlowList) -> Vec<u32> {
        list.calls().iter().map(|call| call.key.parse().expect("a number")).collect()
    }

    #[test]
    fn the_slowest_calls_are_kept_in_order() {
        let list = SlowList::new(None);
        let now = Instant::now();
        // 7 is coprime to 1000, so this yields every duration once, out of order.
        for number in 0..1_000 {
            note(&list, now, number * 7 % 1_000 + 1);
        }
        let slowest: Vec<u32> = (937..=1_000).rev().collect();
        assert_eq!(keys(&list), slowest);
        note(&list, now, 936);
        assert_eq!(keys(&list), slowest, "it is not among them");
        note(&list, now, 5_000);
        assert_eq!((keys(&list)[0], keys(&list).len()), (5_000, KEPT_MAX));
    }

    #[test]
    fn expired_calls_are_replaced_by_faster_calls() {
        let list = SlowList::new(None);
        let now = Instant::now();
        for number in 0..100 {
            note(&list, now, 1_000 + number);
        }
        note(&list, now + KEPT_FOR / 2, 1);
        assert_eq!(list.calls().len(), KEPT_MAX);
        assert!(!keys(&list).contains(&1));
        let later = now + KEPT_FOR + Duration::from_secs(10);
        note(&list, later, 2);
        let kept: Vec<u32> =
            list.kept.lock().iter().map(|it| it.call.took.subsec_millis()).collect();
        assert_eq!(kept, [2], "nobody has asked for the list meanwhile");
    }

    #[test]
    fn keys_are_truncated_at_character_boundaries() {
        let text = |key: &str| Subject::of(key).text();
        let fits = "ä".repeat(KEY_BYTES_MAX / 2);
        assert_eq!(
            (text(""), text("a"), text(&fits)),
            (String::new(), "a".to_owned(), fits.clone())
        );
        assert_eq!(text(&format!("{fits}b")), format!("{fits}…"));
        let shifted = text(&format!("a{fits}"));
        assert_eq!(shifted.chars().count(), KEY_BYTES_MAX / 2 + 1);
        assert!(shifted.starts_with("aä") && shifted.ends_with("ä…"), "{shifted}");
        let several = Subject::first_of(Some("a"), 3);
        assert_eq!((several.text(), several.more), ("a".to_owned(), 2));
        assert_eq!(Subject::first_of(None, 0).more, 0);
    }

    #[test]
    fn etcd_keys_appear_in_their_native_form() {
        assert_eq!(Subject::of_etcd_key(b"a/1").text(), "a/1");
        assert_eq!(Subject::of_etcd_key("ä".as_bytes()).text(), "Ã¤");
        assert_eq!(Subject::of_etcd_key(&[0xff; 500]).text(), "ÿ".repeat(60) + "…");
    }

    #[test]
    fn logging_is_limited_to_one_line_per_second_and_counts_suppressed_calls() {
        let (mut lines, now) = (Lines::default(), Instant::now());
        assert_eq!(lines.next(now), Some(0));
        for ms in [0, 500, 999] {
            assert_eq!(lines.next(now + MS * ms), None);
        }
        assert_eq!(lines.next(now + LINE_EVERY), Some(3));
        assert_eq!(lines.next(now + LINE_EVERY * 3), Some(0));
    }
}
