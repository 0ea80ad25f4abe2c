//! Counts the jobs of queues, for `ListQueues` and the metrics.
//!
//! Stored counters would make all transactions of a queue conflict, so the counts are scans. Only the
//! oldest jobs are read with their values, because the claimed jobs are among them.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::error::Result;
use kvstore_core::types::beyond_prefix;
use kvstore_net::proto::v1::Queue;
use kvstore_storage::engine::Direction;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::job::{Availability, Folder, JobDocument, JobKey};
use super::{QUEUES_ROOT, Queues};
use crate::router::records::{leads_key_with, query};
use crate::router::{Freshness, Name, PageLimits, Query, Router, Selection};

const COUNT_MAX: u32 = 1_000_000;
const COUNT_PAGE: PageLimits = PageLimits { items: 10_000, bytes: 1 << 20 };
const HEAD_PAGE: PageLimits = PageLimits { items: 256, bytes: 1 << 20 };

/// The queues of one page, and of the metrics.
const QUEUES_MAX: usize = 100;

const SURVEY_INTERVAL: Duration = Duration::from_secs(10);

/// A survey takes at most one part in this many of a core.
const SURVEY_PACE: u32 = 50;

const SURVEY_WITHIN: Duration = Duration::from_mins(2);

/// Refreshes the metrics while this node leads a shard with jobs. Ends the dispatchers when the node stops.
pub(in crate::router) async fn maintain_queues(router: Router, stopping: CancellationToken) {
    let queues = router.queues();
    let _closing = queues.state.closed.clone().drop_guard();

    let survey = async {
        let mut pause = SURVEY_INTERVAL;
        loop {
            sleep(pause).await;
            let started = Instant::now();
            let result = queues.survey_for_metrics(started + SURVEY_WITHIN).await;

            // Without a result, the series end, so that no dashboard shows outdated counts.
            pause = result.as_ref().map_or(Duration::ZERO, |_| started.elapsed() * SURVEY_PACE);
            pause = pause.clamp(SURVEY_INTERVAL, SURVEY_WITHIN);
            *queues.state.surveyed.lock() = result.unwrap_or_default();
        }
    };
    stopping.run_until_cancelled(survey).await;
}

impl Queues<'_> {
    /// Returns the result of this node's last survey.
    pub fn surveyed(self) -> Vec<Queue> {
        self.state.surveyed.lock().clone()
    }

    async fn survey_for_metrics(self, deadline: Instant) -> Result<Vec<Queue>> {
        for shard in self.router.shards() {
            if leads_key_with(shard, QUEUES_ROOT).await {
                return Ok(self.list(None, deadline).await?.0);
            }
        }
        Ok(Vec::new())
    }

    /// Counts one page of the queues after `after`. The flag is true if more queues may follow.
    ///
    /// # Errors
    ///
    /// The errors of reads.
    pub async fn list(self, after: Option<&Name>, deadline: Instant) -> Result<(Vec<Queue>, bool)> {
        let until = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 4;
        let past = |segment: &str| {
            beyond_prefix(format!("{QUEUES_ROOT}{segment}/").as_bytes())
                .expect("a slash has a successor")
        };

        let mut start = after.map_or_else(|| QUEUES_ROOT.into(), |name| past(name.as_str()));
        let mut queues = Vec::new();
        while queues.is_empty() || (queues.len() < QUEUES_MAX && Instant::now() < until) {
            let end = beyond_prefix(QUEUES_ROOT.as_bytes());
            let rest = Query::of_bounds(start, end, Direction::Forward, true);
            let first = PageLimits { items: 1, ..HEAD_PAGE };
            let page = self.router.read_page_per_key(&rest, first, deadline).await?;
            let Some(key) = page.items.first().map(|it| &it.key).or(page.resume_after.as_ref())
            else {
                return Ok((queues, false));
            };

            let segment = key.as_str()[QUEUES_ROOT.len()..].split_once('/').map(|it| it.0);
            start = segment.map_or_else(|| [key.as_bytes(), &[0]].concat(), past);
            if let Some(Ok(name)) = segment.map(|segment| Name::new(segment, "queue")) {
                queues.push(self.count(&name, deadline).await?);
            }
        }
        Ok((queues, true))
    }

    /// Counts the jobs of one queue.
    ///
    /// # Errors
    ///
    /// The errors of reads.
    pub async fn count(self, name: &Name, deadline: Instant) -> Result<Queue> {
        let (prefix, now_ms) = (Folder::Jobs.prefix(name), self.router.now_ms()?);
        let mut queue = Queue { name: name.to_string(), ..Queue::default() };

        let mut resume = Some(String::new());
        let mut is_among_claims = true;
        while is_among_claims && let Some(start) = &resume {
            let head = query(&prefix, start, None, false);
            let page = self.router.read_page_per_key(&head, HEAD_PAGE, deadline).await?;

            let claimed_before = queue.claimed;
            for item in &page.items {
                let Some(key) = JobKey::parse(&item.key.as_str()[prefix.len()..]) else { continue };
                let job = item.value.as_ref().and_then(JobDocument::decode);
                match job.map_or(Availability::Due, |job| job.availability(key, now_ms)) {
                    Availability::Claimed { .. } => queue.claimed += 1,
                    Availability::Delayed { .. } => queue.delayed += 1,
                    Availability::Due => {
                        let age = Duration::from_millis(now_ms.saturating_sub(key.time_ms()));
                        queue.oldest_due_seconds = queue.oldest_due_seconds.max(age.as_secs_f64());
                        queue.due += 1;
                    }
                }
            }
            is_among_claims = queue.claimed > claimed_before;
            resume = page.resume_after.map(|last| format!("{}\0", &last.as_str()[prefix.len()..]));
        }

        if let Some(start) = resume {
            let later = JobKey::bound(now_ms + 1).max(start.clone());
            let due = query(&prefix, &start, Some(&later), true);
            queue.due = self.count_keys(due, queue.due, deadline).await?;
            let delayed = query(&prefix, &later, None, true);
            queue.delayed = self.count_keys(delayed, queue.delayed, deadline).await?;
        }

        let dead = query(&Folder::Dead.prefix(name), "", None, true);
        Ok(Queue { dead: self.count_keys(dead, 0, deadline).await?, ..queue })
    }

    /// Adds the keys of `query` to `counted`, up to [`COUNT_MAX`].
    async fn count_keys(self, query: Query, counted: u32, deadline: Instant) -> Result<u32> {
        let selection = Selection { is_count: true, may_tally: true, ..Selection::default() };
        let mut rest = Some(query.selecting(Some(Arc::new(selection))));

        let mut count = u64::from(counted);
        while let Some(query) = rest.filter(|it| count < COUNT_MAX.into() && !it.range().is_empty())
        {
            let page =
                self.router.read_page(query.clone(), COUNT_PAGE, Freshness::Linearizable, deadline);
            let page = page.await?;
            count += page.counted + page.items.len() as u64;
            rest = page.resume_after.map(|last| query.after(last.as_bytes()));
        }
        Ok(u32::try_from(count).map_or(COUNT_MAX, |count| count.min(COUNT_MAX)))
    }
}
