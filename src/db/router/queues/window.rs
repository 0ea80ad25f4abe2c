//! The oldest jobs of a queue, without their values. No I/O.
//!
//! The window has every job before its **horizon**. Change events keep that part current, and a scan moves
//! the horizon when few jobs are left. A claim therefore reads neither the tombstones of finished jobs nor
//! the backlog, and the window's size depends only on the number of claims.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_core::types::{Value, Version};
use prost::Message;

use super::job::{Availability, JobDocument, JobId, JobKey};

/// The number of jobs that one scan adds. A scan starts when fewer unclaimed jobs are left.
pub(super) const SCAN_JOBS: usize = 256;

/// How long an offered job is withheld from other workers, so that its claim can commit.
const OFFER_MS: u64 = 3_000;

/// A due job that one worker may try to claim.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Offer {
    #[prost(fixed64, tag = "1")]
    time_ns: u64,
    #[prost(fixed64, tag = "2")]
    id_high: u64,
    #[prost(fixed64, tag = "3")]
    id_low: u64,
    #[prost(uint64, tag = "4")]
    pub(super) version: u64,
    /// The deliveries so far. `None` if the job must become a dead letter instead.
    #[prost(uint32, optional, tag = "5")]
    pub(super) deliveries: Option<u32>,
    #[prost(uint32, tag = "6")]
    bytes: u32,
}

impl Offer {
    pub(super) fn job(&self) -> JobKey {
        let id = JobId(u128::from(self.id_high) << 64 | u128::from(self.id_low));
        JobKey { time_ns: self.time_ns, id }
    }

    /// Returns the size of the job's document.
    pub const fn bytes(&self) -> usize {
        self.bytes as usize
    }
}

struct Entry {
    version: Version,
    deliveries: Option<u32>,
    bytes: u32,
    /// An offered job counts as claimed.
    availability: Availability,
}

