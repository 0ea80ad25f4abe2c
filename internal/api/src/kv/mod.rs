//! The key/value operations, implemented once for all transports. Each operation validates its
//! request, authorizes it, calls the router and builds the response.
//!
//! This file has the basic unary operations, and the other operations have modules of their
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
pub(super) mod history;
pub(super) mod leases;
mod operation_errors;
pub(super) mod pipelined;
pub(super) mod query;
mod query_options;
mod quotas;
pub(super) mod range;
pub(super) mod range_reply;
pub(super) mod scan;
mod scopes;
pub(super) mod selection;
pub(super) mod snapshots;
pub(super) mod txn;
mod update;
pub(super) mod usage;
pub mod validate;
pub(super) mod watch;

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Once};
use std::task::Poll;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use kvstore_internal_core::operations::{OperationClass, Rpc};
use kvstore_internal_db::test_mode::is_unit_test;
use kvstore_json::Pointer;

use self::attribution::AttributionResult;
use super::memory::CallMemory;
use super::subject::CallSubject;
use super::{Api, call::Call};
use crate::access::{Caller, CallerExt as _, Permission, allow};
use crate::cluster::Capability;
use crate::error::{Cause, Error, ErrorExt as _, Kind, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::prelude::*;
use crate::proto::v1::{
    self, BatchGetRequest, BatchGetResponse, BatchPutRequest, BatchPutResponse, DeleteRequest,
    DeleteResponse, GetRequest, GetResponse, GetRingRequest, GetRingResponse, PutRequest,
    PutResponse, StatsRequest, StatsResponse, get_response, put_request,
};
use crate::router::{
    Atomicity, Batch, ClusterCounts, Freshness, Put, Query, delete_result, put_result,
};
use crate::shard::ReadDocument;
use crate::storage::Direction;
use crate::tasks::spawn_blocking;
use crate::telemetry::slow::{FinishedCall, SlowListExt as _};
use crate::telemetry::{Outcome, Stages, Subject, stages};
use crate::types::{Key, LeaseId, RequestId, Value, Version};

/// A call in progress, for metrics and the slow request log.
pub(super) struct RunningCall {
    op: Rpc,
    subject: CallSubject,
    at: std::time::Instant,
}

impl RunningCall {
    /// Starts timing a call. `subject` identifies its keys.
    #[inline]
    pub(super) fn now(op: Rpc, subject: CallSubject) -> Self {
        Self { op, subject, at: std::time::Instant::now() }
    }

    /// Adds the usage to the error of a full tenant, if the client may read all of the
    /// tenant's keys. A tenant such as `tenants/` includes the data of other users.
    #[cold]
    fn disclose_usage(&self, error: Error) -> Error {
        let Some((used, history_bytes)) = error.tenant_usage() else { return error };
        let tenant = error.metadata().iter().find(|(name, _)| *name == "tenant");
        let Some((_, tenant)) = tenant else { return error };

        // A long name is truncated, possibly within a character. The rest is a wider prefix.
        let prefix = tenant.trim_end_matches(char::REPLACEMENT_CHARACTER).as_bytes();
        let rights = self.subject.user.rights();
        if !query::covers_prefix(rights, prefix) {
            return error;
        }
        if history_bytes == 0 {
            return error.with("used", used);
        }

        let message = format!(
            "{}; it uses {used} bytes, of which {history_bytes} are history",
            error.message()
        );
        error.reworded(message).with("used", used).with("history", history_bytes)
    }
}

impl Api {
    /// Runs `work` and records its outcome and latency. `subject` identifies its keys.
    pub(super) fn observed<'a, T: Send + 'a>(
        &'a self,
        op: Rpc,
        subject: CallSubject,
        work: impl Future<Output = Result<T>> + Send + 'a,
    ) -> impl Future<Output = Result<T>> + 'a {
        // Boxed, because each enclosing future would otherwise hold another copy of the state of
        // `work`.
        let work: BoxFuture<'a, Result<T>> = match self.check_serving() {
            Ok(()) => Box::pin(work),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        };
        self.observed_since(RunningCall::now(op, subject), work)
    }

    /// Like [`Self::observed`], for a write that is already queued. Does not check that the node is
    /// still serving, because a queued write may be applied during shutdown and so must not be
    /// reported as rejected.
    pub(super) async fn observed_since<T>(
        &self,
        started: RunningCall,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (result, stages) = stages::timed(std::pin::pin!(work)).await;
        self.record(&started, stages, result.as_ref().err());
        result.map_err(|error| started.disclose_usage(error))
    }

    /// Records a completed call. `stages` is the latency breakdown of its write, if any.
    pub(super) fn record(
        &self,
        started: &RunningCall,
        stages: Option<Stages>,
        error: Option<&Error>,
    ) {
        let RunningCall { op, subject, at } = started;
        let user = subject.user.get();
        self.record_of(*op, *at, stages, error, user, || subject.keys);

        if let Some(sample) = self.0.activity.sample(subject.written_bytes) {
            let is_write = match op.class() {
                OperationClass::Write => *op != Rpc::Txn || subject.written_bytes > 0,
                OperationClass::Read | OperationClass::Waiting => false,
                OperationClass::Monitoring | OperationClass::Unmetered => return,
            };
            self.0.activity.record(sample, is_write, &subject.keys, user);
        }
    }

    /// Like [`Self::record`], for a get. Copies the key only if the get is slow or sampled.
    #[inline]
    fn record_get(
        &self,
        key: &str,
        caller: &Caller,
        started: std::time::Instant,
        error: Option<&Error>,
    ) {
        let user = caller.user_name();
        self.record_of(Rpc::Get, started, None, error, user, || Subject::of(key));

        if let Some(sample) = self.0.activity.sample(0) {
            self.0.activity.record(sample, false, &Subject::of(key), user);
        }
    }

    /// Updates the metrics and the slow request log, which calls `subject` only for a slow call.
    #[inline]
    fn record_of(
        &self,
        op: Rpc,
        started: std::time::Instant,
        stages: Option<Stages>,
        error: Option<&Error>,
        user: Option<&str>,
        subject: impl FnOnce() -> Subject,
    ) {
        let outcome = match error.map(Error::kind) {
            // A missing key or a version mismatch is a normal result, not a service failure.
            None | Some(Kind::NotFound | Kind::Mismatch) => Outcome::Ok,
            Some(Kind::Invalid) => Outcome::Invalid,
            // A full tenant is the client's problem, and must not raise the error rate.
            _ if error.is_some_and(|it| it.is_caused_by(Cause::TenantFull)) => Outcome::Invalid,
            Some(_) => Outcome::Error,
        };

        let took = started.elapsed();
        self.0.metrics.rpc(op).record(outcome, took);
        if let Some(error) = error.filter(|_| outcome != Outcome::Ok) {
            self.0.metrics.rejected(error.reason().as_str());
        }

        // Poll blocks by design, so it does not count as slow.
        if op != Rpc::Poll {
            let reason = error.map(|error| error.reason().as_str());
            self.0.slow.note_by(user, &FinishedCall { op, started, took, stages, reason }, subject);
        }
    }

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
            return self.put_with_lifetime(request, attribution, call);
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
            request_id: call.request_id(request_id.as_deref())?,
        })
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
        Ok((key, if_version.map(Version), call.request_id(request_id.as_deref())?))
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
        let atomicity = if per_shard { Atomicity::PerShard } else { self.batch_atomicity() };
        router.put_batch(Batch { entries, ttl, request_id }, atomicity, call.deadline)
    }

    /// Returns the atomicity to request for a batch. Batches are atomic in cluster version 2 and
    /// later. A node that has just started may have no cluster version or an outdated one, so it
    /// falls back to per-shard batches only after a quorum confirms the lower version.
    fn batch_atomicity(&self) -> Atomicity {
        if self.0.cluster.check_capability(Capability::Transactions).is_ok() {
            return Atomicity::Required;
        }
        if injected_bugs::is(Bug::VersionNotLoaded) {
            return Atomicity::PerShard;
        }
        let cluster = Arc::clone(&self.0.cluster);
        Atomicity::IfSupported(Box::new(move || {
            let is_supported = cluster.confirm_capability(Capability::Transactions);
            Box::pin(is_supported.inspect_ok(|is_supported| {
                static WARNING: Once = Once::new();
                if !is_supported {
                    WARNING.call_once(|| logging::warn!(
                        "batches are atomic only within each shard at cluster version 1; run `kvstore cluster upgrade`"
                    ));
                }
            }))
        }))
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

    /// Reads one key.
    pub async fn get(&self, request: GetRequest, call: Call) -> Result<GetResponse> {
        match self.get_now(request, &call.caller, &call.memory, usize::MAX)? {
            GetAttempt::Done(response) => Ok(response),
            GetAttempt::Wait(read) => Box::pin(self.get_fresh(read, call)).await,
        }
    }

    /// Reads one key. Returns `None`, and records no call, if its value exceeds `bytes_max`.
    pub(super) async fn get_small(
        &self,
        request: GetRequest,
        call: Call,
        bytes_max: usize,
    ) -> Result<Option<GetResponse>> {
        match self.get_now(request, &call.caller, &call.memory, bytes_max)? {
            GetAttempt::Done(response) => Ok(Some(response)),
            GetAttempt::Wait(read) => Box::pin(self.get_fresh_up_to(read, call, bytes_max)).await,
        }
    }

    /// Reads one key, if that is possible without waiting for a quorum or for memory. The response
    /// is not counted against the memory budget, so the caller must pass it to the transport
    /// without waiting. A value above `bytes_max` is left to the waiting read.
    ///
    /// The call chain down to the engine is `#[inline]`, because each call would otherwise copy the
    /// document.
    #[inline]
    pub(super) fn get_now(
        &self,
        request: GetRequest,
        caller: &Caller,
        memory: &CallMemory,
        bytes_max: usize,
    ) -> Result<GetAttempt> {
        let started = std::time::Instant::now();
        let GetRequest { key, consistency, pointer } = request;
        let key = self.check_serving().and_then(|()| validate::key(key, self.limits()));
        let key = key.inspect_err(|error| self.record_get("", caller, started, Some(error)))?;

        let read = || {
            let freshness = validate::freshness(consistency, self.limits())?;
            let pointer = pointer.as_deref().map(|text| self.get_pointer(text)).transpose()?;
            let router = self.router(allow(caller, Permission::Read(&key))?);
            Ok(match router.read_key_now(key.as_bytes(), freshness)? {
                Poll::Ready(document) if fits(document.as_ref(), memory, bytes_max) => {
                    Ok(found(document, pointer.as_deref())?)
                }
                _ => Err((freshness, pointer)),
            })
        };

        let response = match read() {
            Ok(Err((freshness, pointer))) => {
                return Ok(GetAttempt::Wait(WaitingGet { key, pointer, freshness, started }));
            }
            Ok(Ok(response)) => Ok(response),
            Err(error) => Err(error),
        };
        self.end_get(key, caller, started, response).map(GetAttempt::Done)
    }

    /// Reads one key, after waiting until the read can be served at the requested consistency
    /// level.
    pub(super) async fn get_fresh(&self, read: WaitingGet, call: Call) -> Result<GetResponse> {
        let response = self.get_fresh_up_to(read, call, usize::MAX).await?;
        Ok(response.expect("no value exceeds the limit"))
    }

    async fn get_fresh_up_to(
        &self,
        read: WaitingGet,
        call: Call,
        bytes_max: usize,
    ) -> Result<Option<GetResponse>> {
        let WaitingGet { key, pointer, freshness, started } = read;
        let response = async {
            let router = self.router(allow(&call.caller, Permission::Read(&key))?);
            let mut document = router.read_key(key.as_bytes(), freshness, call.deadline).await?;
            let bytes = value_bytes(document.as_ref());
            if bytes <= bytes_max && !call.memory.try_reserve_response(bytes) {
                // The value's size is known only after reading it. Drop the value while waiting for
                // that much memory, and then read the key again.
                drop(document);
                call.memory.reserve_response(bytes, call.deadline).await?;
                document = router.read_key(key.as_bytes(), freshness, call.deadline).await?;
            }
            let is_small = value_bytes(document.as_ref()) <= bytes_max;
            is_small.then(|| found(document, pointer.as_deref())).transpose()
        };
        let response = response.await.transpose();
        response.map(|response| self.end_get(key, &call.caller, started, response)).transpose()
    }

    /// Records a completed read, and moves the key into the response.
    #[inline]
    fn end_get(
        &self,
        key: Key,
        caller: &Caller,
        started: std::time::Instant,
        response: Result<GetResponse>,
    ) -> Result<GetResponse> {
        let error = response.as_ref().err();
        self.record_get(key.as_str(), caller, started, error);
        let mut response = response?;
        response.key = key.into_string();
        Ok(response)
    }

    /// Returns a key's current version for a conditional write, or [`Version::ABSENT`] if the key
    /// does not exist. Requires write permission, not read permission.
    pub(super) async fn version(&self, key: String, call: Call) -> Result<Version> {
        self.observed(Rpc::Get, call.subject(&key), async {
            let key = validate::key(key, self.limits())?;
            let router = || allow(&call.caller, Permission::Write(&key)).map(|it| self.router(it));
            let fresh = Freshness::Linearizable;
            let now = router()?.read_key_now(key.as_bytes(), fresh)?;
            let document = if let Poll::Ready(document) = now {
                document
            } else {
                router()?.read_key(key.as_bytes(), fresh, call.deadline).await?
            };
            Ok(document.map_or(Version::ABSENT, |document| document.version))
        })
        .await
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

            let items = if validate::is_snapshot(request.consistency) {
                self.0.cluster.check_capability(Capability::Snapshots)?;
                let router = router.charging(call.memory.account());
                Box::pin(router.read_keys_atomically(keys, limits.page_bytes, call.deadline))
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
        let peers_can_count = self.0.cluster.check_capability(Capability::ExactCounts).is_ok();
        let counts = router.counts(peers_can_count).await?;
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

/// The result of attempting a read without waiting.
pub(super) enum GetAttempt {
    /// The read completed.
    Done(GetResponse),
    /// The read must wait for one of three things: a quorum's confirmation, the durability of a
    /// write that the read saw, or space for the value in the client's memory budget.
    Wait(WaitingGet),
}

/// A read that has to wait.
pub(super) struct WaitingGet {
    key: Key,
    pointer: Option<Box<Pointer>>,
    freshness: Freshness,
    started: std::time::Instant,
}

impl WaitingGet {
    /// Returns the memory that the key and the pointer use.
    pub(super) fn bytes(&self) -> usize {
        self.key().len() + self.pointer.as_deref().map_or(0, selection::pointer_bytes)
    }

    pub(super) fn key(&self) -> &str {
        self.key.as_str()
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

fn value_bytes(document: Option<&ReadDocument>) -> usize {
    document.map_or(0, |document| document.value.bytes().len())
}

/// True if `document` has at most `bytes_max` bytes, and fits into the client's share of memory.
#[inline]
fn fits(document: Option<&ReadDocument>, memory: &CallMemory, bytes_max: usize) -> bool {
    let bytes = value_bytes(document);
    bytes <= bytes_max && memory.fits_response(bytes)
}

/// Builds a response with an empty key, which the caller fills in.
#[inline]
fn found(document: Option<ReadDocument>, pointer: Option<&Pointer>) -> Result<GetResponse> {
    let Some(ReadDocument { mut value, version, ttl_seconds, lease }) = document else {
        return Err(Error::new(Reason::KeyNotFound, "the key does not exist"));
    };
    if let Some(pointer) = pointer {
        value = selection::part(&value, pointer)?;
    }
    let content = match value {
        Value::Json(text) => get_response::Content::Value(json_text(text)?),
        Value::Raw(bytes) => get_response::Content::Raw(bytes),
    };
    Ok(GetResponse {
        key: String::new(),
        version: version.0,
        ttl: ttl_seconds,
        lease: lease.map(LeaseId::get),
        content: Some(content),
    })
}

/// Converts stored JSON text to a string. It is not parsed again, because it was validated on write
/// and all data on disk is checksummed.
#[inline]
pub(super) fn json_text(text: bytes::Bytes) -> Result<String> {
    String::from_utf8(text.into())
        .map_err(|_| Error::new(Reason::Corruption, "stored JSON text is not UTF-8"))
}
