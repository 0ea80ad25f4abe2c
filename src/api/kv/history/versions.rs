//! ListVersions and GetVersion. They need the permission to read all requested keys.

use std::time::Duration;

use kvstore_core::access::{Permission, allow};
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::cluster::history_time::TimeRecords;
use kvstore_core::command::TtlSeconds;
use kvstore_core::error::Result;
use kvstore_core::operations::Rpc;
use kvstore_core::types::{LeaseId, Value, Version};
use kvstore_db::router::{PageTokens, TokenLayout};
use kvstore_db::shard::key_history::query::{
    RetainedVersion, VersionDetail, VersionFilter, VersionItem, VersionQuery, VersionScope,
    VersionTask, VersionedKey,
};
use kvstore_db::state_machine::key_history::rows::VersionOperation;
use kvstore_net::proto::v1::{
    GetVersionRequest, GetVersionResponse, HistoryOperation, KeyVersion, ListVersionsRequest,
    ListVersionsResponse, key_version,
};
use kvstore_storage::util::time::Timestamp;

use super::errors::{missing_version, unexpected_item};
use super::pages::{
    PAGE_BYTES_MAX, PAGE_ITEMS_MAX, decode_token, locate, next_token, page_items, scope_of,
};
use crate::kv::{json_text, validate};
use crate::{Api, call::Call};

impl Api {
    /// Reads one page of the versions of a key or a prefix.
    pub async fn list_versions(
        &self,
        request: ListVersionsRequest,
        call: Call,
    ) -> Result<ListVersionsResponse> {
        let keys = request.key.as_deref().or(request.prefix.as_deref()).unwrap_or_default();
        self.observed(Rpc::ListVersions, call.subject(keys), async {
            let (router, key) = self.readable_keys(
                request.key.as_deref(),
                request.prefix.as_deref(),
                &call.caller,
            )?;

            let ListVersionsRequest { deleted_only, omit_values, .. } = request;
            let since_ms = request.since_ms.unwrap_or(0);
            let options = [key.is_some().into(), since_ms, deleted_only.into()];
            let tokens = PageTokens::new(TokenLayout::ChecksumLast, keys, &options);
            let after = decode_token(tokens, &request.page_token)?;
            let items_max = page_items(request.limit)?;

            let bytes_max = PAGE_BYTES_MAX.min(self.limits().page_bytes);
            let reserved = bytes_max.max(self.read_bytes(1, omit_values));
            call.memory.reserve_response(reserved, call.deadline).await?;

            let query = |catalog: &HistoryCatalog| {
                let omitted = since_ms.checked_sub(1).map(|millis| catalog.times.cut_at(millis));
                let since = omitted
                    .map_or(Timestamp::BEGINNING, |it| it.saturating_add(Duration::from_millis(1)));
                let task = VersionTask::List(VersionFilter { since, deleted_only, omit_values });
                let scope = scope_of(catalog, key.as_ref(), keys)?;
                Ok(VersionQuery { scope, task, after: after.clone(), items_max, bytes_max })
            };
            let (page, catalog) = self.read_history(router, query, call.deadline).await?;

            let mut response = ListVersionsResponse {
                next_page_token: next_token(tokens, &page),
                ..Default::default()
            };
            let versions = page.items.into_iter().map(|item| describe(item, &catalog.times));
            response.versions = versions.collect::<Result<_>>()?;
            Ok(call.memory.settle(response))
        })
        .await
    }

    /// Reads one version of a key.
    pub async fn get_version(
        &self,
        request: GetVersionRequest,
        call: Call,
    ) -> Result<GetVersionResponse> {
        self.observed(Rpc::GetVersion, call.subject(&request.key), async {
            let key = validate::key(request.key, self.limits())?;
            let router = self.router(allow(&call.caller, Permission::Read(&key))?);
            call.memory.reserve_response(self.read_bytes(1, false), call.deadline).await?;

            let version = Version(request.version);
            let query =
                |catalog: &HistoryCatalog| Ok(lookup(vec![locate(catalog, &key, version)?]));
            let (mut page, catalog) = self.read_history(router, query, call.deadline).await?;

            let response = GetVersionResponse {
                version: Some(describe(
                    page.items.pop().ok_or_else(unexpected_item)?,
                    &catalog.times,
                )?),
            };
            Ok(call.memory.settle(response))
        })
        .await
    }
}

/// Returns the query for one version of each key.
pub(super) const fn lookup(keys: Vec<VersionedKey>) -> VersionQuery {
    VersionQuery {
        scope: VersionScope::Keys(keys),
        task: VersionTask::Get,
        after: None,
        items_max: PAGE_ITEMS_MAX,
        bytes_max: PAGE_BYTES_MAX,
    }
}

/// Unpacks the result of a lookup of `version`.
pub(super) fn retained(version: Version, detail: VersionDetail) -> Result<RetainedVersion> {
    match detail {
        VersionDetail::Retained(retained) => Ok(retained),
        VersionDetail::Missing(others) => Err(missing_version(version, &others)),
        _ => Err(unexpected_item()),
    }
}

pub(super) fn describe(
    VersionItem { position, detail }: VersionItem,
    times: &TimeRecords,
) -> Result<KeyVersion> {
    let RetainedVersion { row, is_removal, previous, is_truncated, touched_ttl } =
        retained(position.version, detail)?;
    let attribution = row.attribution.fields();

    let mut version = KeyVersion::default();
    version.key = position.key.into_string();
    version.version = position.version.0;
    version.previous_version = previous.map(|previous| previous.0);
    version.truncated = is_truncated;

    version.time_ms = times.to_millis(attribution.time);
    attribution.user.clone_into(&mut version.user);
    attribution.comment.clone_into(&mut version.comment);
    version.restored_version = attribution.restored_version.map(|restored| restored.0);
    version.set_operation(match row.operation {
        VersionOperation::Put | VersionOperation::Delete if attribution.is_rollback => {
            HistoryOperation::Rollback
        }
        VersionOperation::Existing => HistoryOperation::Existing,
        VersionOperation::Put => HistoryOperation::Put,
        VersionOperation::Patch => HistoryOperation::Patch,
        VersionOperation::Add => HistoryOperation::Add,
        VersionOperation::Delete => HistoryOperation::Delete,
        VersionOperation::Expire => HistoryOperation::Expire,
        VersionOperation::LeaseEnd => HistoryOperation::LeaseEnd,
    });

    version.deleted = is_removal;
    version.ttl = row.ttl.map(TtlSeconds::get);
    version.touched_ttl = touched_ttl;
    version.lease = row.lease.map(LeaseId::get);
    version.content = match row.value {
        Some(Value::Json(text)) => Some(key_version::Content::Value(json_text(text)?)),
        Some(Value::Raw(bytes)) => Some(key_version::Content::Raw(bytes)),
        None => None,
    };
    Ok(version)
}
