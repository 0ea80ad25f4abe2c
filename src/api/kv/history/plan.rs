//! PlanRollback, which needs the permission to read all requested keys.
//!
//! Clients apply each page of a plan as one transaction. A page therefore joins several reads of the
//! history, until it reaches the limits of a transaction.

use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::cluster::history_time::epoch_of;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::RequestLimits;
use kvstore_db::router::{PageTokens, Router, TokenLayout};
use kvstore_db::shard::key_history::query::{
    VersionDetail, VersionItem, VersionPage, VersionQuery, VersionScope, VersionTask,
};
use kvstore_net::proto::v1::{PlanRollbackRequest, PlanRollbackResponse, RollbackStep};
use tokio::time::Instant;

use super::errors::unexpected_item;
use super::pages::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX, decode_token, next_token};
use crate::{Api, call::Call};

/// The size of a step in the response, without its key.
const STEP_BYTES: usize = 40;

/// A page of a plan that is being collected.
#[derive(Default)]
struct PlanPage {
    page: VersionPage,
    steps: usize,
    /// The size of the transaction that applies the steps.
    transaction_bytes: usize,
    response_bytes: usize,
}

impl PlanPage {
    /// Appends as many items of `next` as fit. Returns true if all of them did.
    fn extend(&mut self, next: VersionPage, limits: &RequestLimits) -> bool {
        for item in next.items {
            let key_bytes = item.position.key.as_bytes().len();
            self.response_bytes += key_bytes + STEP_BYTES;
            if let VersionDetail::Step { value_bytes, .. } = item.detail {
                self.steps += 1;
                // The transaction has the key in a condition and in an operation.
                self.transaction_bytes += 2 * key_bytes + value_bytes;
            }

            let fits = self.steps <= limits.batch_entries
                && self.transaction_bytes <= limits.batch_bytes
                && self.response_bytes <= limits.page_bytes;
            if !fits && let Some(last) = self.page.items.last() {
                self.page.resume_after = Some(last.position.clone());
                return false;
            }
            self.page.items.push(item);
        }

        self.page.resume_after = next.resume_after;
        true
    }
}

impl Api {
    /// Computes one page of the steps that return a prefix to its state at a time.
    pub async fn plan_rollback(
        &self,
        request: PlanRollbackRequest,
        call: Call,
    ) -> Result<PlanRollbackResponse> {
        let prefix = request.prefix.as_deref().unwrap_or_default();
        self.observed(Rpc::PlanRollback, call.subject(prefix), async {
            if request.prefix.is_none() {
                let message = "prefix is missing; the empty prefix stands for all keys";
                return Err(Error::new(Reason::InvalidRequest, message).with("field", "prefix"));
            }

            let (router, _) = self.readable_keys(None, Some(prefix), &call.caller)?;
            let reserved = PAGE_BYTES_MAX + self.limits().page_bytes;
            call.memory.reserve_response(reserved, call.deadline).await?;

            let time_ms = request.time_ms;
            let (page, catalog) =
                self.read_plan(router, prefix, time_ms, &request.page_token, call.deadline).await?;

            let cut = catalog.times.cut_at(time_ms);
            let next_page_token = next_token(plan_tokens(&catalog, prefix, time_ms), &page);
            let mut response = describe_plan(page.items)?;
            response.approximate = epoch_of(cut) == 0;

            // The last page also sees the purges that ran while the earlier pages were read.
            if next_page_token.is_empty() {
                let purges =
                    catalog.times.purges_after(cut).filter(|it| it.overlaps(prefix, false));
                response.unreachable_keys.extend(purges.map(|purge| purge.prefix.clone()));
            }
            response.next_page_token = next_page_token;
            Ok(call.memory.settle(response))
        })
        .await
    }

    /// Reads the page of a plan that starts at `token`. Also returns the catalog of its last read.
    async fn read_plan(
        &self,
        router: &Router,
        prefix: &str,
        time_ms: u64,
        token: &str,
        deadline: Instant,
    ) -> Result<(VersionPage, HistoryCatalog)> {
        // End the page early in a huge prefix, so that the client gets a token and not a timeout.
        let now = Instant::now();
        let until = now + deadline.saturating_duration_since(now) / 2;

        let mut token = token.to_owned();
        let mut plan = PlanPage::default();
        loop {
            let query = |catalog: &HistoryCatalog| {
                let after = decode_token(plan_tokens(catalog, prefix, time_ms), &token)?;
                let policy = self.policy_reaching(catalog, prefix, time_ms, false)?;
                Ok(VersionQuery {
                    scope: VersionScope::Prefixes(vec![(policy.id, prefix.to_owned())]),
                    task: VersionTask::Plan(catalog.times.cut_at(time_ms)),
                    after,
                    items_max: PAGE_ITEMS_MAX,
                    bytes_max: PAGE_BYTES_MAX,
                })
            };
            let (page, catalog) = self.read_history(router, query, deadline).await?;

            let has_room = plan.extend(page, self.limits());
            token = next_token(plan_tokens(&catalog, prefix, time_ms), &plan.page);
            if !has_room || token.is_empty() || Instant::now() >= until {
                return Ok((plan.page, catalog));
            }
        }
    }
}

fn plan_tokens(catalog: &HistoryCatalog, prefix: &str, time_ms: u64) -> PageTokens {
    let cut = catalog.times.cut_at(time_ms);
    PageTokens::new(TokenLayout::ChecksumLast, prefix, &[cut.as_millis()])
}

fn describe_plan(items: Vec<VersionItem>) -> Result<PlanRollbackResponse> {
    let mut plan = PlanRollbackResponse::default();
    for VersionItem { position, detail } in items {
        let key = position.key.into_string();
        match detail {
            VersionDetail::Step { current, ttl, .. } => {
                let step = RollbackStep {
                    key,
                    to_version: Some(position.version.0),
                    if_version: Some(current.0),
                    ttl,
                };
                plan.steps.push(step);
            }
            VersionDetail::Unreachable => plan.unreachable_keys.push(key),
            VersionDetail::Leased => plan.leased_keys.push(key),
            _ => return Err(unexpected_item()),
        }
    }
    Ok(plan)
}
