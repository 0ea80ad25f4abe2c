//! Sends the requests of the etcd API to random nodes, and records them in the journal.

use bytes::Bytes;
use kvstore_api::etcd::EtcdService;
use kvstore_net::proto::etcd::etcdserverpb::kv_server::Kv;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
use kvstore_net::proto::etcd::etcdserverpb::response_op::Response;
use kvstore_net::proto::etcd::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::super::super::client::is_unknown;
use super::super::super::world::World;
use super::journal::Operation;
use super::{Client, Shared};

/// The keys, in order. They include a prefix of another key, and bytes that are not ASCII.
pub(super) const KEYS: [&[u8]; 7] = [b"a", b"a\0", b"b", b"c", b"d", b"\x80", b"\xff"];

/// The reason why a request has no response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Compacted,
    FutureRevision,
    LeaseNotFound,
    NotApplied,
    Unknown,
}

pub(super) fn random_key(world: &World) -> Bytes {
    Bytes::from_static(world.pick(&KEYS))
}

/// Returns a `key` and a `range_end` that select one key, a bounded range or an unbounded range.
pub(super) fn random_span(world: &World) -> (Bytes, Bytes) {
    let start = world.random(0..KEYS.len() - 1);
    let end = match world.random(0..4) {
        0 => &b""[..],
        1 => world.pick(&KEYS[start + 1..]),
        _ => b"\0",
    };
    (Bytes::from_static(KEYS[start]), Bytes::from_static(end))
}

pub(super) const fn all_keys() -> (Bytes, Bytes) {
    (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"))
}

/// Returns a put of a value that no other request has.
pub(super) fn put(world: &World, key: Bytes, lease: i64) -> Request {
    let value = world.unique().to_string().into();
    Request::RequestPut(PutRequest {
        key,
        value,
        lease,
        prev_kv: world.one_in(2),
        ..PutRequest::default()
    })
}

pub(super) fn delete((key, range_end): (Bytes, Bytes), prev_kv: bool) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv })
}

pub(super) fn range((key, range_end): (Bytes, Bytes)) -> RangeRequest {
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

pub(super) fn operations(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

pub(super) fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest { success: operations(requests), ..TxnRequest::default() }
}

/// Returns the response of a transaction that has only one operation.
pub(super) fn only(response: Response) -> TxnResponse {
    TxnResponse {
        header: None,
        succeeded: true,
        responses: vec![ResponseOp { response: Some(response) }],
    }
}

pub(super) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("every response has a header").revision
}

/// Calls `handler` on a random node, with a random deadline.
pub(super) async fn call<M, T>(
    client: &Client<'_>,
    message: M,
    handler: impl AsyncFnOnce(&EtcdService, tonic::Request<M>) -> Result<tonic::Response<T>, Status>,
) -> Result<T, Failure> {
    let response = client.call(async |node, call| {
        let mut request = tonic::Request::new(message);
        request.set_timeout(call.deadline - Instant::now());
        request.extensions_mut().insert(call.memory);
        Ok(handler(&EtcdService::new(node.api.clone()), request).await)
    });

    match response.await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(classify(client.world, &status)),
        Err(error) if is_unknown(&error) => Err(Failure::Unknown),
        Err(_) => Err(Failure::NotApplied),
    }
}

fn classify(world: &World, status: &Status) -> Failure {
    match (status.code(), status.message().trim_start_matches("etcdserver: ")) {
        (_, "mvcc: required revision has been compacted") => Failure::Compacted,
        (_, "mvcc: required revision is a future revision") => Failure::FutureRevision,
        (_, "requested lease not found") => Failure::LeaseNotFound,
        (_, "rpc not supported for learner") => Failure::NotApplied,
        // A lock's key was created, and deleted while the call waited.
        (_, "mutex: session is expired") => Failure::Unknown,
        (_, "request timed out") | (Code::DeadlineExceeded, _) => {
            world.count("error: outcome unknown");
            Failure::Unknown
        }
        (Code::Unavailable | Code::ResourceExhausted, _) => {
            world.count("error: not applied");
            Failure::NotApplied
        }
        _ => {
            world.record.violate(format!("a node failed a valid request: {status}"));
            Failure::Unknown
        }
    }
}

impl Shared {
    /// Sends a transaction. Returns the revision of the response, and the response without headers.
    pub(super) async fn send(
        &self,
        client: &Client<'_>,
        txn: TxnRequest,
    ) -> Result<(i64, TxnResponse), Failure> {
        let is_serializable = txn.success.iter().all(
            |it| matches!(&it.request, Some(Request::RequestRange(range)) if range.serializable),
        );
        let floor = if is_serializable { 1 } else { self.history.seen.get() };

        let response = call(client, txn.clone(), dispatch).await.map(strip_headers);
        match &response {
            Ok(outcome) => self.record(Operation { txn, floor, outcome: Some(outcome.clone()) }),
            Err(Failure::Unknown) => self.record(Operation { txn, floor, outcome: None }),
            Err(_) => {}
        }
        response
    }

    pub(super) fn record(&self, operation: Operation) {
        if let Some((revision, _)) = &operation.outcome {
            self.history.see(*revision);
        }
        self.journal.borrow_mut().operations.push(operation);
    }
}

/// Uses Range, Put or DeleteRange for a transaction that is equivalent to one of them.
async fn dispatch(
    service: &EtcdService,
    request: tonic::Request<TxnRequest>,
) -> Result<tonic::Response<TxnResponse>, Status> {
    let txn = request.get_ref();
    let single = match (&txn.compare[..], &txn.success[..]) {
        ([], [operation]) => operation.request.clone(),
        _ => None,
    };

    let (header, response) = match single {
        Some(Request::RequestRange(range)) => {
            let response = Kv::range(service, request.map(|_| range)).await?.into_inner();
            (response.header, Response::ResponseRange(response))
        }
        Some(Request::RequestPut(put)) => {
            let response = Kv::put(service, request.map(|_| put)).await?.into_inner();
            (response.header, Response::ResponsePut(response))
        }
        Some(Request::RequestDeleteRange(delete)) => {
            let response = Kv::delete_range(service, request.map(|_| delete)).await?.into_inner();
            (response.header, Response::ResponseDeleteRange(response))
        }
        Some(Request::RequestTxn(_)) | None => return Kv::txn(service, request).await,
    };
    Ok(tonic::Response::new(TxnResponse { header, ..only(response) }))
}

fn strip_headers(mut txn: TxnResponse) -> (i64, TxnResponse) {
    for response in txn.responses.iter_mut().filter_map(|it| it.response.as_mut()) {
        match response {
            Response::ResponseRange(it) => it.header = None,
            Response::ResponsePut(it) => it.header = None,
            Response::ResponseDeleteRange(it) => it.header = None,
            Response::ResponseTxn(it) => it.header = None,
        }
    }
    (revision(txn.header.take()), txn)
}
