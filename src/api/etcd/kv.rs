//! The KV service. `Put` and `DeleteRange` run as transactions with one operation.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{StreamExt as _, stream};
use kvstore_core::access::Permission;
use kvstore_core::command::etcd::{
    EtcdError, EtcdOperation, EtcdOperationResult, EtcdTxn, KeySpan, Revision, TxnResult,
};
use kvstore_core::operations::Rpc;
use kvstore_db::router::Freshness;
use kvstore_net::proto::etcd::etcdserverpb::kv_server::Kv;
use kvstore_net::proto::etcd::etcdserverpb::range_request::SortTarget;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request as Operation;
use kvstore_net::proto::etcd::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use kvstore_storage::engine::KeyRange;
use tonic::{Request, Response, Status};

use super::errors::{for_metrics, to_status};
use super::{EtcdService, Reply, etcd_methods, paths, request, response, txn_memory, validate};
use crate::call::Call;
use crate::grpc::STREAM_BUFFER_BYTES;
use crate::grpc::buffers::{ResponseStream, streaming};
use crate::kv::delete_record::{Bounds, DeleteRecord};
use crate::kv::validate::batch_size;

/// The compacted revision that etcd reports for a store that was never compacted.
const NEVER_COMPACTED: i64 = -1;

impl Kv for EtcdService {
    type RangeStreamStream = ResponseStream<RangeStreamResponse>;

    etcd_methods! {
        range(RangeRequest) -> RangeResponse = serve_range;
        range_stream(RangeRequest) -> ResponseStream<RangeStreamResponse> = serve_range_stream;
        put(PutRequest) -> PutResponse = serve_put;
        delete_range(DeleteRangeRequest) -> DeleteRangeResponse = serve_delete_range;
        txn(TxnRequest) -> TxnResponse = serve_txn;
        compact(CompactionRequest) -> CompactionResponse = serve_compact;
    }
}

impl EtcdService {
    async fn serve_range(&self, request: Request<RangeRequest>) -> Reply<RangeResponse> {
        let (request, call) = self.call(request)?;
        let op = if request.range_end.is_empty() { Rpc::Get } else { Rpc::Range };

        // This is the request of `etcdctl endpoint health`, on which rolling restarts wait.
        if request.key == b"health"[..] && request.range_end.is_empty() && !request.serializable {
            self.check_ready()?;
        }

        let read = async {
            validate::range(&request)?;
            self.read_range(&request, &call).await
        };
        self.observed(op, call.etcd_subject(&request.key), read).await.map(Response::new)
    }

    async fn serve_range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Reply<ResponseStream<RangeStreamResponse>> {
        let (request, call) = self.call(request)?;
        let subject = call.etcd_subject(&request.key);

        let start = async {
            validate::range_stream(&request)?;
            if request.sort_target() == SortTarget::Key {
                return Ok(self.stream_range(request, call).await?.into_stream().boxed());
            }

            // Sorting needs all records anyway.
            let range_response = Some(self.read_range(&request, &call).await?);
            Ok(stream::iter([Ok(RangeStreamResponse { range_response })]).boxed())
        };
        let chunks = self.observed(Rpc::Scan, subject, start).await?;
        Ok(streaming(self.api.counted("grpc", chunks), STREAM_BUFFER_BYTES))
    }

    async fn serve_put(&self, request: Request<PutRequest>) -> Reply<PutResponse> {
        let (mut request, call) = self.call(request)?;
        let subject =
            call.etcd_subject(&request.key).writing(request.key.len() + request.value.len());

        let write = async {
            validate::put(&request)?;
            let txn = EtcdTxn::of(request::put(&mut request, self.api.limits())?);
            let (revision, result) = self.run_txn(txn, Freshness::Linearizable, &call).await?;
            Ok(call.memory.hold(response::put(self.header(revision), response::only(result)?)?))
        };
        self.observed(Rpc::Put, subject, write).await.map(Response::new)
    }

    async fn serve_delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Reply<DeleteRangeResponse> {
        let is_range = !request.get_ref().range_end.is_empty();
        let origin = is_range.then(|| Arc::new(self.origin(&request, paths::DELETE_RANGE)));
        let (request, call) = self.call(request)?;
        let call = Call { origin, ..call };
        let op = if is_range { Rpc::DeleteRange } else { Rpc::Delete };

        let write = async {
            validate::key(&request.key)?;
            let txn = EtcdTxn::of(request::delete(&request));
            let (revision, result) = self.run_txn(txn, Freshness::Linearizable, &call).await?;
            Ok(call.memory.hold(response::delete(self.header(revision), response::only(result)?)?))
        };
        self.observed(op, call.etcd_subject(&request.key), write).await.map(Response::new)
    }

    async fn serve_txn(&self, request: Request<TxnRequest>) -> Reply<TxnResponse> {
        let deletes_range = request::has_operation(
            request.get_ref(),
            &|operation| matches!(operation, Operation::RequestDeleteRange(it) if !it.range_end.is_empty()),
        );
        let origin = deletes_range.then(|| Arc::new(self.origin(&request, paths::TXN)));
        let (mut request, call) = self.call(request)?;
        let call = Call { origin, ..call };
        let subject = call.etcd_subject(first_key(&request)).writing(written_bytes(&request));

        let run = async {
            validate::txn(&request)?;
            let freshness = request::freshness(request::is_serializable(&request));
            let oldest = self.oldest_negative_revision(&request, &call).await?;
            let txn = request::txn(&mut request, oldest, self.api.limits())?;
            batch_size(1, txn.size_bytes(), self.api.limits()).map_err(to_status)?;

            let (revision, result) = self.run_txn(txn, freshness, &call).await?;
            Ok(call.memory.hold(response::txn(self.header(revision), &request, result)?))
        };
        self.observed(Rpc::Txn, subject, run).await.map(Response::new)
    }

