//! The transactions that claim jobs, renew and fail their claims, and retry dead letters.

use std::collections::BTreeSet;

use kvstore_core::command::{Operation, OperationResult, Update};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{KEY_BYTES_MAX, Key, Value, Version};
use kvstore_json::Patch;
use kvstore_net::proto::v1::Job;
use tokio::time::Instant;

use super::job::{ERROR_BYTES_MAX, Folder, JobDocument, JobId, JobKey};
use super::{Claim, Offer, Queues};
use crate::router::records::{Committed, has_version, query};
use crate::router::{Freshness, Name, PageLimits};

/// A claim adds at most this many digits to a document.
const CLAIM_BYTES: usize = 32;

/// The dead letters that one call examines.
const RETRY_PAGE: PageLimits = PageLimits { items: 500, bytes: 1 << 20 };

/// A job that moves from one key to another.
struct Move {
    from: Key,
    version: Version,
    to: Key,
    value: Value,
}

impl Queues<'_> {
    /// Claims offered jobs for `ttl` seconds. Omits the jobs that have changed since their offer, and
    /// turns those without another delivery into dead letters.
    ///
    /// # Errors
    ///
    /// As [`Router::put`](crate::router::Router::put).
    pub async fn claim(
        self,
        queue: &Name,
        mut offers: Vec<Offer>,
        ttl: u32,
        deadline: Instant,
    ) -> Result<Vec<Job>> {
        let exhausted: Vec<_> = offers.extract_if(.., |it| it.deliveries.is_none()).collect();
        // These jobs are offered again after a failure, which must not hold up the other jobs.
        if let Err(error) = Box::pin(self.bury(queue, &exhausted, deadline)).await {
            tracing::debug!(%queue, %error, "failed to store dead letters; will retry");
        }

        while !offers.is_empty() {
            let visible_at = self.claim_end_ms(ttl)?;
            let (mut conditions, mut operations) = (Vec::new(), Vec::new());
            for offer in &offers {
                let key = Folder::Jobs.key(queue, offer.job());
                let deliveries = offer.deliveries.expect("exhausted jobs were removed") + 1;
                let patch = format!(r#"{{"deliveries":{deliveries},"visibleAt":{visible_at}}}"#);

                conditions.push(has_version(key.clone(), Version(offer.version)));
                operations.push(Operation::Get { key: key.clone() });
                operations.push(merge(key, &patch, offer.bytes() + CLAIM_BYTES));
            }

            let found_bytes = offers.iter().map(|offer| offer.bytes() + KEY_BYTES_MAX).sum();
            match self.router.commit_if(conditions, operations, found_bytes, deadline).await? {
                Committed::Yes(results) => {
                    let claimed = offers.iter().zip(results.iter().step_by(2));
                    return claimed
                        .map(|(offer, found)| claimed_job(queue, offer, found))
                        .collect();
                }
                Committed::No(failed) => drop(remove_positions(&mut offers, &failed)),
            }
        }
        Ok(Vec::new())
    }

    /// Turns jobs whose last claim has expired into dead letters, along with any other value that a
    /// user has stored under a job's key.
    async fn bury(self, queue: &Name, offers: &[Offer], deadline: Instant) -> Result<()> {
        for offer in offers {
            let from = Folder::Jobs.key(queue, offer.job());
            let found = self.router.read_key(from.as_bytes(), Freshness::Linearizable, deadline);
            let Some(found) = found.await? else { continue };

            let to =
                Folder::Dead.key(queue, self.job_key(offer.job().id, self.router.now_ms()?, 0));
            let moved = Move { from, version: Version(offer.version), to, value: found.value };
            self.move_jobs(vec![moved], deadline).await?;
        }
        Ok(())
    }

    /// Makes distinct `claims` end in `ttl` seconds. Returns those that have already ended.
    ///
    /// # Errors
    ///
    /// As [`Router::put`](crate::router::Router::put).
    pub async fn renew(
        self,
        mut claims: Vec<Claim>,
        ttl: u32,
        value_bytes_max: usize,
        deadline: Instant,
    ) -> Result<Vec<Claim>> {
        let mut lost = Vec::new();
        while !claims.is_empty() {
            let patch = format!(r#"{{"visibleAt":{}}}"#, self.claim_end_ms(ttl)?);
            let conditions = claims.iter().map(Claim::condition).collect();
            // Two deliveries of one job have the same key, and at most one of them is current.
            let keys: BTreeSet<_> = claims.iter().map(Claim::key).collect();
            let operations = keys.into_iter().map(|key| merge(key, &patch, value_bytes_max));

            match self.router.commit_if(conditions, operations.collect(), 0, deadline).await? {
                Committed::Yes(_) => break,
                Committed::No(failed) => lost.extend(remove_positions(&mut claims, &failed)),
            }
        }
        Ok(lost)
    }

    /// Ends `claim`, and schedules the job's next delivery. Returns true if the job has become a dead
    /// letter instead.
    ///
    /// # Errors
    ///
    /// CLAIM_LOST, and the errors of reads and writes.
    pub async fn fail(
        self,
        claim: &Claim,
        error: &str,
        is_permanent: bool,
        deadline: Instant,
    ) -> Result<bool> {
        // A concurrent renewal changes the version, but not the claim.
        loop {
            let from = claim.key();
            let found = self.router.read_key(from.as_bytes(), Freshness::Linearizable, deadline);
            let found = found.await?.ok_or_else(|| claim.lost())?;
            let job =
                JobDocument::decode(&found.value).filter(|it| it.deliveries == claim.delivery);
            let mut job = job.ok_or_else(|| claim.lost())?;

            let is_dead = is_permanent || job.is_exhausted();
            let (folder, delay) =
                if is_dead { (Folder::Dead, 0) } else { (Folder::Jobs, job.next_backoff()) };
            let next = self.job_key(claim.job.id, self.router.now_ms()?, delay);
            job.visible_at = next.time_ms();
            error[..error.floor_char_boundary(ERROR_BYTES_MAX)].clone_into(&mut job.last_error);

            let (to, value) = (folder.key(&claim.queue, next), job.encode());
            let moved = Move { from, version: found.version, to, value };
            if moved.to != moved.from && self.move_jobs(vec![moved], deadline).await? == 1 {
                return Ok(is_dead);
            }
        }
    }

    /// Enqueues the dead letters of one page again, or those among them that have one of the `ids`.
    /// Returns their number, and the next page's token, which is empty after the last page.
    ///
    /// # Errors
    ///
    /// INVALID_PAGE_TOKEN, and the errors of reads and writes.
    pub async fn retry_dead(
        self,
        queue: &Name,
        ids: &BTreeSet<JobId>,
        page_token: &str,
        deadline: Instant,
    ) -> Result<(usize, String)> {
        // The token has the time of the first call, so that jobs that die again are not retried forever.
        let now_ms = self.router.now_ms()?;
        let first_end = JobKey::bound(now_ms + 1);
        let (end, start) = match page_token.split_once('/') {
            Some((end, start)) if start <= end => (end, start),
            _ if page_token.is_empty() => (first_end.as_str(), ""),
            _ => {
                let message = "the page token is not from RetryDeadJobs";
                return Err(Error::new(Reason::InvalidPageToken, message));
            }
        };

        let prefix = Folder::Dead.prefix(queue);
        let query = query(&prefix, start, Some(end), false);
        let page = self.router.read_page_per_key(&query, RETRY_PAGE, deadline).await?;

        let moves = page.items.into_iter().filter_map(|item| {
            let dead = JobKey::parse(&item.key.as_str()[prefix.len()..])?;
            let mut job = JobDocument::decode(item.value.as_ref()?)?;
            if !ids.is_empty() && !ids.contains(&dead.id) {
                return None;
            }

            let next = self.job_key(dead.id, now_ms, 0);
            (job.deliveries, job.visible_at) = (0, next.time_ms());
            let (to, value) = (Folder::Jobs.key(queue, next), job.encode());
            Some(Move { from: item.key, version: item.version, to, value })
        });
        let retried = self.move_jobs(moves.collect(), deadline).await?;

        let token = |last: Key| format!("{end}/{}+", &last.as_str()[prefix.len()..]);
        Ok((retried, page.resume_after.map_or_default(token)))
    }

    /// Moves the jobs that still have their versions, and returns their number.
    async fn move_jobs(self, mut moves: Vec<Move>, deadline: Instant) -> Result<usize> {
        while !moves.is_empty() {
            let conditions = moves.iter().map(|it| has_version(it.from.clone(), it.version));
            let operations = moves.iter().flat_map(|Move { from, to, value, .. }| {
                let put = Operation::Put { key: to.clone(), value: value.clone(), ttl: None };
                [Operation::Delete { key: from.clone() }, put]
            });

            let (conditions, operations) = (conditions.collect(), operations.collect());
            match self.router.commit_if(conditions, operations, 0, deadline).await? {
                Committed::Yes(_) => break,
                Committed::No(failed) => drop(remove_positions(&mut moves, &failed)),
            }
        }
        Ok(moves.len())
    }

    fn claim_end_ms(self, ttl: u32) -> Result<u64> {
        Ok(self.router.now_ms()? + u64::from(ttl) * 1_000)
    }
}

fn merge(key: Key, patch: &str, bytes_max: usize) -> Operation {
    let patch = Patch::merge(patch).expect("the patch has only numbers").into();
    let update = Box::new(Update::Patch { patch, create: false, bytes_max });
    Operation::Update { key, if_version: None, update }
}

/// Describes the job that a claim has `found` before it changed the job.
fn claimed_job(queue: &Name, offer: &Offer, found: &OperationResult) -> Result<Job> {
    let job = match found {
        OperationResult::Get(Some(found)) | OperationResult::GetLeased(found, _) => {
            JobDocument::decode(&found.value)
        }
        _ => None,
    };
    let job = job.ok_or_else(|| Error::new(Reason::Internal, "a claim has read another job"))?;

    let claim = Claim { queue: queue.clone(), job: offer.job(), delivery: job.deliveries + 1 };
    Ok(Job {
        id: claim.job.id.to_string(),
        value: job.value.get().to_owned(),
        claim: claim.to_string(),
        deliveries: claim.delivery,
        max_deliveries: job.max_deliveries,
        time_ms: job.enqueued_at,
        last_error: job.last_error,
    })
}

/// Removes and returns the items whose conditions have failed.
fn remove_positions<T>(items: &mut Vec<T>, failed: &[u32]) -> Vec<T> {
    assert!(!failed.is_empty(), "a transaction that fails names a condition");
    let mut positions = 0..;
    items.extract_if(.., |_| positions.next().is_some_and(|it| failed.contains(&it))).collect()
}
