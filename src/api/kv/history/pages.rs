//! What all reads of the key history share: permissions, scopes, page tokens, and the read itself.

use std::time::Duration;

use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::cluster::history_time::wall_of;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, Version};
use kvstore_db::router::{AHEAD_MAX_MS, PageTokens, Router};
use kvstore_db::shard::key_history::query::{
    VersionPage, VersionPosition, VersionQuery, VersionScope, VersionTask, VersionedKey,
};
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;
use tokio::time::{Instant, sleep};

use super::errors::no_policy;
use crate::Api;
use crate::kv::validate;

const PAGE_ITEMS_DEFAULT: usize = 100;
pub(super) const PAGE_ITEMS_MAX: usize = 1_000;

/// Maximum size of a page, unless it has a single version.
pub(super) const PAGE_BYTES_MAX: usize = 2 << 20;

impl Api {
    /// Authorizes a read of either `key` or `prefix`. Returns the router, and the validated key.
    pub(super) fn readable_keys(
        &self,
        key: Option<&str>,
        prefix: Option<&str>,
        caller: &Caller,
    ) -> Result<(&Router, Option<Key>)> {
        match (key, prefix) {
            (Some(key), None) => {
                let key = validate::key(key.to_owned(), self.limits())?;
                Ok((self.router(allow(caller, Permission::Read(&key))?), Some(key)))
            }
            (None, Some(prefix)) => {
                let query = self.key_query("", "", Some(prefix), false, true)?;
                Ok((self.router(allow(caller, Permission::ReadRange(query.range()))?), None))
            }
            _ => {
                let message = "set either key or prefix; the empty prefix stands for all keys";
                Err(Error::new(Reason::InvalidRequest, message).with("field", "key"))
            }
        }
    }

    /// Reads a page with optimistic concurrency control over the policies. The read uses this node's
    /// catalog, and is repeated unless a quorum's catalog gives the same query afterwards. A page thus
    /// never lacks versions because its policy was dropped, or because its time has just become too old.
    /// Also returns the quorum's catalog.
    pub(super) async fn read_history(
        &self,
        router: &Router,
        query_for: impl Fn(&HistoryCatalog) -> Result<VersionQuery>,
        deadline: Instant,
    ) -> Result<(VersionPage, HistoryCatalog)> {
        let mut catalog = self.history_member()?.state()?.key_history().clone();
        if query_for(&catalog).is_err() {
            catalog = self.confirmed_history(deadline).await?;
        }
        let mut query = query_for(&catalog)?;

        // Each repetition needs another change of the policies before the deadline.
        loop {
            let history = router.key_history();
            let page = if let VersionTask::Plan(cut) | VersionTask::ReadAt { cut, .. } = query.task
                && let Some(now) = self.time_after(&catalog, cut).await?
            {
                history.read_closed(&query, cut, now, deadline).await?
            } else {
                history.read_versions(&query, deadline).await?
            };

            catalog = self.confirmed_history(deadline).await?;
            let confirmed = query_for(&catalog)?;
            if confirmed == query {
                return Ok((page, catalog));
            }
            query = confirmed;
        }
    }

    /// Returns the history time with which a read closes `cut`, unless `cut` is far in the future. Even an
    /// old time must be closed, because a node that has just started may date a write by a slow clock.
    async fn time_after(
        &self,
        catalog: &HistoryCatalog,
        cut: Timestamp,
    ) -> Result<Option<Timestamp>> {
        let node = self.history_member()?.node()?;
        let next = wall_of(cut).saturating_add(Duration::from_millis(1));
        let ahead = next.saturating_since(node.clock.undisputed_time()?);
        if !catalog.uses_clock() || ahead > Duration::from_millis(AHEAD_MAX_MS + 1) {
            return Ok(None);
        }

        // The time may come from a node whose clock is slightly ahead.
        if !ahead.is_zero() {
            sleep(ahead).await;
        }
        Ok(Some(catalog.times.time_of(node.clock.cluster_time().max(next))))
    }
}

/// Finds the policy of `key`.
pub(super) fn locate(
    catalog: &HistoryCatalog,
    key: &Key,
    version: Version,
) -> Result<VersionedKey> {
    let policy = catalog.covering(key.as_bytes()).ok_or_else(|| no_policy("the key"))?;
    Ok(VersionedKey::new(policy.id, key.clone(), version))
}

/// Returns the scope of `key` if there is one, and otherwise intersects `prefix` with each policy.
pub(super) fn scope_of(
    catalog: &HistoryCatalog,
    key: Option<&Key>,
    prefix: &str,
) -> Result<VersionScope> {
    if let Some(key) = key {
        return Ok(VersionScope::Keys(vec![locate(catalog, key, Version::ABSENT)?]));
    }

    let policies = catalog.policies.iter().filter(|it| it.scope.overlaps_prefix(prefix.as_bytes()));
    let mut parts: Vec<_> =
        policies.map(|it| (it.id, prefix.max(it.scope.literal_prefix()).to_owned())).collect();
    if parts.is_empty() {
        return Err(no_policy("any key of the prefix"));
    }

    parts.sort_by(|left, right| left.1.cmp(&right.1));
    Ok(VersionScope::Prefixes(parts))
}

pub(super) fn page_items(limit: Option<u32>) -> Result<usize> {
    let items = limit.map_or(PAGE_ITEMS_DEFAULT, |limit| limit as usize);
    if (1..=PAGE_ITEMS_MAX).contains(&items) {
        return Ok(items);
    }

    let message = format!("limit is {items}; it must be 1 to {PAGE_ITEMS_MAX}");
    Err(Error::new(Reason::InvalidLimit, message).with("max", PAGE_ITEMS_MAX))
}

/// Returns the end of the previous page. It stays valid after a resharding, and a forged position can
/// only skip results.
pub(super) fn decode_token(tokens: PageTokens, token: &str) -> Result<Option<VersionPosition>> {
    tokens.decode(token, |position| VersionPosition::read(&mut Cursor::new(position)))
}

/// Returns the token that resumes after `page`, or the empty string after the last page.
pub(super) fn next_token(tokens: PageTokens, page: &VersionPage) -> String {
    let Some(end) = &page.resume_after else { return String::new() };
    let mut position = Vec::new();
    end.put(&mut position);
    tokens.encode(&position)
}
