//! The key/value operations, implemented once for all transports. Each operation validates its
//! request, authorizes it, calls the router and builds the response.
//!
//! This file has the basic writes and batches, and the other operations have modules of their
//! own. `validate` has the request validation that they share, and `snapshots` limits the open
//! snapshots. Reads reserve memory for their response before they start.
//!
//! Writes are proposed before the first `await`, so that writes started in sequence keep their
//! order. A write with a comment may first have to wait for the history policies (`attribution`).

pub(crate) mod activity;
mod aggregate;
mod attribution;
mod catalogs;
mod count;
pub(super) mod delete_range;
pub(super) mod delete_record;
mod feeds;
mod field_adds;
mod get;
pub(super) mod history;
mod job_operations;
pub(super) mod leases;
mod operation_errors;
pub(super) mod pipelined;
pub(super) mod query;
mod query_options;
mod queues;
mod quotas;
pub(super) mod range;
pub(super) mod range_reply;
mod recording;
pub(super) mod scan;
mod scopes;
pub(super) mod selection;
pub(super) mod snapshots;
pub(super) mod txn;
mod update;
pub(super) mod usage;
pub mod validate;
mod waiting;
pub(super) mod watch;

use std::collections::HashMap;
use std::future::Future;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvstore_core::access::{Permission, allow};
use kvstore_core::cluster::Capability;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::{Key, RequestId, Value, Version};
use kvstore_db::router::{Atomicity, Batch, ClusterCounts, Put, Query, delete_result, put_result};
use kvstore_db::tasks::spawn_blocking;
use kvstore_db::test_mode::is_unit_test;
use kvstore_net::proto::v1::{
    self, BatchGetRequest, BatchGetResponse, BatchPutRequest, BatchPutResponse, DeleteRequest,
    DeleteResponse, GetRingRequest, GetRingResponse, PutRequest, PutResponse, StatsRequest,
    StatsResponse, put_request,
};
use kvstore_storage::engine::Direction;

use self::attribution::AttributionResult;
pub(super) use self::get::GetAttempt;
pub(super) use self::recording::RunningCall;
use super::subject::CallSubject;
use super::{Api, call::Call};

impl Api {
    /// Stores one value.
    pub fn put(
        &self,
        request: PutRequest,
        call: Call,
    ) -> impl Future<Output = Result<PutResponse>> + use<> {
        let started = RunningCall::now(Rpc::Put, put_subject(&request, &call));
        let proposed = self.propose_attributed(request, &call, Self::propose_put);
        let api = self.clone();
        async move {
            let stored = async { Ok(PutResponse { version: proposed?.await?.0 }) };
            api.observed_since(started, stored).await
        }
    }

    fn propose_put(
        &self,
        request: PutRequest,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<BoxFuture<'static, Result<Version>>> {
        if !pipelined::is_plain(&request) {
            return self.put_as_txn(request, attribution, call);
        }

        let put = self.checked_put(request, call)?;
        let router = self.router(allow(&call.caller, Permission::Write(&put.key))?);
        let id = put.request_id.clone();
        let ticket = router.propose_put(put, attribution?, call.deadline, None)?;

        // Boxed so that the write's future is not copied into each enclosing future.
        Ok(put_result(ticket, id, call.deadline).boxed())
    }

    fn checked_put(&self, request: PutRequest, call: &Call) -> Result<Put> {
        self.check_serving()?;
        let limits = self.limits();
        let PutRequest {
            key,
            ttl,
            if_version,
            request_id,
            content,
            keep_ttl: _,
            lease: _,
            if_exists: _,
            comment: _,
        } = request;
        let key = validate::key(key, limits)?;
        let value = match content {
            Some(put_request::Content::Value(text)) => validate::json(text, limits)?,
            Some(put_request::Content::Raw(bytes)) => validate::raw(bytes, limits)?,
            None => {
                let message = "no value was given; set value (JSON text in a string) or raw (bytes, base64 in REST)";
                return Err(Error::new(Reason::InvalidValue, message));
            }
        };
        Ok(Put {
            key,
            value,
            ttl: validate::ttl(ttl)?,
            if_version: if_version.map(Version),
            request_id: self.single_key_id(request_id.as_deref(), call)?,
        })
    }

