//! A node in etcd mode, and builders for etcd's requests.

use bytes::Bytes;
use kvstore_net::proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvstore_net::proto::etcd::etcdserverpb::kv_client::KvClient;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
use kvstore_net::proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
};
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::harness::ports::free_port;
use crate::support::node::TestNode;

/// A node in this process that serves the etcd API.
pub(super) struct EtcdNode {
    pub(super) node: TestNode,
    port: u16,
}

impl EtcdNode {
    pub(super) async fn start() -> Self {
        Self::with(&[]).await
    }

    pub(super) async fn with(settings: &[&str]) -> Self {
        let port = free_port();
        let port_setting = format!("kvstore.etcd.port={port}");
        let settings = [&["kvstore.etcd.enabled=true", &port_setting], settings].concat();
        Self { node: TestNode::with(&settings).await, port }
    }

    /// Returns the URL of `path` on the etcd port.
    pub(super) fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }

    pub(super) async fn channel(&self) -> Channel {
        let endpoint = Channel::from_shared(self.url("")).expect("an address");
        endpoint.connect().await.expect("the port is open")
    }

    pub(super) async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel().await).max_decoding_message_size(usize::MAX)
    }
}

pub(super) fn bytes(text: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(text.as_ref())
}

pub(super) fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

pub(super) fn get(key: impl AsRef<[u8]>) -> RangeRequest {
    range(key, "")
}

pub(super) fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: bytes(start), range_end: bytes(end), ..RangeRequest::default() }
}

pub(super) fn all() -> RangeRequest {
    range("\0", "\0")
}

pub(super) fn delete(start: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(start), range_end: bytes(end), prev_kv: false }
}

/// Returns a comparison that holds if `key` was last written at `revision`.
pub(super) fn modified_at(key: &str, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: bytes(key),
        target_union: Some(TargetUnion::ModRevision(revision)),
        range_end: Bytes::new(),
    }
}

pub(super) fn operations(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

/// Returns a transaction without comparisons.
pub(super) fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest { success: operations(requests), ..TxnRequest::default() }
}

pub(super) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("a header").revision
}

/// Formats records as `key=value`, separated by spaces.
pub(super) fn pairs(records: &[KeyValue]) -> String {
    let pair = |it: &KeyValue| format!("{}={}", it.key.escape_ascii(), it.value.escape_ascii());
    records.iter().map(pair).collect::<Vec<_>>().join(" ")
}

/// Checks that a call has failed with one of etcd's errors, whose text is given without the prefix.
#[track_caller]
pub(super) fn assert_error<T>(result: Result<T, Status>, code: Code, text: &str) {
    let Err(status) = result else { panic!("the call succeeded instead of failing with {text:?}") };
    assert_eq!((status.code(), status.message()), (code, &*format!("etcdserver: {text}")));
}