pub(super) struct Window {
    entries: BTreeMap<JobKey, Entry>,
    due: BTreeSet<JobKey>,
    /// The other entries, by the time at which they become due.
    timers: BTreeSet<(u64, JobKey)>,
    claimed: usize,
    /// The last segment of the first key that the window may lack. `None` if it has all jobs.
    horizon: Option<String>,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            due: BTreeSet::new(),
            timers: BTreeSet::new(),
            claimed: 0,
            horizon: Some(String::new()),
        }
    }

    /// Returns the horizon if the window needs more jobs.
    pub(super) fn next_scan(&self) -> Option<&str> {
        self.horizon.as_deref().filter(|_| self.entries.len() - self.claimed < SCAN_JOBS)
    }

    /// Moves the horizon after a scan, whose jobs the caller must then [`Self::store`].
    pub(super) fn extend_to(&mut self, horizon: Option<String>) {
        self.horizon = horizon;
    }

    /// Records the value of the key whose last segment is `name`. A change may arrive after a scan
    /// has found a later version.
    pub(super) fn store(&mut self, name: &str, version: Version, value: &Value, now_ms: u64) {
        let is_beyond = self.horizon.as_deref().is_some_and(|horizon| name >= horizon);
        let Some(job) = JobKey::parse(name).filter(|_| !is_beyond) else { return };
        if self.entries.get(&job).is_some_and(|known| known.version >= version) {
            return;
        }

        let document = JobDocument::decode(value);
        let entry = Entry {
            version,
            deliveries: document.as_ref().filter(|it| !it.is_exhausted()).map(|it| it.deliveries),
            bytes: u32::try_from(value.bytes().len()).expect("a value is below 4 GiB"),
            availability: document.map_or(Availability::Due, |it| it.availability(job, now_ms)),
        };
        self.remove(job);
        self.insert(job, entry);

        while self.entries.len() - self.claimed > 2 * SCAN_JOBS {
            let last = *self.entries.last_key_value().expect("the window is not empty").0;
            self.remove(last);
            self.horizon = Some(last.to_string());
        }
    }

    /// Records that the key whose last segment is `name` is gone.
    pub(super) fn delete(&mut self, name: &str) {
        if let Some(job) = JobKey::parse(name) {
            self.remove(job);
        }
    }

    /// Makes the jobs due whose delay or claim has ended. Returns the time at which the next one does.
    pub(super) fn advance(&mut self, now_ms: u64) -> Option<u64> {
        while let Some(&(until_ms, job)) = self.timers.first() {
            if until_ms > now_ms {
                return Some(until_ms);
            }
            self.set_availability(job, Availability::Due);
        }
        None
    }

    /// True if a job is due, and fewer than `claims_max` are claimed.
    pub(super) fn can_offer(&self, claims_max: usize) -> bool {
        !self.due.is_empty() && self.claimed < claims_max
    }

    /// Offers up to `limit` due jobs, oldest first. All but the first fit into `bytes_max` together.
    pub(super) fn offer(
        &mut self,
        (limit, bytes_max): (usize, usize),
        claims_max: usize,
        now_ms: u64,
    ) -> Vec<Offer> {
        let mut offers = Vec::new();
        let mut total_bytes = 0;
        while offers.len() < limit && self.can_offer(claims_max) {
            let job = *self.due.first().expect("a job is due");
            let Entry { version, deliveries, bytes, .. } = self.entries[&job];
            total_bytes += bytes as usize;
            if total_bytes > bytes_max && !offers.is_empty() {
                break;
            }

            #[expect(clippy::cast_possible_truncation, reason = "the id is split into halves")]
            let (id_high, id_low) = ((job.id.0 >> 64) as u64, job.id.0 as u64);
            let (time_ns, version) = (job.time_ns, version.0);
            offers.push(Offer { time_ns, id_high, id_low, version, deliveries, bytes });
            self.set_availability(job, Availability::Claimed { until_ms: now_ms + OFFER_MS });
        }
        offers
    }

    fn set_availability(&mut self, job: JobKey, availability: Availability) {
        let entry = self.remove(job).expect("every due job and timer has an entry");
        self.insert(job, Entry { availability, ..entry });
    }

    fn insert(&mut self, job: JobKey, entry: Entry) {
        match entry.availability {
            Availability::Due => self.due.insert(job),
            Availability::Delayed { until_ms } => self.timers.insert((until_ms, job)),
            Availability::Claimed { until_ms } => {
                self.claimed += 1;
                self.timers.insert((until_ms, job))
            }
        };
        self.entries.insert(job, entry);
        debug_assert_eq!(self.entries.len(), self.due.len() + self.timers.len());
    }

    fn remove(&mut self, job: JobKey) -> Option<Entry> {
        let entry = self.entries.remove(&job)?;
        match entry.availability {
            Availability::Due => self.due.remove(&job),
            Availability::Delayed { until_ms } => self.timers.remove(&(until_ms, job)),
            Availability::Claimed { until_ms } => {
                self.claimed -= 1;
                self.timers.remove(&(until_ms, job))
            }
        };
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::super::job::NANOS_PER_MILLI;
    use super::*;

    fn name(time_ms: u64) -> String {
        JobKey { time_ns: time_ms * NANOS_PER_MILLI, id: JobId(1) }.to_string()
    }

    fn job(deliveries: u32, visible_at: u64) -> Value {
        let text = format!(
            r#"{{"deliveries":{deliveries},"visibleAt":{visible_at},"maxDeliveries":2,"backoff":0,"enqueuedAt":0,"value":1}}"#
        );
        Value::Json(text.into())
    }

    fn offered(window: &mut Window, now_ms: u64) -> Vec<(u64, Option<u32>)> {
        window.advance(now_ms);
        let offers = window.offer((100, 1 << 20), 1_000, now_ms);
        offers.iter().map(|it| (it.job().time_ms(), it.deliveries)).collect()
    }

    #[test]
    fn job_is_offered_again_only_after_its_offer_or_claim_ends() {
        let mut window = Window::new();
        window.extend_to(None);
        window.store(&name(20), Version(1), &job(0, 20), 10);
        window.store(&name(5), Version(2), &job(0, 5), 10);
        assert_eq!(offered(&mut window, 10), [(5, Some(0))]);

        // The event of a job that a scan has already found must not end the offer.
        window.store(&name(5), Version(2), &job(0, 5), 11);
        assert_eq!(offered(&mut window, 20), [(20, Some(0))]);

        window.store(&name(5), Version(3), &job(2, 9_000), 30);
        assert_eq!(offered(&mut window, 20 + OFFER_MS), [(20, Some(0))]);
        window.delete(&name(20));
        assert_eq!(offered(&mut window, 8_999), []);
        assert_eq!(offered(&mut window, 9_000), [(5, None)]);
    }

    #[test]
    fn backlog_is_offered_in_order_from_a_bounded_window() {
        let mut window = Window::new();
        window.extend_to(None);
        let mut stored: BTreeSet<u64> = (1..=3_000).collect();
        for time in stored.iter().map(|it| it * 7 % 3_001) {
            window.store(&name(time), Version(1), &job(0, time), 5_000);
        }

        let mut order = Vec::new();
        while !stored.is_empty() {
            assert!(window.entries.len() <= 2 * SCAN_JOBS);
            if let Some(horizon) = window.next_scan().map(str::to_owned) {
                let mut rest = stored.iter().filter(|time| name(**time) >= horizon);
                let page: Vec<_> = rest.by_ref().take(SCAN_JOBS).collect();
                window.extend_to(rest.next().map(|time| name(*time)));
                for &time in page {
                    window.store(&name(time), Version(1), &job(0, time), 5_000);
                }
            }

            let batch = offered(&mut window, 5_000);
            assert!(!batch.is_empty(), "{} jobs are never offered", stored.len());
            for (time, _) in batch {
                stored.remove(&time);
                window.delete(&name(time));
                order.push(time);
            }
        }
        assert_eq!(order, (1..=3_000).collect::<Vec<_>>());
    }
}
