//! ReadAt, which reads the state of a past time. It needs the permission to read all requested keys.

use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::{Key, Version};
use kvstore_db::router::{AHEAD_MAX_MS, PageTokens, TokenLayout};
use kvstore_db::shard::key_history::query::{
    VersionDetail, VersionPage, VersionPosition, VersionQuery, VersionScope, VersionTask,
    VersionedKey,
};
use kvstore_net::proto::v1::{ReadAtRequest, ReadAtResponse};

use super::errors::{no_policy, too_early, unreachable};
use super::pages::{PAGE_BYTES_MAX, decode_token, next_token, page_items};
use super::versions::describe;
use crate::kv::validate;
use crate::{Api, call::Call};

impl Api {
    /// Reads a key, or one page of a prefix, as it was at a past time.
    pub async fn read_at(&self, request: ReadAtRequest, call: Call) -> Result<ReadAtResponse> {
        let ReadAtRequest { time_ms, omit_values, .. } = request;
        let keys = request.key.as_deref().or(request.prefix.as_deref()).unwrap_or_default();
        self.observed(Rpc::ReadAt, call.subject(keys), async {
            let (router, key) = self.readable_keys(
                request.key.as_deref(),
                request.prefix.as_deref(),
                &call.caller,
            )?;
            let start = self.start_position(&request)?;
            let items_max = page_items(request.limit)?;
            self.check_past_time(time_ms)?;

            let bytes_max = PAGE_BYTES_MAX.min(self.limits().page_bytes);
            let reserved = bytes_max.max(self.read_bytes(1, omit_values));
            call.memory.reserve_response(reserved, call.deadline).await?;

            let tokens = |catalog: &HistoryCatalog| {
                let options = [key.is_some().into(), catalog.times.cut_at(time_ms).as_millis()];
                PageTokens::new(TokenLayout::Versioned, keys, &options)
            };
            let query = |catalog: &HistoryCatalog| {
                let policy = self.policy_reaching(catalog, keys, time_ms, true)?;
                let scope = match &key {
                    Some(key) => VersionScope::Keys(vec![VersionedKey::new(
                        policy.id,
                        key.clone(),
                        Version::ABSENT,
                    )]),
                    None => VersionScope::Prefixes(vec![(policy.id, keys.to_owned())]),
                };

                let task = VersionTask::ReadAt { cut: catalog.times.cut_at(time_ms), omit_values };
                let after =
                    decode_token(tokens(catalog), &request.page_token)?.or_else(|| start.clone());
                Ok(VersionQuery { scope, task, after, items_max, bytes_max })
            };
            let (mut page, catalog) = self.read_history(router, query, call.deadline).await?;

            end_before(&mut page, &request.end_key);
            check_reached(&page, &catalog, keys, key.is_some(), time_ms)?;

            let mut response = ReadAtResponse {
                next_page_token: next_token(tokens(&catalog), &page),
                ..Default::default()
            };
            let versions = page.items.into_iter().map(|item| describe(item, &catalog.times));
            response.versions = versions.collect::<Result<_>>()?;
            Ok(call.memory.settle(response))
        })
        .await
    }

    /// Validates the bounds of `request`, and returns the position before its first key.
    fn start_position(&self, request: &ReadAtRequest) -> Result<Option<VersionPosition>> {
        let ReadAtRequest { start_key, end_key, .. } = request;
        if request.key.is_some() && !(start_key.is_empty() && end_key.is_empty()) {
            let message = "start_key and end_key need a prefix, and cannot be combined with key";
            return Err(Error::new(Reason::InvalidRequest, message).with("field", "start_key"));
        }

        self.key_query(start_key, end_key, None, false, true)?;
        let start =
            (!start_key.is_empty()).then(|| validate::key(start_key.clone(), self.limits()));
        Ok(start.transpose()?.map(VersionPosition::before))
    }

    fn check_past_time(&self, time_ms: u64) -> Result<()> {
        let now_ms = self.history_member()?.node()?.clock.undisputed_time()?.as_millis();
        if time_ms <= now_ms.saturating_add(AHEAD_MAX_MS) {
            return Ok(());
        }

        let message = format!(
            "time_ms is {} ms in the future; check the time zone and the clock",
            time_ms - now_ms
        );
        Err(Error::new(Reason::InvalidRequest, message).with("field", "time_ms"))
    }

    /// Returns the policy that knows all keys which start with `keys` at `time_ms`. With
    /// `is_consistent`, it must also have a consistent state of that time.
    pub(super) fn policy_reaching<'c>(
        &self,
        catalog: &'c HistoryCatalog,
        keys: &str,
        time_ms: u64,
        is_consistent: bool,
    ) -> Result<&'c HistoryPolicy> {
        let policy =
            catalog.covering(keys.as_bytes()).ok_or_else(|| no_policy("all of the keys"))?;
        let now_ms = self.history_member()?.node()?.clock.cluster_time().as_millis();

        let consistent_ms =
            if is_consistent { catalog.times.consistent_since_ms() } else { Some(0) };
        let earliest_ms = catalog.earliest_ms(policy, now_ms).zip(consistent_ms);
        match earliest_ms.map(|(complete_ms, consistent_ms)| complete_ms.max(consistent_ms)) {
            Some(earliest_ms) if time_ms < earliest_ms => Err(too_early(time_ms, earliest_ms)),
            Some(_) => Ok(policy),
            None => {
                let message = "the history policy is still recording the existing values; it knows only the times after that has finished";
                Err(Error::new(Reason::FailedPrecondition, message))
            }
        }
    }
}

/// Drops `end_key` and the later keys, unless `end_key` is empty.
fn end_before(page: &mut VersionPage, end_key: &str) {
    let is_inside = |key: &Key| end_key.is_empty() || key.as_str() < end_key;
    page.items.retain(|item| is_inside(&item.position.key));
    page.resume_after.take_if(|end| !is_inside(&end.key));
}

/// Fails if `page` may lack a key that existed at `time_ms`.
fn check_reached(
    page: &VersionPage,
    catalog: &HistoryCatalog,
    keys: &str,
    is_key: bool,
    time_ms: u64,
) -> Result<()> {
    if let Some(item) = page.items.iter().find(|item| item.detail == VersionDetail::Unreachable) {
        return Err(unreachable(item.position.key.as_str(), time_ms));
    }

    let is_found = is_key && !page.items.is_empty();
    let mut purges = catalog.times.purges_after(catalog.times.cut_at(time_ms));
    match purges.find(|purge| !is_found && purge.overlaps(keys, is_key)) {
        Some(purge) => Err(unreachable(&purge.prefix, time_ms)),
        None => Ok(()),
    }
}
