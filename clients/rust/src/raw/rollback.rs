//! Rolls a prefix back to a time: fetches the entire plan, and applies each page as a transaction.

use super::query::failed_precondition;
use super::{Client, Failure};
use crate::proto::working::v1::{PlanRollbackRequest, RollbackRequest, RollbackStep};

/// The maximum number of keys in a plan, which is held in memory.
const KEYS_MAX: usize = 100_000;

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

            if page.next_page_token.is_empty() {
                return Ok(plan);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Applies a plan, and returns the number of changed keys. Rejects a plan that has unreachable
    /// keys, so clear them to accept an incomplete rollback.
    ///
    /// If a page fails, the earlier pages stay applied, and the metadata `restored` counts their keys.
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
        for steps in plan.pages.into_iter().filter(|steps| !steps.is_empty()) {
            let keys = steps.len();
            let request = RollbackRequest { steps, comment: comment.clone(), request_id: None };
            self.rollback(request).await.map_err(|it| with_progress(it, restored, total))?;
            restored += keys;
        }
        Ok(restored)
    }
}

fn with_progress(mut failure: Failure, restored: usize, total: usize) -> Failure {
    let cause = &failure.message;
    failure.message = format!("{cause}; {restored} of {total} keys were rolled back before that");
    failure.metadata.insert("restored".to_owned(), restored.to_string());
    failure
}
