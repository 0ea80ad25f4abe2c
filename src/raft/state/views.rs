//! Retains point-in-time views of a replica's engine, one for each snapshot read
//! (`router/snapshot.rs`).
//!
//! A view delays garbage collection, so views are limited in number and expire automatically. They
//! are dropped with the replica, so that its engine can be removed.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use crate::state_machine::locks::ResolvedIntent;
use crate::storage::Reader;
use crate::util::time::Timestamp;

/// Maximum number of views per replica. At the limit, the view that would expire first is evicted.
const VIEWS_MAX: usize = 64;

/// A view expires after this long without a read.
const IDLE_MAX: Duration = Duration::from_mins(1);

/// Maximum lifetime of a view.
const LIFE_MAX: Duration = Duration::from_mins(10);

/// A point-in-time view of a shard.
pub(crate) struct View {
    reader: Box<dyn Reader>,
    now: Timestamp,
    fates: OnceLock<BTreeMap<String, ResolvedIntent>>,
}

/// A replica's retained views, by snapshot id.
#[derive(Default)]
pub(crate) struct Views(Mutex<BTreeMap<Uuid, RetainedView>>);

struct RetainedView {
    view: Arc<View>,
    /// The hard expiry time, which reads do not extend.
    last: Instant,
    /// The idle expiry time, which each read extends.
    until: Instant,
}

impl View {
    /// Creates a view of `reader`, taken at the group's time `now`.
    pub(crate) const fn new(reader: Box<dyn Reader>, now: Timestamp) -> Self {
        Self { reader, now, fates: OnceLock::new() }
    }

    /// Returns the reader for the view's rows.
    pub(crate) fn reader(&self) -> &dyn Reader {
        &*self.reader
    }

    /// The time of the group when the view was taken.
    pub(crate) const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the resolved write intents of cross-shard transactions, which override the stored
    /// rows of their keys.
    pub(crate) fn resolved_intents(&self) -> Option<&BTreeMap<String, ResolvedIntent>> {
        self.fates.get()
    }

    /// Sets [`Self::resolved_intents`]. Later calls are ignored.
    pub(crate) fn decide(&self, fates: BTreeMap<String, ResolvedIntent>) {
        let _ = self.fates.set(fates);
    }
}

impl Views {
    /// Retains `view` for the snapshot `id`.
    pub(crate) fn keep(&self, id: Uuid, view: View) {
        let now = Instant::now();
        let mut views = self.0.lock();
        views.retain(|_, kept| kept.until > now);
        if views.len() >= VIEWS_MAX
            && let Some(oldest) = views.iter().min_by_key(|(_, kept)| kept.until).map(|(id, _)| *id)
        {
            views.remove(&oldest);
        }
        let (last, until) = (now + LIFE_MAX, now + IDLE_MAX);
        views.insert(id, RetainedView { view: Arc::new(view), last, until });
    }

    /// Returns the view of the snapshot `id` unless it has expired, and resets its idle timer.
    pub(crate) fn get(&self, id: Uuid) -> Option<Arc<View>> {
        let (now, mut views) = (Instant::now(), self.0.lock());
        let kept = views.get_mut(&id).filter(|kept| kept.until > now)?;
        kept.until = kept.last.min(now + IDLE_MAX);
        Some(Arc::clone(&kept.view))
    }

    /// Makes the view of the snapshot `id` expire after `after`, unless it is read again.
    pub(crate) fn end(&self, id: Uuid, after: Duration) {
        if let Some(kept) = self.0.lock().get_mut(&id) {
            kept.until = kept.until.min(Instant::now() + after);
        }
        self.remove_expired();
    }

    /// Drops expired views.
    pub(crate) fn remove_expired(&self) {
        let now = Instant::now();
        self.0.lock().retain(|_, kept| kept.until > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Environment as _;
    use crate::storage::memory::MemoryEnvironment;

    #[tokio::test(start_paused = true)]
    async fn views_expire_and_are_evicted_at_the_limit() {
        let engine = MemoryEnvironment::new().open("a").expect("an engine");
        let (views, id) = (Views::default(), Uuid::from_u128);
        let keep = |number| {
            views.keep(id(number), View::new(engine.view().expect("a view"), Timestamp::NEVER));
        };
        keep(0);
        for _ in 0..11 {
            tokio::time::advance(IDLE_MAX * 9 / 10).await;
            assert!(views.get(id(0)).is_some(), "it is in use");
        }
        keep(1);
        tokio::time::advance(IDLE_MAX / 2).await;
        assert!(views.get(id(0)).is_none(), "its life is over");
        assert!(views.get(id(1)).is_some(), "it is young");
        tokio::time::advance(IDLE_MAX).await;
        assert!(views.get(id(1)).is_none(), "it was idle too long");
        views.remove_expired();
        assert!(views.0.lock().is_empty());

        for number in 0..=VIEWS_MAX as u128 {
            keep(number);
            tokio::time::advance(Duration::from_millis(1)).await;
            assert!(views.get(id(1)).is_some() || number == 0);
        }
        assert_eq!(views.0.lock().len(), VIEWS_MAX);
        assert!(views.get(id(0)).is_none(), "it was not read for the longest time");
        views.end(id(1), Duration::from_secs(1));
        assert!(views.get(id(1)).is_some(), "it is readable in the grace period");
        views.end(id(1), Duration::ZERO);
        assert!(views.get(id(1)).is_none());
    }
}
