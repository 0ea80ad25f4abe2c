//! Views of a replica's engine that reads come back to: one for each snapshot
//! (`router/snapshot.rs`).
//!
//! A view holds back garbage collection. So there are few, and they end by themselves. They go with
//! the replica, whose engine can then be removed.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use crate::state_machine::locks::ResolvedIntent;
use crate::storage::Reader;
use crate::util::time::Timestamp;

/// Most views of a replica. The one that would end first makes room.
const VIEWS_MAX: usize = 64;

/// Time after which a view that nobody reads ends.
const IDLE_MAX: Duration = Duration::from_mins(1);

/// Time after which every view ends.
const LIFE_MAX: Duration = Duration::from_mins(10);

/// The state of a shard at one moment.
pub(crate) struct View {
    reader: Box<dyn Reader>,
    now: Timestamp,
    fates: OnceLock<BTreeMap<String, ResolvedIntent>>,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Views(Mutex<BTreeMap<Uuid, RetainedView>>);

struct RetainedView {
    view: Arc<View>,
    /// The time at which it ends, whoever reads it.
    last: Instant,
    /// The time at which it ends if nobody reads it.
    until: Instant,
}

impl View {
    /// The state behind `reader`, at the time `now` of its group.
    pub(crate) const fn new(reader: Box<dyn Reader>, now: Timestamp) -> Self {
        Self { reader, now, fates: OnceLock::new() }
    }

    /// The rows.
    pub(crate) fn reader(&self) -> &dyn Reader {
        &*self.reader
    }

    /// The time of the group when the view was taken.
    pub(crate) const fn now(&self) -> Timestamp {
        self.now
    }

    /// The documents that are not as their rows say, because of transactions over several shards.
    pub(crate) fn fates(&self) -> Option<&BTreeMap<String, ResolvedIntent>> {
        self.fates.get()
    }

    /// Sets [`Self::fates`]. Only the first call counts.
    pub(crate) fn decide(&self, fates: BTreeMap<String, ResolvedIntent>) {
        let _ = self.fates.set(fates);
    }
}

impl Views {
    /// Keeps the view of the snapshot `id`.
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

    /// Returns the view of the snapshot `id`, if it has not ended.
    pub(crate) fn get(&self, id: Uuid) -> Option<Arc<View>> {
        let (now, mut views) = (Instant::now(), self.0.lock());
        let kept = views.get_mut(&id).filter(|kept| kept.until > now)?;
        kept.until = kept.last.min(now + IDLE_MAX);
        Some(Arc::clone(&kept.view))
    }

    /// Ends the view of the snapshot `id` after some time in which nobody reads it.
    pub(crate) fn end(&self, id: Uuid, after: Duration) {
        if let Some(kept) = self.0.lock().get_mut(&id) {
            kept.until = kept.until.min(Instant::now() + after);
        }
        self.end_old();
    }

    /// Ends the views whose time is over.
    pub(crate) fn end_old(&self) {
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
    async fn views_end_when_nobody_reads_or_too_many_do() {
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
        assert!(views.get(id(1)).is_none(), "nobody has read it");
        views.end_old();
        assert!(views.0.lock().is_empty());

        for number in 0..=VIEWS_MAX as u128 {
            keep(number);
            tokio::time::advance(Duration::from_millis(1)).await;
            assert!(views.get(id(1)).is_some() || number == 0);
        }
        assert_eq!(views.0.lock().len(), VIEWS_MAX);
        assert!(views.get(id(0)).is_none(), "it was not read for the longest time");
        views.end(id(1), Duration::from_secs(1));
        assert!(views.get(id(1)).is_some(), "somebody reads it once more");
        views.end(id(1), Duration::ZERO);
        assert!(views.get(id(1)).is_none());
    }
}
