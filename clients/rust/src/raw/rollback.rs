//! Rolls a prefix back to a time: fetches the entire plan, and applies each page as a transaction.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::query::failed_precondition;
use super::{Client, Failure};
use crate::proto::v1::{PlanRollbackRequest, RollbackRequest, RollbackStep};

/// The maximum number of keys in a plan, which is held in memory.
const KEYS_MAX: usize = 100_000;

/// How long a page that a quota has rejected is retried after another page was applied. With several
/// shards, freed space takes about a second to reach all of them.
const QUOTA_WAIT: Duration = Duration::from_secs(3);

const QUOTA_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The changes that would return a prefix to its state at a past time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RollbackPlan {
    /// The steps in key order. Each page is applied as one transaction.
    pub pages: Vec<Vec<RollbackStep>>,
    /// The keys whose history does not reach that time, because it was trimmed or purged.
    pub unreachable_keys: Vec<String>,
    /// The changed keys that are left alone, because they had a lease then or have one now.
    pub leased_keys: Vec<String>,
    /// True if the time was recorded at cluster version 6. The plan may then include only a part of a
    /// transaction that ran at about that time.
    pub approximate: bool,
}

impl RollbackPlan {
    /// Returns the steps of all pages.
    pub fn steps(&self) -> impl Iterator<Item = &RollbackStep> {
        self.pages.iter().flatten()
    }
}

impl Client {
    /// Fetches all pages of a plan, and changes nothing. Fails if the plan has over 100,000 keys.
    pub async fn plan_rollback(
        &self,
        mut request: PlanRollbackRequest,
    ) -> Result<RollbackPlan, Failure> {
        let mut plan = RollbackPlan::default();
        let mut keys = 0;
        loop {
            let page = self.plan_rollback_page(request.clone()).await?;
            keys += page.steps.len() + page.unreachable_keys.len() + page.leased_keys.len();
            if keys > KEYS_MAX {
                return Err(failed_precondition(format!(
                    "the rollback affects more than {KEYS_MAX} keys; roll back longer prefixes one at a time"
                )));
            }

            if !page.steps.is_empty() {
                plan.pages.push(page.steps);
            }
            plan.unreachable_keys.extend(page.unreachable_keys);
            plan.leased_keys.extend(page.leased_keys);
            plan.approximate |= page.approximate;

            if page.next_page_token.is_empty() {
                return Ok(plan);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Applies a plan, and returns the number of changed keys. Rejects a plan that has unreachable
    /// keys, so clear them to accept an incomplete rollback.
    ///
    /// A page that a quota rejects is retried after the other pages, which may free the space. If a
    /// page fails, the applied pages stay applied, and the metadata `restored` counts their keys.
    pub async fn apply_rollback(
        &self,
        plan: RollbackPlan,
        comment: Option<String>,
    ) -> Result<usize, Failure> {
        if let Some(first) = plan.unreachable_keys.first() {
            return Err(failed_precondition(format!(
                "the history does not reach that time for {} of the keys, such as {first:?}, so \
                 nothing was changed; choose a later time, or skip the unreachable keys",
                plan.unreachable_keys.len()
            )));
        }

        let total = plan.steps().count();
        let mut restored = 0;
        let mut pages: Vec<_> = plan.pages.iter().filter(|steps| !steps.is_empty()).collect();
        let mut retry_until = Instant::now();
        loop {
            let mut deferred = Vec::new();
            let mut quota_failure = None;
            for steps in pages {
                let request = RollbackRequest {
                    steps: steps.clone(),
                    comment: comment.clone(),
                    request_id: None,
                };
                match self.rollback(request).await {
                    Ok(_) => {
                        restored += steps.len();
                        retry_until = Instant::now() + QUOTA_WAIT;
                    }
                    Err(failure) if failure.reason == "QUOTA" => {
                        deferred.push(steps);
                        quota_failure.get_or_insert(failure);
                    }
                    Err(failure) => return Err(with_progress(failure, restored, total)),
                }
            }

            let Some(failure) = quota_failure else { return Ok(restored) };
            if Instant::now() >= retry_until {
                return Err(with_progress(failure, restored, total));
            }
            self.shared.closed.run_until_cancelled(sleep(QUOTA_RETRY_INTERVAL)).await;
            pages = deferred;
        }
    }
}

fn with_progress(mut failure: Failure, restored: usize, total: usize) -> Failure {
    let cause = &failure.message;
    failure.message = format!("{cause}; {restored} of {total} keys were rolled back before that");
    failure.metadata.insert("restored".to_owned(), restored.to_string());
    failure
}
