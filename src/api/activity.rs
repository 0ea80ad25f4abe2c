//! Finds this node's busiest keys and users with Space-Saving (Metwally et al., ICDT '05), over a
//! threshold sample of the requests (Duffield et al., IMW '01).
//!
//! A request's weight is 1, plus 1 for each KiB that it writes. It is sampled with the probability
//! `weight / period`, so a large write is never missed. The period follows the request rate.
//! Unlike in Space-Saving, the reported rates exclude the weight that a counter has inherited, so
//! evenly spread requests produce no false hot key.
//!
//! A request that is not sampled costs one relaxed load and one thread-local addition.

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kvstore_core::telemetry::Subject;
use kvstore_net::proto::v1::{Activity, GetActivityResponse};
use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh64::xxh64;

/// A report covers the current window and the one before it.
const WINDOW: Duration = Duration::from_secs(10);

/// The counters of a summary. A name with more than `1 / COUNTERS` of the weight always has one.
const COUNTERS: usize = 128;

/// The sampling period doubles after this many samples. It shrinks after a window with fewer.
const SAMPLES_PER_STEP: u32 = 256;

/// The base-2 logarithm of the longest sampling period.
const PERIOD_BITS_MAX: u32 = 9;

/// Writing this many bytes weighs as much as one request.
pub(super) const BYTES_PER_WEIGHT: u32 = 1 << 10;

/// Samples the requests of this node's clients.
pub(super) struct ActivitySampler {
    /// The base-2 logarithm of the sampling period.
    period_bits: AtomicU32,
    windows: Mutex<Windows>,
}

/// A sampled request.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    /// The number of requests that the sample stands for.
    requests: f64,
    weight: u32,
    bytes: u32,
}

struct Windows {
    previous: Window,
    current: Window,
    /// The start of the current window.
    started: Instant,
    has_previous: bool,
}

#[derive(Default)]
struct Window {
    keys: Summary,
    users: Summary,
    samples: u32,
}

#[derive(Default)]
struct Summary(Vec<Counter>);

struct Counter {
    hash: u64,
    /// The estimated weight, including that of the counter which this one has replaced.
    weight: u64,
    name: Subject,
    reads: f64,
    writes: f64,
    written_bytes: f64,
}

impl ActivitySampler {
    pub(super) fn new() -> Self {
        let windows = Windows {
            previous: Window::default(),
            current: Window::default(),
            started: Instant::now(),
            has_previous: false,
        };
        Self { period_bits: AtomicU32::new(0), windows: Mutex::new(windows) }
    }

    /// Decides whether to sample a request. Uses a Weyl sequence, because a fixed stride would see
    /// only one of two alternating keys.
    #[inline]
    pub(super) fn sample(&self, written_bytes: usize) -> Option<Sample> {
        const GOLDEN_RATIO: u32 = 0x9e37_79b9;
        thread_local!(static PHASE: Cell<u32> = const { Cell::new(0) });

        let phase = PHASE.get().wrapping_add(GOLDEN_RATIO);
        PHASE.set(phase);

        let bits = self.period_bits.load(Ordering::Relaxed);
        let bytes = u32::try_from(written_bytes).unwrap_or(u32::MAX);
        let own_weight = 1 + bytes / BYTES_PER_WEIGHT;
        (u64::from(phase) >> (u32::BITS - bits) < u64::from(own_weight)).then(|| {
            let weight = own_weight.max(1 << bits);
            Sample { requests: f64::from(weight) / f64::from(own_weight), weight, bytes }
        })
    }

    /// Counts a sample. A request without a key counts only for its user.
    #[cold]
    pub(super) fn record(&self, sample: Sample, is_write: bool, key: &Subject, user: Option<&str>) {
        let mut windows = self.windows.lock();
        self.advance(&mut windows);

        let window = &mut windows.current;
        window.users.add(&Subject::of(user.unwrap_or_default()), sample, is_write);
        if !key.key_bytes().is_empty() {
            window.keys.add(key, sample, is_write);
        }

        window.samples += 1;
        let bits = self.period_bits.load(Ordering::Relaxed);
        if window.samples.is_multiple_of(SAMPLES_PER_STEP) && bits < PERIOD_BITS_MAX {
            self.period_bits.store(bits + 1, Ordering::Relaxed);
        }
    }

    /// Returns the rates of all counters, unsorted. The rates of a repeated name add up.
    pub(super) fn report(&self) -> GetActivityResponse {
        let mut windows = self.windows.lock();
        self.advance(&mut windows);

        let covered = windows.started.elapsed() + WINDOW * u32::from(windows.has_previous);
        let seconds = covered.as_secs_f64().max(1.0);
        let mut report = GetActivityResponse { window_seconds: seconds, ..Default::default() };
        for window in [&windows.previous, &windows.current] {
            report.keys.extend(window.keys.0.iter().map(|counter| counter.rates(seconds)));
            report.users.extend(window.users.0.iter().map(|counter| counter.rates(seconds)));
        }
        report
    }

