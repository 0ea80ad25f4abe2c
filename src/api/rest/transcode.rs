//! gRPC-to-REST transcoding. Serves the routes annotated in `proto/` with the generated router, and
//! adds what that router lacks: precise errors, input normalization, ETags and server-sent events.

use std::borrow::Cow;
use std::pin::Pin;

use axum::body::Body;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use http::{HeaderMap, Method, Response, header};
use rest_over_grpc::handling::{Context, ResponseStream, Status};
use rest_over_grpc::transcoding::{HttpResponse, Transcode as _, TranscodeResponse};

use crate::access::Caller;
use crate::api::admin::users;
use crate::api::call::Call;
use crate::api::kv::validate;
use crate::api::memory::CallMemory;
use crate::api::rest::conditions::entity_tag;
use crate::api::rest::diagnose;
use crate::api::rest::embedded::{LineBreaks, ValueForm};
use crate::api::rest::fields;
use crate::api::rest::json_response;
use crate::api::rest::paths;
use crate::api::rest::sse;
use crate::api::{Api, status};
use crate::error::{Error, Kind, Result};
use crate::proto::admin::{
    AddTokenRequest, AddTokenResponse, AdminService, DeleteRoleRequest, DeleteRoleResponse,
    DeleteTokenRequest, DeleteTokenResponse, DeleteUserRequest, DeleteUserResponse,
    GetAccessRequest, GetAccessResponse, SetRoleRequest, SetRoleResponse, SetUserRequest,
    SetUserResponse, WhoAmIRequest, WhoAmIResponse,
};
use crate::proto::rest::Transcoder;
use crate::proto::v1::{
    BatchGetRequest, BatchGetResponse, BatchPutRequest, BatchPutResponse, CountRequest,
    CountResponse, DeleteRangeRequest, DeleteRangeResponse, DeleteRequest, DeleteResponse,
    GetLeaseRequest, GetLeaseResponse, GetRequest, GetResponse, GetRingRequest, GetRingResponse,
    GrantLeaseRequest, GrantLeaseResponse, KvService, ListLeasesRequest, ListLeasesResponse,
    PatchRequest, PatchResponse, PollRequest, PollResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RenewLeasesRequest, RenewLeasesResponse, RevokeLeaseRequest,
    RevokeLeaseResponse, ScanRequest, ScanResponse, StatsRequest, StatsResponse, TouchRequest,
    TouchResponse, TxnRequest, TxnResponse, WatchRequest, WatchResponse,
};

/// Serves the annotated routes for one caller. The caller is stored here because the generated
/// router passes only the request headers to handlers, and a client can forge those.
pub(in crate::api) struct TranscodingService {
    api: Api,
    router: Transcoder<Handlers, Handlers>,
}

impl TranscodingService {
    pub(in crate::api) fn new(api: Api, caller: Caller, memory: CallMemory) -> Self {
        let handlers = Handlers(api.clone(), caller, memory);
        let router = Transcoder::new(handlers.clone(), handlers);
        Self { api, router }
    }

    /// Serves an annotated route. Returns `None` if the route does not support the method.
    pub(in crate::api) async fn serve(
        &self,
        method: &Method,
        path: &str,
        query: &str,
        headers: &HeaderMap,
        content: &[u8],
        values: ValueForm,
    ) -> Result<Option<Response<Body>>> {
        diagnose::before(method, path, query, content, self.api.limits())?;
        let (mut query, mut content) = (paths::full_consistency(query), Cow::Borrowed(content));
        let mut headers = headers.clone();
        let form = (path == paths::WATCH).then(|| sse::StreamFormat::take(&mut headers));
        if let Some(resumed) = form.and_then(|_| sse::resumed(&query, &headers)) {
            query = resumed.into();
        }
        let mut is_plain = false;
        loop {
            let target = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
            let answer =
                self.router.try_transcode(method.as_str(), &target, headers.clone(), &content);
            let unary = match answer.await {
                None => return Ok(None),
                Some(TranscodeResponse::Unary(unary)) => unary,
                Some(TranscodeResponse::Streaming(streaming)) => {
                    let (content_type, _, frames) = streaming.into_parts();
                    let breaks = if content_type == "application/json" {
                        LineBreaks::Keep
                    } else {
                        LineBreaks::Replace
                    };
                    let frames = frames.map_ok(move |frame| values.response(frame, breaks));
                    // An error in mid-stream aborts the connection, so that a truncated response
                    // never looks complete.
                    let frames =
                        frames.map_err(|status| std::io::Error::other(status.message().to_owned()));
                    let mut response = Response::new(match form {
                        Some(form) => {
                            let state = fields::find("state", &query, &content);
                            form.body(state.as_deref() == Some("true"), frames)
                        }
                        None => Body::from_stream(frames),
                    });
                    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
                    if let Some(form) = form {
                        form.mark(&mut response);
                    }
                    return Ok(Some(response));
                }
            };
            if unary.status().is_success() {
                return Ok(Some(answered(path, unary, values)));
            }
            let Some(error) = diagnose::after(unary.body(), method, path, &query, &content) else {
                return Ok(Some(answered(path, unary, ValueForm::Quoted)));
            };
            // The generated parser rejected the request before any work was done. It may have
            // failed on a valid proto3 JSON form, so retry once with normalized input.
            let plain_query = fields::normalize_query(&query);
            let plain_body = fields::normalize_body(&content).filter(|_| !diagnose::is_map(path));
            if is_plain
                || error.kind() != Kind::Invalid
                || (&plain_query, &plain_body) == (&None, &None)
            {
                return Err(values.parse_error(error));
            }
            is_plain = true;
            query = plain_query.map_or(query, Cow::Owned);
            content = plain_body.map_or(content, Cow::Owned);
        }
    }
}

