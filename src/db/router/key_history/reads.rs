//! Scatter-gather reads of the key history.

use std::collections::BTreeSet;

use kvstore_core::error::Result;
use kvstore_core::types::{Key, ShardId, beyond_prefix};
use kvstore_storage::engine::KeyRange;
use tokio::time::Instant;

use super::KeyHistory;
use crate::router::Freshness;
use crate::router::remote::EncounteredLock;
use crate::router::shard_map::ShardMap;
use crate::router::typed_read::Read;
use crate::shard::ReadHandle;
use crate::shard::key_history::query::{
    VersionDetail, VersionPage, VersionQuery, VersionScope, VersionTask,
};
use crate::shard::key_history::reads::{ShardViews, read_version_page};

impl KeyHistory<'_> {
    pub(super) async fn gather_versions(
        self,
        slices: ShardMap,
        mut query: VersionQuery,
        deadline: Instant,
    ) -> Result<Vec<VersionPage>> {
        let mut shards = BTreeSet::new();
        match &mut query.scope {
            VersionScope::Keys(keys) => {
                debug_assert!(keys.is_sorted_by(|left, right| left.key < right.key));
                for wanted in keys {
                    wanted.shard = slices.shard_of(wanted.key.as_bytes());
                    shards.insert(wanted.shard);
                }
            }
            VersionScope::Prefixes(prefixes) => {
                for (_, prefix) in prefixes {
                    let end = beyond_prefix(prefix.as_bytes());
                    let range = KeyRange::new(prefix.as_bytes(), end.as_deref());
                    shards.extend(slices.shards_in([range]));
                }
            }
        }

        let read = Read::versions(query);
        self.router
            .transactions()
            .gather_resolved(&read, &(slices, shards), Freshness::Linearizable, deadline)
            .await
    }

    /// Reads one page of the key history. The read is linearizable for each key, and includes the
    /// transactions that have committed but still hold locks.
    ///
    /// # Errors
    ///
    /// As other reads.
    pub async fn read_versions(
        self,
        query: &VersionQuery,
        deadline: Instant,
    ) -> Result<VersionPage> {
        let gather = |slices| self.gather_versions(slices, query.clone(), deadline);
        let pages = Box::pin(self.router.across_switches(gather)).await?;
        Ok(VersionPage::merge(pages, query))
    }
}

/// Reads a page from this node's replicas, and adds the locks in the query's scope to `locks`.
pub(in crate::router) fn local_versions(
    query: &VersionQuery,
    handles: &[(ShardId, ReadHandle)],
    locks: &mut Vec<EncounteredLock>,
) -> Result<VersionPage> {
    let mut views = ShardViews::new();
    for (shard, handle) in handles {
        let (view, found) = handle.history_view(*shard, &query.scope)?;
        views.insert(*shard, view);
        locks.extend(EncounteredLock::all(*shard, found));
    }
    read_version_page(&views, query)
}

/// Validates another node's page. `serves` is true for the keys of the shards that the node has read.
pub(in crate::router) fn check_versions(
    page: &VersionPage,
    query: &VersionQuery,
    serves: impl Fn(&Key) -> bool,
) -> Result<(), &'static str> {
    let positions = || page.items.iter().map(|item| &item.position);
    if !positions().all(|it| serves(&it.key))
        || !positions().chain(&page.resume_after).all(|it| query.scope.contains(&it.key))
    {
        return Err("a version belongs to a key that was not requested or not served");
    }

    let end = page.resume_after.as_ref().filter(|end| positions().next_back() != Some(*end));
    let all = query.after.iter().chain(positions()).chain(end);
    if !all.is_sorted_by(|left, right| left.rank() < right.rank()) {
        return Err("the page would repeat or skip versions");
    }

    let task = query.task;
    let is_plan = matches!(task, VersionTask::Plan(_));
    let is_count = matches!(task, VersionTask::Count { .. });
    let has_expected_items = page.items.iter().all(|item| match item.detail {
        VersionDetail::Retained(_) => !is_plan && !is_count,
        VersionDetail::Missing(_) => task == VersionTask::Get,
        VersionDetail::Unreachable => is_plan || matches!(task, VersionTask::ReadAt { .. }),
        VersionDetail::Step { .. } | VersionDetail::Leased => is_plan,
        VersionDetail::Surplus { .. } => is_count,
    });
    if has_expected_items { Ok(()) } else { Err("a page item has the wrong type") }
}

#[cfg(test)]
mod tests {
    use kvstore_core::types::Version;
    use kvstore_storage::util::time::Timestamp;

    use super::*;
    use crate::shard::key_history::query::{VersionItem, VersionPosition};

    fn position(key: &str) -> VersionPosition {
        VersionPosition { key: Key::new(key.to_owned()).expect("a key"), version: Version::ABSENT }
    }

    fn page(keys: &str, end: Option<&str>) -> VersionPage {
        let item = |key| VersionItem { position: position(key), detail: VersionDetail::Leased };
        VersionPage {
            items: keys.split_whitespace().map(item).collect(),
            resume_after: end.map(position),
        }
    }

    fn query() -> VersionQuery {
        VersionQuery {
            scope: VersionScope::Prefixes(vec![(1, "a".to_owned())]),
            task: VersionTask::Plan(Timestamp::BEGINNING),
            after: Some(position("a1")),
            items_max: 10,
            bytes_max: 1_000,
        }
    }

    #[test]
    fn page_of_a_peer_must_advance_within_the_scope() {
        for (keys, end, is_valid) in [
            ("a2 a3", Some("a3"), true),
            ("", Some("a2"), true),
            ("", Some("a1"), false),
            ("a3 a2", None, false),
            ("a2 a3", Some("a2"), false),
            ("b", None, false),
            ("a2", Some("b"), false),
        ] {
            let checked = check_versions(&page(keys, end), &query(), |_| true);
            assert_eq!(checked.is_ok(), is_valid, "{keys} until {end:?}");
        }
    }

    #[test]
    fn merged_page_ends_where_the_first_node_stopped() {
        let pages = vec![page("a3 a6", None), page("", Some("a4")), page("a2 a5", Some("a5"))];
        assert_eq!(VersionPage::merge(pages, &query()), page("a2 a3", Some("a4")));
    }
}
