//! The gRPC transport, built on tonic.
//!
//! This file implements `KvService` as a thin adapter over [`Api`]. `routes` assembles the services
//! of the gRPC port, `session` multiplexes requests over a bidirectional stream, and `health`
//! implements `grpc.health.v1`. `messages` and `buffers` bound the memory that tonic uses, and
//! `encoded` sends responses that are already encoded. `ordering` orders a session's operations.

pub(super) mod buffers;
pub(super) mod encoded;
pub(super) mod health;
pub(super) mod lock_ttl;
mod messages;
mod ordering;
pub(super) mod routes;
pub(super) mod session;

use futures::TryStreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use self::buffers::{RequestStream, ResponseStream, streaming};
use self::encoded::streaming_encoded;
use self::session::Session;
use super::call::{self, Call};
use super::memory::CallMemory;
use super::{Api, status};
use crate::error::Error;
use crate::proto::v1::kv_service_server::KvService;
use crate::proto::v1::{
    BatchGetRequest, BatchGetResponse, BatchPutRequest, BatchPutResponse, CountRequest,
    CountResponse, DeleteRangeRequest, DeleteRangeResponse, DeleteRequest, DeleteResponse,
    GetLeaseRequest, GetLeaseResponse, GetRequest, GetResponse, GetRingRequest, GetRingResponse,
    GrantLeaseRequest, GrantLeaseResponse, ListLeasesRequest, ListLeasesResponse, PatchRequest,
    PatchResponse, PollRequest, PollResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RenewLeasesRequest, RenewLeasesResponse, RevokeLeaseRequest, RevokeLeaseResponse, ScanRequest,
    ScanResponse, SessionRequest, SessionResponse, StatsRequest, StatsResponse, TouchRequest,
    TouchResponse, TxnRequest, TxnResponse, WatchRequest, WatchResponse,
};

/// The largest buffer that a scan or a session keeps between messages. It is large enough for a
/// full frame of small messages.
pub(super) const STREAM_BUFFER_BYTES: usize = 64 << 10;

impl Api {
    /// Splits a complete request into its message and its context. The caller is authenticated
    /// again, because its credential may have been revoked while the message was arriving.
    fn call<T>(&self, request: Request<T>) -> Result<(T, Call), Status> {
        let (metadata, extensions, message) = request.into_parts();
        let mut caller = call::caller(&extensions);
        self.renew(&mut caller).map_err(to_status)?;
        let mut headers = metadata.into_headers();
        call::ClientDeadline::deduct_upload(&extensions, &mut headers);
        let call = Call::new(caller, &headers, &self.0.limits);
        Ok((message, call.charged_to(CallMemory::of(&extensions))))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn to_status(error: Error) -> Status {
    status::to_tonic(&error)
}

fn answer<T>(result: crate::error::Result<T>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(to_status)
}

#[tonic::async_trait]
impl KvService for Api {
    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::put(self, message, call).await)
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::get(self, message, call).await)
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::delete(self, message, call).await)
    }

    async fn batch_put(
        &self,
        request: Request<BatchPutRequest>,
    ) -> Result<Response<BatchPutResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::batch_put(self, message, call).await)
    }

    async fn batch_get(
        &self,
        request: Request<BatchGetRequest>,
    ) -> Result<Response<BatchGetResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::batch_get(self, message, call).await)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::txn(self, message, call).await)
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::delete_range(self, message, call).await)
    }

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::range(self, message, call).await)
    }

    type ScanStream = ResponseStream<ScanResponse>;

    async fn scan(
        &self,
        request: Request<ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let (message, call) = self.call(request)?;
        let items = Api::scan(self, message, call).map_err(to_status)?;
        Ok(streaming(self.counted("grpc", items).map_err(to_status), STREAM_BUFFER_BYTES))
    }

    type WatchStream = ResponseStream<WatchResponse>;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (message, call) = self.call(request)?;
        let messages = self.watch_as::<bytes::Bytes>(message, call).await.map_err(to_status)?;
        Ok(streaming_encoded(self.counted("grpc", messages).map_err(to_status)))
    }

    async fn poll(&self, request: Request<PollRequest>) -> Result<Response<PollResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::poll(self, message, call).await)
    }

    async fn touch(
        &self,
        request: Request<TouchRequest>,
    ) -> Result<Response<TouchResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::touch(self, message, call).await)
    }

    async fn patch(
        &self,
        request: Request<PatchRequest>,
    ) -> Result<Response<PatchResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::patch(self, message, call).await)
    }

    async fn count(
        &self,
        request: Request<CountRequest>,
    ) -> Result<Response<CountResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::count(self, message, call).await)
    }

    async fn grant_lease(
        &self,
        request: Request<GrantLeaseRequest>,
    ) -> Result<Response<GrantLeaseResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::grant_lease(self, message, call).await)
    }

    async fn renew_leases(
        &self,
        request: Request<RenewLeasesRequest>,
    ) -> Result<Response<RenewLeasesResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::renew_leases(self, message, call).await)
    }

    async fn revoke_lease(
        &self,
        request: Request<RevokeLeaseRequest>,
    ) -> Result<Response<RevokeLeaseResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::revoke_lease(self, message, call).await)
    }

    async fn get_lease(
        &self,
        request: Request<GetLeaseRequest>,
    ) -> Result<Response<GetLeaseResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::get_lease(self, message, call).await)
    }

    async fn list_leases(
        &self,
        request: Request<ListLeasesRequest>,
    ) -> Result<Response<ListLeasesResponse>, Status> {
        let (message, call) = self.call(request)?;
        answer(Api::list_leases(self, message, call).await)
    }

    type SessionStream = ResponseStream<SessionResponse>;

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        self.check_serving().map_err(to_status)?;
        let caller = call::caller(request.extensions());
        let memory = CallMemory::of(request.extensions());
        let asked = request.extensions().get().cloned();
        let session =
            Session::new(self.clone(), caller, memory, asked, RequestStream::new(request));
        Ok(streaming(session, STREAM_BUFFER_BYTES))
    }

    async fn stats(
        &self,
        request: Request<StatsRequest>,
    ) -> Result<Response<StatsResponse>, Status> {
        answer(Api::stats(self, &self.call(request)?.1.caller).await)
    }

    async fn get_ring(
        &self,
        request: Request<GetRingRequest>,
    ) -> Result<Response<GetRingResponse>, Status> {
        let mut response = answer(self.ring(&self.call(request)?.1.caller))?;
        if let Some(election_timeout) = self.0.cluster.election_timeout() {
            let ttl = lock_ttl::seconds(election_timeout);
            response.metadata_mut().insert(lock_ttl::HEADER, ttl.into());
        }
        Ok(response)
    }
}
