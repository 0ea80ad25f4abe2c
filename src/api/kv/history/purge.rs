//! PurgeHistory, and CountVersions, which previews a purge or lower limits.

use std::time::Duration;

use kvstore_core::cluster::history_time::PurgeRecord;
use kvstore_core::cluster::{ClusterState, HistoryCatalog, HistoryLimits, HistoryPolicy, KeyScope};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::Key;
use kvstore_db::node::Node;
use kvstore_db::node::events::{Event, EventKind};
use kvstore_db::router::{PageTokens, Router, TokenLayout};
use kvstore_db::shard::key_history::query::{
    VersionDetail, VersionQuery, VersionScope, VersionTask,
};
use kvstore_net::proto::v1::{
    CountVersionsRequest, CountVersionsResponse, PurgeHistoryRequest, PurgeHistoryResponse,
};
use kvstore_storage::util::time::Timestamp;

use super::errors::no_policy;
use super::pages::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX, decode_token, next_token, scope_of};
use super::policies::check_limits;
use crate::kv::scopes::stored_scope;
use crate::kv::validate;
use crate::middleware::admin_call::describe_change;
use crate::{Api, call::Call};

/// Counts every version except the newest.
const ALL_PAST_VERSIONS: VersionTask =
    VersionTask::Count { versions: 1, since: Timestamp::BEGINNING };

/// The number of keys that one call counts.
const COUNTED_KEYS_MAX: usize = 10_000;

impl Api {
    /// Counts the versions that a purge, or lower limits, would delete in one page of keys.
    pub async fn count_versions(
        &self,
        request: CountVersionsRequest,
        call: Call,
    ) -> Result<CountVersionsResponse> {
        let CountVersionsRequest { versions, keep_seconds, .. } = request;
        let keys = request.key.as_deref().or(request.prefix.as_deref()).unwrap_or(&request.pattern);
        self.observed(Rpc::CountVersions, call.subject(keys), async {
            let has_pattern = !request.pattern.is_empty();
            let pattern = has_pattern
                .then(|| {
                    stored_scope(
                        request.prefix.as_deref(),
                        &request.pattern,
                        HistoryPolicy::SCOPE_BYTES_MAX,
                    )
                })
                .transpose()?;
            let prefix =
                pattern.as_ref().map(KeyScope::literal_prefix).or(request.prefix.as_deref());
            let (router, key) = self.readable_keys(request.key.as_deref(), prefix, &call.caller)?;
            check_limits(HistoryLimits { versions, keep_seconds, grace_seconds: 0 })?;

            let now = self.history_member()?.node()?.clock.cluster_time();
            let tokens = PageTokens::new(
                TokenLayout::Versioned,
                keys,
                &[key.is_some().into(), has_pattern.into()],
            );
            let after = decode_token(tokens, &request.page_token)?;
            call.memory.reserve_response(PAGE_BYTES_MAX, call.deadline).await?;

            let is_purge = versions.or(keep_seconds).is_none();
            let query = |catalog: &HistoryCatalog| {
                let scope = match &pattern {
                    Some(scope) => {
                        let policy =
                            catalog.find(scope).ok_or_else(|| no_policy("exactly this pattern"))?;
                        VersionScope::Prefixes(vec![(policy.id, scope.literal_prefix().to_owned())])
                    }
                    None => scope_of(catalog, key.as_ref(), keys)?,
                };

                let kept_ms =
                    keep_seconds.map(|it| now.as_millis().saturating_sub(u64::from(it) * 1_000));
                let since = kept_ms.map_or(Timestamp::BEGINNING, |it| catalog.times.cut_at(it));
                let limits = VersionTask::Count { versions: versions.unwrap_or(u32::MAX), since };
                let task = if is_purge { ALL_PAST_VERSIONS } else { limits };
                Ok(VersionQuery {
                    scope,
                    task,
                    after: after.clone(),
                    items_max: COUNTED_KEYS_MAX,
                    bytes_max: PAGE_BYTES_MAX,
                })
            };
            let (page, _) = self.read_history(router, query, call.deadline).await?;

            let mut response = CountVersionsResponse {
                next_page_token: next_token(tokens, &page),
                ..Default::default()
            };
            for item in page.items {
                if let VersionDetail::Surplus { count, removed_at } = item.detail {
                    response.versions += count;
                    response.keys += u32::from(count > 0 || (is_purge && removed_at.is_some()));
                }
            }
            Ok(call.memory.settle(response))
        })
        .await
    }