    /// Validates the request id of a plain put or a delete, which may be sequenced.
    fn single_key_id(&self, text: Option<&str>, call: &Call) -> Result<Option<RequestId>> {
        let Some((slot, number)) = text.and_then(RequestId::split_sequenced) else {
            return call.request_id(text);
        };

        // Another node may already know the new version, and have stored an attempt under the slot.
        if !self.has_capability(Capability::SequencedIds)? {
            let message = "a sequenced request id needs cluster version 8, which this node has not reached; the write was not applied; try another node, or use another form of id";
            return Err(Error::new(Reason::NotServing, message));
        }
        Ok(call.request_id(Some(slot))?.map(|slot| slot.numbered(number)))
    }

    /// Removes one key.
    pub fn delete(
        &self,
        request: DeleteRequest,
        call: Call,
    ) -> impl Future<Output = Result<DeleteResponse>> + use<> {
        let started = RunningCall::now(Rpc::Delete, call.subject(&request.key));
        let proposed = self.propose_attributed(request, &call, Self::propose_delete);
        let api = self.clone();
        async move {
            let deleted = async { Ok(DeleteResponse { deleted: proposed?.await? }) };
            api.observed_since(started, deleted).await
        }
    }

    fn propose_delete(
        &self,
        request: DeleteRequest,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<impl Future<Output = Result<bool>> + use<>> {
        let (key, if_version, id) = self.checked_delete(request, call)?;
        let router = self.router(allow(&call.caller, Permission::Write(&key))?);
        let ticket = router.propose_delete(key, if_version, id.clone(), attribution?, None)?;
        Ok(delete_result(ticket, id, call.deadline))
    }

    fn checked_delete(
        &self,
        request: DeleteRequest,
        call: &Call,
    ) -> Result<(Key, Option<Version>, Option<RequestId>)> {
        self.check_serving()?;
        let DeleteRequest { key, if_version, request_id, comment: _ } = request;
        let key = validate::key(key, self.limits())?;
        Ok((key, if_version.map(Version), self.single_key_id(request_id.as_deref(), call)?))
    }

    /// Stores many JSON values.
    pub fn batch_put(
        &self,
        request: BatchPutRequest,
        call: Call,
    ) -> impl Future<Output = Result<BatchPutResponse>> + use<> {
        let entries = &request.entries;
        let first = entries.keys().next().map(String::as_str);
        let bytes = entries.iter().map(|(key, value)| key.len() + value.len()).sum();
        let subject = call.subject_of_many(first, entries.len()).writing(bytes);
        let started = RunningCall::now(Rpc::BatchPut, subject);

        let proposed = self.propose_attributed(request, &call, Self::propose_batch);

        let api = self.clone();
        async move {
            let stored = async { Ok(BatchPutResponse { count: proposed?.await? }) };
            api.observed_since(started, stored).await
        }
    }

    fn propose_batch(
        &self,
        request: BatchPutRequest,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<impl Future<Output = Result<u32>> + use<>> {
        self.check_serving()?;
        let BatchPutRequest { entries, ttl, request_id, per_shard, comment: _ } = request;
        let entries = self.checked_entries(entries)?;
        let ttl = validate::ttl(ttl)?;
        let request_id = call.request_id(request_id.as_deref())?;

        let router = self.router(allow(&call.caller, Permission::WriteAll(&entries))?);
        let router = router.attributed(attribution?).charging(call.memory.account());
        let atomicity = if per_shard { Atomicity::PerShard } else { Atomicity::Required };
        router.put_batch(Batch { entries, ttl, request_id }, atomicity, call.deadline)
    }

    fn checked_entries(&self, entries: HashMap<String, String>) -> Result<Vec<(Key, Value)>> {
        let limits = self.limits();
        let bytes = entries.iter().map(|(key, value)| key.len() + value.len()).sum();
        validate::batch_size(entries.len(), bytes, limits)?;

        let checked = entries.into_iter().map(|(key, value)| {
            let value =
                validate::json(value, limits).map_err(|error| validate::in_entry(error, &key))?;
            let shown = key.clone();
            let key =
                validate::key(key, limits).map_err(|error| validate::in_entry(error, &shown))?;
            Ok((key, value))
        });
        let mut checked = checked.collect::<Result<Vec<_>>>()?;

        // Hash map order is random, and a simulation must replay identically.
        if is_unit_test() {
            checked.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
        }
        Ok(checked)
    }

    /// Reads many keys.
    pub async fn batch_get(
        &self,
        request: BatchGetRequest,
        call: Call,
    ) -> Result<BatchGetResponse> {
        let first = request.keys.first().map(String::as_str);
        let subject = call.subject_of_many(first, request.keys.len());
        self.observed(Rpc::BatchGet, subject, async {
            let limits = self.limits();
            let bytes = request.keys.iter().map(String::len).sum();
            validate::batch_size(request.keys.len(), bytes, limits)?;
            let freshness = validate::freshness(request.consistency, self.limits())?;
            let keys = request.keys.into_iter().map(|key| validate::key(key, limits));
            let keys = keys.collect::<Result<Vec<_>>>()?;

            let router = self.router(allow(&call.caller, Permission::ReadAll(&keys))?);
            let most = self.read_bytes(keys.len(), false);
            call.memory.reserve_response(most, call.deadline).await?;

            // Under contention, any batch read may become a transaction.
            let router = router.charging(call.memory.account());
            let items = if validate::is_snapshot(request.consistency) {
                Box::pin(router.snapshots().read_keys_atomically(
                    keys,
                    limits.page_bytes,
                    call.deadline,
                ))
                .await?
            } else {
                router.read_keys(keys, limits.page_bytes, freshness, call.deadline).await?
            };

            let items = items.into_iter().map(v1::Item::from).collect();
            Ok(call.memory.settle(BatchGetResponse { items }))
        })
        .await
    }

    /// Returns the largest number of bytes that a read of `items` keys can return.
    fn read_bytes(&self, items: usize, keys_only: bool) -> usize {
        let limits = self.limits();
        let item = limits.key_bytes + if keys_only { 0 } else { limits.value_bytes };
        items.saturating_mul(item).min(limits.page_bytes)
    }

    /// Builds the plain query of a key range.
    pub(super) fn key_query(
        &self,
        start: &str,
        end: &str,
        prefix: Option<&str>,
        reverse: bool,
        keys_only: bool,
    ) -> Result<Query> {
        let prefix = prefix.unwrap_or_default();
        for (text, name) in [(start, "start_key"), (end, "end_key"), (prefix, "prefix")] {
            validate::bound(text, name, self.limits())?;
        }
        let direction = if reverse { Direction::Reverse } else { Direction::Forward };
        Query::new(start, end, prefix, direction, keys_only)
    }

    /// Returns this node's view of which node leads each shard.
    #[expect(clippy::unused_async, reason = "all unary handlers return a future")]
    pub async fn get_ring(&self, _: GetRingRequest, call: Call) -> Result<GetRingResponse> {
        self.check_running()?;
        allow(&call.caller, Permission::Known).map(drop)?;
        Ok(GetRingResponse::clone(&self.0.cluster.ring()))
    }

    /// Returns storage and operation statistics.
    pub(super) async fn stats(&self, _: StatsRequest, call: Call) -> Result<StatsResponse> {
        let router = self.router(allow(&call.caller, Permission::Observe)?);
        let counts = router.statistics().counts().await?;
        let api = self.clone();
        let collected = spawn_blocking(move || api.collect_stats(counts)).await;
        collected.map_err(|error| Error::new(Reason::Internal, error.to_string()))
    }

    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    fn collect_stats(&self, counts: ClusterCounts) -> StatsResponse {
        let environment = self.0.node.environment.status();
        let shards: Vec<_> = counts
            .shards
            .into_iter()
            .map(|shard| v1::ShardStats { exact: shard.is_exact, ..shard.statistics.into() })
            .collect();
        let operations = self.0.metrics.operations();
        StatsResponse {
            keys: shards.iter().map(|shard| shard.keys).sum(),
            bytes: shards.iter().map(|shard| shard.bytes).sum(),
            disk_bytes: self.0.node.disk_bytes() as f64,
            memory_bytes: environment.memory_bytes as f64,
            operations: operations.map(|(op, count)| (op.to_owned(), count as f64)).collect(),
            shards,
            node: self.0.node.id.clone(),
            uptime_seconds: self.uptime().as_secs_f64(),
            exact: counts.is_exact,
        }
    }
}

#[inline]
fn put_subject(request: &PutRequest, call: &Call) -> CallSubject {
    let value_bytes = match &request.content {
        Some(put_request::Content::Value(text)) => text.len(),
        Some(put_request::Content::Raw(bytes)) => bytes.len(),
        None => 0,
    };
    call.subject(&request.key).writing(request.key.len() + value_bytes)
}

/// Converts stored JSON text to a string. It is not parsed again, because it was validated on write
/// and all data on disk is checksummed.
#[inline]
pub(super) fn json_text(text: bytes::Bytes) -> Result<String> {
    String::from_utf8(text.into())
        .map_err(|_| Error::new(Reason::Corruption, "stored JSON text is not UTF-8"))
}
