//! Pages of a count, for which nodes return a **tally**, the number of matches, instead of items.
//!
//! A page token is a single position, so a merged page ends where its earliest input ends. Items
//! after that position can be dropped, but a tally cannot be divided. Unless one node reads all
//! shards, a node therefore tallies only if it can finish the count. If another node cannot, the page
//! is read again as items. So are all later pages, which limits the waste to one tally per node.
//!
//! An aggregation (`totals/`) follows the same rules, but tallies only if one node reads all shards.

use kvstore_core::error::Result;
use tokio::time::Instant;

use super::merge::ReadPage;
use super::query::{PageLimits, Query};
use super::{Freshness, Router, ScanReport};

impl Router {
    /// Reads a page of a count that allows tallies. The result is never overcounted.
    pub(super) async fn tallied_page(
        &self,
        mut query: Query,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ReadPage> {
        let shards = self.slices().shards_in([query.range()]);
        let is_local =
            |id| self.shard_of_id(id).is_ok_and(|it| it.read_handle(freshness).is_some());

        if shards.len() == 1 || shards.into_iter().all(is_local) {
            query.expect_single_node();
        } else if query.is_resumed() {
            query.forbid_tally();
        }

        read_exact(query, |query| self.merged_page(query, limits, freshness, deadline)).await
    }
}

/// Calls `read`, and again without tallies if the page is overcounted. The report covers both reads.
async fn read_exact<F: Future<Output = Result<ReadPage>>>(
    mut query: Query,
    read: impl Fn(Query) -> F,
) -> Result<ReadPage> {
    let first = read(query.clone()).await?;
    if !first.is_overcounted {
        return Ok(first);
    }

    drop(first.items);
    query.forbid_tally();
    let mut page = read(query).await?;
    debug_assert_eq!(page.counted, 0, "a response with a forbidden tally is rejected");

    if let (Some(report), Some(discarded)) = (&mut page.report, first.report) {
        report.add(ScanReport { shards: 0, scanned_shards: 0, ..discarded });
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;
    use std::sync::Arc;

    use futures::FutureExt as _;
    use kvstore_core::types::{Key, Version};
    use kvstore_storage::engine::Direction;
    use proptest::prelude::*;

    use super::*;
    use crate::router::{ReadItem, Selection, merge};

    /// Returns the page of a node that has `keys`, and stops after `budget` of them.
    fn node_page(keys: &[Key], query: &Query, budget: usize, prefers_tally: bool) -> ReadPage {
        let mut keys = keys.to_vec();
        keys.retain(|key| query.range().contains(key.as_bytes()));
        keys.sort_by(|a, b| merge::scan_order(query.direction(), a, b));
        keys.truncate(budget);

        let resume_after = keys.get(budget - 1).cloned();
        if prefers_tally && query.may_tally() {
            return ReadPage { counted: keys.len() as u64, resume_after, ..ReadPage::default() };
        }
        let item = |key| ReadItem {
            key,
            value: None,
            version: Version(1),
            ttl_seconds: None,
            lease: None,
        };
        ReadPage {
            items: keys.into_iter().map(item).collect(),
            resume_after,
            ..ReadPage::default()
        }
    }

    proptest! {
        #[test]
        fn each_key_is_counted_once_wherever_the_nodes_stop(
            owners in prop::collection::vec(0..3_usize, 0..80),
            choices in prop::collection::vec((1..20_usize, prop::bool::weighted(0.8)), 1..20),
            direction in prop::sample::select(vec![Direction::Forward, Direction::Reverse]),
        ) {
            let mut nodes = [const { Vec::new() }; 3];
            for (number, owner) in owners.iter().enumerate() {
                nodes[*owner].push(Key::new(number.to_string()).expect("a key"));
            }

            let choices = RefCell::new(choices.into_iter().cycle());
            let read = |query: Query| {
                let pages = nodes.iter().map(|keys| {
                    let (budget, prefers_tally) = choices.borrow_mut().next().expect("a cycle");
                    node_page(keys, &query, budget, prefers_tally)
                });
                let limits = merge::join_limits(&query, PageLimits { items: 1, bytes: 1 });
                ready(Ok(merge::join(pages.collect(), direction, limits)))
            };

            let selection = Selection { is_count: true, may_tally: true, ..Selection::default() };
            let all = Query::of_bounds(Vec::new(), None, direction, true);
            let mut rest = Some(all.selecting(Some(Arc::new(selection))));
            let mut count = 0;
            while let Some(query) = rest {
                let page = read_exact(query.clone(), read).now_or_never().expect("nothing waits");
                let mut page = page.expect("no read fails");
                count += page.counted + page.items.len() as u64;
                rest = page.take_position().map(|last| query.after(&last));
            }
            prop_assert_eq!(count, owners.len() as u64);
        }
    }
}