/// Converts a response of the generated router to this API's format.
fn answered(path: &str, mut unary: HttpResponse, values: ValueForm) -> Response<Body> {
    let (status, headers) = (unary.status(), std::mem::take(unary.headers_mut()));
    let body = values.response(unary.into_body(), LineBreaks::Keep);
    let body = if path == paths::STATS { fields::strip_zero_fractions(&body) } else { body };
    let mut response = json_response(status, body);
    response.headers_mut().extend(headers);
    response
}

/// The handlers that the generated router calls, bound to one caller.
#[derive(Clone)]
struct Handlers(Api, Caller, CallMemory);

impl Handlers {
    fn call(&self, context: &mut Context) -> Call {
        Call::new(self.1.clone(), &context.take_request_headers(), self.0.limits())
            .charged_to(self.2.clone())
    }
}

fn refuse(error: Error) -> Status {
    status::to_rest(&validate::with_rest_hint(error))
}

impl KvService for Handlers {
    async fn put(&self, request: PutRequest, context: &mut Context) -> Result<PutResponse, Status> {
        let call = self.call(context);
        self.0.put(request, call).await.map_err(refuse)
    }

    async fn get(&self, request: GetRequest, context: &mut Context) -> Result<GetResponse, Status> {
        let call = self.call(context);
        let found = self.0.get(request, call).await.map_err(refuse)?;
        // The response for a key with a TTL contains the remaining seconds. It changes every
        // second, so it gets no ETag. Nor does a leased key, because Touch detaches the lease
        // without changing the version.
        if found.ttl.is_none() && found.lease.is_none() {
            context.insert_response_header(header::ETAG, entity_tag(found.version));
        }
        Ok(found)
    }

    async fn delete(
        &self,
        request: DeleteRequest,
        context: &mut Context,
    ) -> Result<DeleteResponse, Status> {
        let call = self.call(context);
        self.0.delete(request, call).await.map_err(refuse)
    }

    async fn batch_put(
        &self,
        request: BatchPutRequest,
        context: &mut Context,
    ) -> Result<BatchPutResponse, Status> {
        let call = self.call(context);
        self.0.batch_put(request, call).await.map_err(refuse)
    }

    async fn batch_get(
        &self,
        request: BatchGetRequest,
        context: &mut Context,
    ) -> Result<BatchGetResponse, Status> {
        let call = self.call(context);
        self.0.batch_get(request, call).await.map_err(refuse)
    }

