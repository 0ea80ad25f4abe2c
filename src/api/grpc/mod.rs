//! The gRPC transport, built on tonic.
//!
//! This file implements `KvService` as a thin adapter over [`Api`]. `routes` assembles the services
//! of the gRPC port, `session` multiplexes requests over a bidirectional stream, and `health`
//! implements `grpc.health.v1`.

pub(super) mod health;
pub(super) mod routes;
pub(super) mod session;

use std::pin::Pin;

use futures::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use self::session::Session;
use super::call::{self, Call};
use super::{Api, status};
use crate::proto::v1::kv_service_server::KvService;
use crate::proto::v1::{
    BatchGetRequest, BatchGetResponse, BatchPutRequest, BatchPutResponse, DeleteRangeRequest,
    DeleteRangeResponse, DeleteRequest, DeleteResponse, GetRequest, GetResponse, GetRingRequest,
    GetRingResponse, PollRequest, PollResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ScanRequest, ScanResponse, SessionRequest, StatsRequest, StatsResponse,
    TxnRequest, TxnResponse, WatchRequest, WatchResponse,
};

impl Api {
    fn call<T>(&self, request: Request<T>) -> (T, Call) {
        let (metadata, extensions, message) = request.into_parts();
        let caller = call::caller(&extensions);
        (message, Call::new(caller, &metadata.into_headers(), &self.0.limits))
    }
}

fn answer<T>(result: crate::error::Result<T>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|error| status::to_tonic(&error))
}

#[tonic::async_trait]
impl KvService for Api {
    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::put(self, message, call).await)
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::get(self, message, call).await)
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::delete(self, message, call).await)
    }

    async fn batch_put(
        &self,
        request: Request<BatchPutRequest>,
    ) -> Result<Response<BatchPutResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::batch_put(self, message, call).await)
    }

    async fn batch_get(
        &self,
        request: Request<BatchGetRequest>,
    ) -> Result<Response<BatchGetResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::batch_get(self, message, call).await)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::txn(self, message, call).await)
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::delete_range(self, message, call).await)
    }

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::range(self, message, call).await)
    }

    type ScanStream = Pin<Box<dyn Stream<Item = Result<ScanResponse, Status>> + Send>>;

    async fn scan(
        &self,
        request: Request<ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let (message, call) = self.call(request);
        answer(Api::scan(self, message, call).map(|items| {
            let items = self.counted("grpc", items);
            let items = items.map(|item| item.map_err(|error| status::to_tonic(&error)));
            Box::pin(items) as Self::ScanStream
        }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (message, call) = self.call(request);
        answer(Api::watch(self, message, call).await.map(|messages| {
            let messages = self.counted("grpc", messages);
            let messages = messages.map(|it| it.map_err(|error| status::to_tonic(&error)));
            Box::pin(messages) as Self::WatchStream
        }))
    }

    async fn poll(&self, request: Request<PollRequest>) -> Result<Response<PollResponse>, Status> {
        let (message, call) = self.call(request);
        answer(Api::poll(self, message, call).await)
    }

    type SessionStream = Session;

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Session>, Status> {
        let caller = call::caller(request.extensions());
        let asked = request.extensions().get().cloned();
        let begin = |()| Session::new(self.clone(), caller, asked, request.into_inner());
        answer(self.check_serving().map(begin))
    }

    async fn stats(
        &self,
        request: Request<StatsRequest>,
    ) -> Result<Response<StatsResponse>, Status> {
        answer(Api::stats(self, &call::caller(request.extensions())).await)
    }

    async fn get_ring(
        &self,
        request: Request<GetRingRequest>,
    ) -> Result<Response<GetRingResponse>, Status> {
        answer(self.ring(&call::caller(request.extensions())))
    }
}
