//! Offers each due job of a queue to one waiting worker.
//!
//! A dispatcher's task watches the queue, and keeps its [`Window`] current. It starts with the first claim
//! on this node, and ends when it is idle or its watch fails. The next claim then starts another.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use kvstore_core::error::{Error, Reason, Result};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::Queues;
use super::job::Folder;
use super::window::{Offer, SCAN_JOBS, Window};
use crate::raft::types::spawn;
use crate::router::records::query;
use crate::router::{Filter, Name, PageLimits, Router, Start, WatchUpdate};
use crate::state_machine::EventKind;

/// The most dispatchers of a node.
const DISPATCHERS_MAX: usize = 1_024;

/// The claims that a node's dispatchers share evenly, which bounds the size of their windows.
const CLAIMS_MAX: usize = 100_000;

const IDLE_MAX: Duration = Duration::from_secs(30);

/// The longest sleep of the task, because offers add timers without waking it.
const TICK: Duration = Duration::from_millis(500);

const READ_WITHIN: Duration = Duration::from_secs(5);

const SCAN: PageLimits = PageLimits { items: SCAN_JOBS, bytes: 1 << 20 };

pub(super) struct Dispatcher {
    window: Mutex<Window>,
    /// Wakes the longest waiting worker, which wakes the next one if it leaves a due job.
    has_due_jobs: Notify,
    needs_scan: Notify,
    last_used: Mutex<Instant>,
    /// How the task has ended.
    ended: OnceLock<Result<()>>,
}

impl Queues<'_> {
    /// Returns due jobs from this node's dispatcher, or none if `until` passes first.
    pub(super) async fn offer_locally(
        self,
        queue: &Name,
        limits: (usize, usize),
        until: Instant,
    ) -> Result<Vec<Offer>> {
        let (dispatcher, claims_max) = self.dispatcher(queue)?;
        loop {
            let mut woken = pin!(dispatcher.has_due_jobs.notified());
            woken.as_mut().enable();
            if let Some(ended) = dispatcher.ended.get() {
                return ended.clone().map(|()| Vec::new());
            }

            let offers = dispatcher.take_offers(limits, claims_max, self.router.now_ms()?);
            if !offers.is_empty() || timeout_at(until, woken).await.is_err() {
                return Ok(offers);
            }
        }
    }

    /// Returns the dispatcher of `queue`, which it starts if necessary, and its share of the claims.
    fn dispatcher(self, queue: &Name) -> Result<(Arc<Dispatcher>, usize)> {
        let mut dispatchers = self.state.dispatchers.lock();
        if !dispatchers.contains_key(queue) {
            if dispatchers.len() >= DISPATCHERS_MAX {
                let message =
                    format!("this node already serves workers of {DISPATCHERS_MAX} queues");
                return Err(Error::overloaded(message, Duration::from_secs(1)));
            }

            let dispatcher = Arc::new(Dispatcher {
                window: Mutex::new(Window::new()),
                has_due_jobs: Notify::new(),
                needs_scan: Notify::new(),
                last_used: Mutex::new(Instant::now()),
                ended: OnceLock::new(),
            });
            spawn(Arc::clone(&dispatcher).run(self.router.charging(None), queue.clone()));
            dispatchers.insert(queue.clone(), dispatcher);
        }

        let dispatcher = Arc::clone(&dispatchers[queue]);
        *dispatcher.last_used.lock() = Instant::now();
        Ok((dispatcher, CLAIMS_MAX / dispatchers.len()))
    }
}

impl Dispatcher {
    fn take_offers(&self, limits: (usize, usize), claims_max: usize, now_ms: u64) -> Vec<Offer> {
        let mut window = self.window.lock();
        let offers = window.offer(limits, claims_max, now_ms);
        if window.can_offer(claims_max) {
            self.has_due_jobs.notify_one();
        }
        if window.next_scan().is_some() {
            self.needs_scan.notify_one();
        }
        offers
    }

    async fn run(self: Arc<Self>, router: Router, queue: Name) {
        let state = router.queues().state;
        let ended = state.closed.run_until_cancelled(self.follow(&router, &queue)).await;

        state.dispatchers.lock().remove(&queue);
        let stopping = || Err(Error::new(Reason::NotServing, "the node is stopping"));
        self.ended.get_or_init(|| ended.unwrap_or_else(stopping));
        self.has_due_jobs.notify_waiters();
    }

    /// Keeps the window current until the dispatcher is idle, or its watch is reset.
    async fn follow(&self, router: &Router, queue: &Name) -> Result<()> {
        // The watch starts before the first scan, so that no change falls between the two.
        let prefix = Folder::Jobs.prefix(queue);
        let filter = Arc::new(Filter::new(Vec::new(), std::slice::from_ref(&prefix), "", "")?);
        let deadline = Instant::now() + READ_WITHIN;
        let watcher = router.watches().watch(filter, false, Start::Now, deadline).await?;

        // The stream keeps an interrupted read, which would otherwise lose its changes.
        let mut updates = pin!(stream::unfold(watcher, |mut watcher| async move {
            Some((watcher.next_update(router, None).await, watcher))
        }));

        while self.last_used.lock().elapsed() < IDLE_MAX {
            self.scan_if_needed(router, &prefix).await?;
            let pause = self.wake_workers(router.now_ms()?);

            tokio::select! {
                biased;
                Some(update) = updates.next() => {
                    let WatchUpdate::Changes(batch) = update? else { return Ok(()) };
                    let (mut window, now_ms) = (self.window.lock(), router.now_ms()?);
                    for (_, event) in batch.dated_events() {
                        let name = &event.key.as_str()[prefix.len()..];
                        match &event.kind {
                            EventKind::Put { value, .. } | EventKind::PutLeased { value, .. } => {
                                window.store(name, event.version, value, now_ms);
                            }
                            EventKind::Deleted | EventKind::Expired => window.delete(name),
                        }
                    }
                }
                () = self.needs_scan.notified() => {}
                () = sleep(pause) => {}
            }
        }
        Ok(())
    }

    /// Wakes a worker if a job is due. Returns how long the task may sleep.
    fn wake_workers(&self, now_ms: u64) -> Duration {
        let mut window = self.window.lock();
        let next_ms = window.advance(now_ms);
        if window.can_offer(CLAIMS_MAX) {
            self.has_due_jobs.notify_one();
        }

        if window.next_scan().is_some() {
            return Duration::ZERO;
        }
        next_ms.map_or(TICK, |next_ms| TICK.min(Duration::from_millis(next_ms - now_ms)))
    }

    async fn scan_if_needed(&self, router: &Router, prefix: &str) -> Result<()> {
        let Some(query) = self.window.lock().next_scan().map(|it| query(prefix, it, None, false))
        else {
            return Ok(());
        };
        let page = router.read_page_per_key(&query, SCAN, Instant::now() + READ_WITHIN).await?;

        let (mut window, now_ms) = (self.window.lock(), router.now_ms()?);
        let horizon = page.resume_after.map(|last| format!("{}\0", &last.as_str()[prefix.len()..]));
        window.extend_to(horizon);
        for item in page.items {
            let value = item.value.expect("the query reads values");
            window.store(&item.key.as_str()[prefix.len()..], item.version, &value, now_ms);
        }
        Ok(())
    }
}