    async fn txn(&self, request: TxnRequest, context: &mut Context) -> Result<TxnResponse, Status> {
        let call = self.call(context);
        self.0.txn(request, call).await.map_err(refuse)
    }

    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
        context: &mut Context,
    ) -> Result<DeleteRangeResponse, Status> {
        let call = self.call(context);
        self.0.delete_range(request, call).await.map_err(refuse)
    }

    async fn range(
        &self,
        request: RangeRequest,
        context: &mut Context,
    ) -> Result<RangeResponse, Status> {
        let call = self.call(context);
        self.0.range(request, call).await.map_err(refuse)
    }

    async fn scan(
        &self,
        request: ScanRequest,
        context: &mut Context,
    ) -> Result<ResponseStream<ScanResponse>, Status> {
        let call = self.call(context);
        let items = self.0.scan(request, call).map_err(refuse)?;
        let items = self.0.counted("rest", items);
        let items: Pin<Box<dyn Stream<Item = Result<ScanResponse, Status>> + Send>> =
            Box::pin(items.map(|item| item.map_err(refuse)));
        Ok(items)
    }

    async fn watch(
        &self,
        request: WatchRequest,
        context: &mut Context,
    ) -> Result<ResponseStream<WatchResponse>, Status> {
        let call = self.call(context);
        let messages = self.0.watch(request, call).await.map_err(refuse)?;
        let messages = self.0.counted("rest", messages);
        let messages: Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>> =
            Box::pin(messages.map(|message| message.map_err(refuse)));
        Ok(messages)
    }

    async fn poll(
        &self,
        request: PollRequest,
        context: &mut Context,
    ) -> Result<PollResponse, Status> {
        let call = self.call(context);
        self.0.poll(request, call).await.map_err(refuse)
    }

    async fn touch(
        &self,
        request: TouchRequest,
        context: &mut Context,
    ) -> Result<TouchResponse, Status> {
        let call = self.call(context);
        self.0.touch(request, call).await.map_err(refuse)
    }

    async fn patch(
        &self,
        request: PatchRequest,
        context: &mut Context,
    ) -> Result<PatchResponse, Status> {
        let call = self.call(context);
        self.0.patch(request, call).await.map_err(refuse)
    }

    async fn count(
        &self,
        request: CountRequest,
        context: &mut Context,
    ) -> Result<CountResponse, Status> {
        let call = self.call(context);
        self.0.count(request, call).await.map_err(refuse)
    }

    async fn grant_lease(
        &self,
        request: GrantLeaseRequest,
        context: &mut Context,
    ) -> Result<GrantLeaseResponse, Status> {
        let call = self.call(context);
        self.0.grant_lease(request, call).await.map_err(refuse)
    }

    async fn renew_leases(
        &self,
        request: RenewLeasesRequest,
        context: &mut Context,
    ) -> Result<RenewLeasesResponse, Status> {
        let call = self.call(context);
        self.0.renew_leases(request, call).await.map_err(refuse)
    }

    async fn revoke_lease(
        &self,
        request: RevokeLeaseRequest,
        context: &mut Context,
    ) -> Result<RevokeLeaseResponse, Status> {
        let call = self.call(context);
        self.0.revoke_lease(request, call).await.map_err(refuse)
    }

    async fn get_lease(
        &self,
        request: GetLeaseRequest,
        context: &mut Context,
    ) -> Result<GetLeaseResponse, Status> {
        let call = self.call(context);
        self.0.get_lease(request, call).await.map_err(refuse)
    }

    async fn list_leases(
        &self,
        request: ListLeasesRequest,
        context: &mut Context,
    ) -> Result<ListLeasesResponse, Status> {
        let call = self.call(context);
        self.0.list_leases(request, call).await.map_err(refuse)
    }

    async fn stats(
        &self,
        request: StatsRequest,
        context: &mut Context,
    ) -> Result<StatsResponse, Status> {
        self.0.stats(request, self.call(context)).await.map_err(refuse)
    }

    async fn get_ring(
        &self,
        request: GetRingRequest,
        context: &mut Context,
    ) -> Result<GetRingResponse, Status> {
        self.0.get_ring(request, self.call(context)).await.map_err(refuse)
    }
}

impl AdminService for Handlers {
    async fn who_am_i(&self, _: WhoAmIRequest, _: &mut Context) -> Result<WhoAmIResponse, Status> {
        Ok(users::describe(&self.1))
    }

    async fn get_access(
        &self,
        _: GetAccessRequest,
        _: &mut Context,
    ) -> Result<GetAccessResponse, Status> {
        self.0.users(&self.1).map_err(refuse)
    }

    async fn set_role(
        &self,
        request: SetRoleRequest,
        context: &mut Context,
    ) -> Result<SetRoleResponse, Status> {
        self.0.set_role(request, &context.take_request_headers(), &self.1).await.map_err(refuse)
    }

    async fn delete_role(
        &self,
        request: DeleteRoleRequest,
        context: &mut Context,
    ) -> Result<DeleteRoleResponse, Status> {
        self.0.delete_role(request, &context.take_request_headers(), &self.1).await.map_err(refuse)
    }

    async fn set_user(
        &self,
        request: SetUserRequest,
        context: &mut Context,
    ) -> Result<SetUserResponse, Status> {
        self.0.set_user(request, &context.take_request_headers(), &self.1).await.map_err(refuse)
    }

    async fn delete_user(
        &self,
        request: DeleteUserRequest,
        context: &mut Context,
    ) -> Result<DeleteUserResponse, Status> {
        self.0.delete_user(request, &context.take_request_headers(), &self.1).await.map_err(refuse)
    }

    async fn add_token(
        &self,
        request: AddTokenRequest,
        _: &mut Context,
    ) -> Result<AddTokenResponse, Status> {
        self.0.add_token(request, &self.1).await.map_err(refuse)
    }

    async fn delete_token(
        &self,
        request: DeleteTokenRequest,
        _: &mut Context,
    ) -> Result<DeleteTokenResponse, Status> {
        self.0.delete_token(request, &self.1).await.map_err(refuse)
    }
}