    /// Discards outdated samples, and shortens the sampling period if requests have become rare.
    fn advance(&self, windows: &mut Windows) {
        let age = windows.started.elapsed();
        if age < WINDOW {
            return;
        }

        std::mem::swap(&mut windows.previous, &mut windows.current);
        windows.current.clear();
        windows.has_previous = true;
        if age < 2 * WINDOW {
            windows.started += WINDOW;
        } else {
            windows.previous.clear();
            windows.started += age;
        }

        let halvings = (2 * SAMPLES_PER_STEP / windows.previous.samples.max(1)).max(1).ilog2();
        let bits = self.period_bits.load(Ordering::Relaxed);
        self.period_bits.store(bits.saturating_sub(halvings), Ordering::Relaxed);
    }
}

impl Window {
    fn clear(&mut self) {
        self.keys.0.clear();
        self.users.0.clear();
        self.samples = 0;
    }
}

impl Summary {
    fn add(&mut self, name: &Subject, sample: Sample, is_write: bool) {
        let counter = self.counter_of(name);
        counter.weight += u64::from(sample.weight);
        if is_write {
            counter.writes += sample.requests;
            counter.written_bytes += sample.requests * f64::from(sample.bytes);
        } else {
            counter.reads += sample.requests;
        }
    }

    /// Returns the counter of `name`, which replaces the lightest counter if the summary is full.
    fn counter_of(&mut self, name: &Subject) -> &mut Counter {
        let hash = xxh64(name.key_bytes(), 0);
        let is_same = |it: &Counter| it.hash == hash && it.name.key_bytes() == name.key_bytes();
        if let Some(position) = self.0.iter().position(is_same) {
            return &mut self.0[position];
        }

        let mut weight = 0;
        if self.0.len() == COUNTERS {
            let lightest = (0..COUNTERS).min_by_key(|position| self.0[*position].weight);
            weight = self.0.swap_remove(lightest.expect("a full summary")).weight;
        }
        self.0.push(Counter {
            hash,
            weight,
            name: *name,
            reads: 0.0,
            writes: 0.0,
            written_bytes: 0.0,
        });
        self.0.last_mut().expect("just added")
    }
}

impl Counter {
    fn rates(&self, seconds: f64) -> Activity {
        Activity {
            name: self.name.text(),
            reads_per_second: self.reads / seconds,
            writes_per_second: self.writes / seconds,
            written_bytes_per_second: self.written_bytes / seconds,
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Sends a read if `bytes` is 0, and a write otherwise. Returns true if it was sampled.
    fn send(sampler: &ActivitySampler, user: &str, key: u32, bytes: usize) -> bool {
        let Some(sample) = sampler.sample(bytes) else { return false };
        sampler.record(sample, bytes > 0, &Subject::of(&key.to_string()), Some(user));
        true
    }

    fn assert_rates(all: &[Activity], name: &str, requests: f64, bytes: f64) {
        let named = all.iter().filter(|it| it.name == name);
        let rate: f64 = named.clone().map(|it| it.reads_per_second + it.writes_per_second).sum();
        let written: f64 = named.map(|it| it.written_bytes_per_second).sum();
        assert!((rate - requests).abs() <= 0.2 * requests, "{name}: {rate} requests");
        assert!((written - bytes).abs() <= 0.2 * bytes, "{name}: {written} bytes");
    }

    #[tokio::test(start_paused = true)]
    async fn hot_keys_and_rare_large_writes_stand_out_and_then_expire() {
        let sampler = ActivitySampler::new();
        let mut sampled = 0;
        for second in 0..15 {
            for number in 0..30_000 {
                let key = if number % 10 == 0 { 0 } else { 2 + second * 30_000 + number };
                sampled += u32::from(send(&sampler, "reader", key, 0));
            }
            for _ in 0..2 {
                assert!(send(&sampler, "uploader", 1, 1_000_000));
            }
            advance(Duration::from_secs(1)).await;
        }

        let report = sampler.report();
        assert!(sampled < 4_500, "{sampled} samples are more than 1 %");
        assert!(report.keys.len() <= 2 * COUNTERS);
        assert_rates(&report.users, "reader", 30_000.0, 0.0);
        assert_rates(&report.users, "uploader", 2.0, 2e6);
        assert_rates(&report.keys, "0", 3_000.0, 0.0);
        assert_rates(&report.keys, "1", 2.0, 2e6);
        assert!(report.keys.iter().all(|it| it.name == "0" || it.reads_per_second < 40.0));

        advance(2 * WINDOW).await;
        assert!(sampler.report().keys.is_empty());
        assert!((0..10).all(|key| send(&sampler, "reader", key, 0)), "an idle node samples all");
    }
}