    /// Deletes the past versions of one key, or of one page of a prefix.
    pub async fn purge_history(
        &self,
        request: PurgeHistoryRequest,
        call: Call,
    ) -> Result<PurgeHistoryResponse> {
        let keys = request.prefix.as_deref().unwrap_or(&request.key);
        self.observed(Rpc::PurgeHistory, call.subject(keys), async {
            let router = self.router(self.begin_cluster_change(&call.caller, keys, "").await?);
            let key = self.purged_key(&request)?;
            let kind = if key.is_some() { "key" } else { "prefix" };
            describe_change(format!("{kind} {keys:?}"));

            let node = self.history_member()?.node()?;
            let catalog = self.confirmed_history(call.deadline).await?;
            if key.is_some() && catalog.covering(keys.as_bytes()).is_none() {
                let message = "no history policy covers the key, so it has no versions to purge";
                return Err(Error::new(Reason::FailedPrecondition, message));
            }

            let result = Box::pin(self.purge_page(router, key.as_ref(), &request, &call)).await;
            // A long purge has one event, for its first page.
            if let Some(event) =
                purge_event(kind, &result).filter(|_| request.page_token.is_empty())
            {
                node.events().record(event.with_restricted(kind, keys));
            }

            let mut response = PurgeHistoryResponse::default();
            (response.purged, response.next_page_token) = result?;
            describe_change(format!("{kind} {keys:?}: purged {}", response.purged));
            Ok(response)
        })
        .await
    }

    /// Validates `request`, and returns its key unless it has a prefix.
    fn purged_key(&self, request: &PurgeHistoryRequest) -> Result<Option<Key>> {
        match &request.prefix {
            Some(prefix) if request.key.is_empty() => {
                validate::bound(prefix, "prefix", self.limits()).map(|()| None)
            }
            None if request.page_token.is_empty() => {
                validate::key(request.key.clone(), self.limits()).map(Some)
            }
            _ => {
                let message = "set either key, or prefix and page_token";
                Err(Error::new(Reason::InvalidRequest, message).with("field", "key"))
            }
        }
    }

    /// Returns the number of deleted versions, and the token of the next page.
    async fn purge_page(
        &self,
        router: &Router,
        key: Option<&Key>,
        request: &PurgeHistoryRequest,
        call: &Call,
    ) -> Result<(u32, String)> {
        let keys = request.prefix.as_deref().unwrap_or(&request.key);
        let tokens = PageTokens::new(TokenLayout::Versioned, keys, &[]);
        let after = decode_token(tokens, &request.page_token)?;
        call.memory
            .reserve_response(if key.is_some() { 0 } else { PAGE_BYTES_MAX }, call.deadline)
            .await?;

        let query = |catalog: &HistoryCatalog| {
            Ok(VersionQuery {
                scope: scope_of(catalog, key, keys)?,
                task: ALL_PAST_VERSIONS,
                after: after.clone(),
                items_max: PAGE_ITEMS_MAX,
                bytes_max: PAGE_BYTES_MAX,
            })
        };
        let (page, _) = self.read_history(router, query, call.deadline).await?;

        let removals = page.items.iter().filter_map(|item| match item.detail {
            VersionDetail::Surplus { removed_at, .. } => removed_at,
            _ => None,
        });
        let removed_by = removals.max();
        if let Some(time) = removed_by {
            let purge = PurgeRecord {
                prefix: keys.to_owned(),
                is_key: key.is_some(),
                removed_by: time.as_millis(),
                expires_ms: 0,
            };
            record_purge(router, self.history_member()?.node()?, &purge, call).await?;
        }

        let token = next_token(tokens, &page);
        let keys = page.items.into_iter().map(|item| item.position.key).collect();
        let removed_by = removed_by.unwrap_or(Timestamp::BEGINNING);
        Ok((router.key_history().purge_keys(keys, removed_by, call.deadline).await?, token))
    }
}

/// Records `purge` in the catalog, with the expiry that its policies imply. This precedes the purge,
/// so that no read and no backup takes the missing keys for keys that never existed.
async fn record_purge(
    router: &Router,
    node: &Node,
    purge: &PurgeRecord,
    call: &Call,
) -> Result<()> {
    let record = |state: &mut ClusterState| {
        let HistoryCatalog { policies, times, .. } = state.key_history();
        let policies =
            policies.iter().filter(|it| it.scope.overlaps_prefix(purge.prefix.as_bytes()));
        let keep = policies.map(HistoryPolicy::keep).max().unwrap_or(Duration::ZERO);
        let removed =
            Timestamp::from_millis(times.to_millis(Timestamp::from_millis(purge.removed_by)));

        let expires_ms = removed.saturating_add(keep).as_millis();
        state.change_history_times(&|times| {
            times.record_purge(PurgeRecord { expires_ms, ..purge.clone() });
        });
        Ok(())
    };

    let ((), catalog) =
        router.catalogs().change_catalog::<HistoryCatalog, _>(node, &record, call.deadline).await?;
    router.catalogs().publish_catalog(&catalog, call.deadline).await;
    Ok(())
}

/// Returns the event of a purge of a key or a prefix, unless the purge has certainly failed.
fn purge_event(kind: &str, result: &Result<(u32, String)>) -> Option<Event> {
    let event = |verb| {
        Event::new(EventKind::History, &format!("the history of a {kind} {verb} purged"))
            .with("change", "purged")
    };

    match result {
        Ok((count, next_token)) if next_token.is_empty() => {
            Some(event("was").with("purged", count))
        }
        Ok(_) => Some(event("is being")),
        Err(error) if error.kind() == Kind::Unknown => {
            Some(event("may have been").with("outcome", "unknown"))
        }
        Err(_) => None,
    }
}