    /// Needs write permission for all keys, because it removes the history of all keys. `physical`
    /// needs no wait, because its purpose in etcd is to precede a defragmentation.
    async fn serve_compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Reply<CompactionResponse> {
        let (request, call) = self.call(request)?;
        let router = self.authorize(&call.caller, Permission::WriteRange(KeyRange::ALL))?;
        let revision =
            Revision::try_from(request.revision).map_err(|_| to_status(EtcdError::Compacted))?;

        let current = router.etcd_compact(revision, call.deadline).await.map_err(to_status)?;
        Ok(Response::new(CompactionResponse { header: self.header(current) }))
    }

    /// Authorizes and runs a transaction. If `call` has an origin, its range deletes are recorded
    /// in the audit log and the event list.
    async fn run_txn(
        &self,
        txn: EtcdTxn,
        freshness: Freshness,
        call: &Call,
    ) -> Result<(Revision, TxnResult), Status> {
        let router = self.api.router(request::authorize(&call.caller, &txn).map_err(to_status)?);
        if txn_memory::returns_range(&txn) {
            Box::pin(txn_memory::reserve(router, &txn, call)).await.map_err(to_status)?;
        }

        let mut records = Vec::new();
        if call.origin.is_some() {
            self.begin_range_deletes(&txn, call, &mut Vec::new(), &mut records);
        }

        let user = self.txn_user(&txn, &call.caller);
        let result = router.etcd_txn(txn, user, freshness, call.deadline).await;
        let result = result.map_err(to_status);
        for (path, record) in records {
            let deleted = result.as_ref().map(|(_, result)| deleted_at(result, &path));
            record.deleted().store(deleted.unwrap_or(0), Ordering::Relaxed);
            record.end(&deleted.map_err(for_metrics));
        }
        result
    }

    /// Starts a record for each range delete in either branch. `path` leads to `txn`.
    fn begin_range_deletes(
        &self,
        txn: &EtcdTxn,
        call: &Call,
        path: &mut Vec<Step>,
        records: &mut Vec<(Vec<Step>, DeleteRecord)>,
    ) {
        for (succeeded, branch) in [(true, &txn.success), (false, &txn.failure)] {
            for (index, operation) in branch.iter().enumerate() {
                path.push(Step { succeeded, index });
                match operation {
                    EtcdOperation::Delete { span: KeySpan::Range { start, end }, .. } => {
                        let start = String::from_utf8_lossy(start);
                        let end = String::from_utf8_lossy(end.as_deref().unwrap_or_default());
                        let bounds = Bounds { prefix: "", start: &start, end: &end };
                        records.push((path.clone(), DeleteRecord::begin(&self.api, call, bounds)));
                    }
                    EtcdOperation::Txn(nested) => {
                        self.begin_range_deletes(nested, call, path, records);
                    }
                    _ => {}
                }
                path.pop();
            }
        }
    }

    /// Returns the lowest revision that a read within `request` treats as unset. etcd compares even
    /// a negative revision with the compacted one there, which only -1 can pass.
    async fn oldest_negative_revision(
        &self,
        request: &TxnRequest,
        call: &Call,
    ) -> Result<i64, Status> {
        let matters = request::has_operation(
            request,
            &|operation| matches!(operation, Operation::RequestRange(it) if it.revision == NEVER_COMPACTED),
        );
        if !matters {
            return Ok(0);
        }

        let router = self.authorize(&call.caller, Permission::Known)?;
        let bounds = Box::pin(router.etcd_revisions(Freshness::Linearizable, call.deadline))
            .await
            .map_err(to_status)?;
        Ok(if bounds.compacted.is_none() { NEVER_COMPACTED } else { 0 })
    }
}

/// The position of an operation in its transaction.
#[derive(Clone, Copy)]
struct Step {
    succeeded: bool,
    index: usize,
}

/// Returns the number of keys that the operation at `path` has deleted, or 0 if it has not run.
fn deleted_at(result: &TxnResult, path: &[Step]) -> u64 {
    let Some((step, rest)) = path.split_first() else { return 0 };
    match result.results.get(step.index).filter(|_| result.succeeded == step.succeeded) {
        Some((_, EtcdOperationResult::Delete { deleted, .. })) => *deleted,
        Some((_, EtcdOperationResult::Txn(nested))) => deleted_at(nested, rest),
        _ => 0,
    }
}

fn first_key(request: &TxnRequest) -> &[u8] {
    if let Some(comparison) = request.compare.first() {
        return &comparison.key;
    }
    match request.success.first().and_then(|operation| operation.request.as_ref()) {
        Some(Operation::RequestRange(range)) => &range.key,
        Some(Operation::RequestPut(put)) => &put.key,
        Some(Operation::RequestDeleteRange(delete)) => &delete.key,
        Some(Operation::RequestTxn(nested)) => first_key(nested),
        None => &[],
    }
}

/// Returns the bytes of the keys and values in the writes of both branches.
fn written_bytes(request: &TxnRequest) -> usize {
    let operations = request.success.iter().chain(&request.failure);
    let sizes = operations.map(|operation| match &operation.request {
        Some(Operation::RequestPut(put)) => put.key.len() + put.value.len(),
        Some(Operation::RequestDeleteRange(delete)) => delete.key.len(),
        Some(Operation::RequestTxn(nested)) => written_bytes(nested),
        Some(Operation::RequestRange(_)) | None => 0,
    });
    sizes.sum()
}
