//! Calls the RPC of a REST route, and encodes its response as JSON.

use axum::body::Body;
use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt as _};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::v1::WatchRequest;
use rest_over_grpc::transcoding::{StreamEncoding, StreamingResponse};
use serde::Serialize;

use super::conditions::entity_tag;
use super::decode::Wire;
use super::embedded::{LineBreaks, ResponseForm};
use super::sse::{self, StreamFormat};
use super::{BufferedRequest, json_response};
use crate::admin::users;
use crate::call::Call;
use crate::operations::{Unary, UnaryVisitor, visit_unary};
use crate::{Api, status};

/// Calls `rpc` with the request message in `wire`.
pub(super) async fn serve(
    api: &Api,
    rpc: &str,
    wire: Wire,
    request: &BufferedRequest<'_>,
) -> Result<Response<Body>> {
    let &BufferedRequest { ref caller, headers, form, .. } = request;
    let call = || request.call(api);

    let json = match rpc {
        "Get" => return get(api, wire, call(), form).await,
        "Scan" => return scan(api, wire, call(), headers, form),
        "Watch" => return watch(api, wire, call(), headers, form).await,
        "WhoAmI" => to_json(&users::describe(caller)),
        "GetAccess" => to_json(&api.users(caller)?),
        "SetRole" => to_json(&api.set_role(wire.into_message()?, headers, caller).await?),
        "DeleteRole" => to_json(&api.delete_role(wire.into_message()?, headers, caller).await?),
        "SetUser" => to_json(&api.set_user(wire.into_message()?, headers, caller).await?),
        "DeleteUser" => to_json(&api.delete_user(wire.into_message()?, headers, caller).await?),
        "AddToken" => to_json(&api.add_token(wire.into_message()?, caller).await?),
        "DeleteToken" => to_json(&api.delete_token(wire.into_message()?, caller).await?),
        "RevokeCertificate" => {
            to_json(&api.revoke_certificate(wire.into_message()?, caller).await?)
        }
        "ReinstateCertificate" => {
            to_json(&api.reinstate_certificate(wire.into_message()?, caller).await?)
        }
        "AllowCertificates" => {
            to_json(&api.allow_certificates(wire.into_message()?, caller).await?)
        }
        "ListCertificateRules" => to_json(&api.certificate_rules(caller)?),
        _ => {
            let missing = || Error::new(Reason::Internal, format!("{rpc} has no REST handler"));
            visit_unary(rpc, UnaryCall { api, wire, call: call() }).ok_or_else(missing)?.await
        }
    }?;
    Ok(json_response(StatusCode::OK, form.response(json, LineBreaks::Keep)))
}

/// Runs any unary operation of the operation table.
struct UnaryCall<'a> {
    api: &'a Api,
    wire: Wire,
    call: Call,
}

impl<'a> UnaryVisitor for UnaryCall<'a> {
    type Output = BoxFuture<'a, Result<Vec<u8>>>;

    fn visit<R: Unary>(self) -> Self::Output {
        Box::pin(async move {
            let request: R = self.wire.into_message()?;
            to_json(&request.run(self.api, self.call).await?)
        })
    }
}

async fn get(api: &Api, wire: Wire, call: Call, form: ResponseForm) -> Result<Response<Body>> {
    let found = api.get(wire.into_message()?, call).await?;
    // The response for a key with a TTL contains the remaining seconds. It changes every second, so
    // it gets no ETag. Nor does a leased key, because Touch detaches the lease without changing the
    // version.
    let tag = (found.ttl.is_none() && found.lease.is_none()).then(|| entity_tag(found.version));
    let json = to_json(&found)?;
    drop(found);

    let mut response = json_response(StatusCode::OK, form.response(json, LineBreaks::Keep));
    response.headers_mut().extend(tag.map(|tag| (header::ETAG, tag)));
    Ok(response)
}

fn scan(
    api: &Api,
    wire: Wire,
    call: Call,
    headers: &HeaderMap,
    form: ResponseForm,
) -> Result<Response<Body>> {
    let items = api.counted("rest", api.scan(wire.into_message()?, call)?);
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|it| it.to_str().ok());
    let encoding = StreamEncoding::from_accept_values(accepted);

    let mut response = Response::new(Body::from_stream(frames(items, encoding, form)));
    let content_type = HeaderValue::from_static(encoding.content_type());
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    Ok(response)
}

async fn watch(
    api: &Api,
    wire: Wire,
    call: Call,
    headers: &HeaderMap,
    form: ResponseForm,
) -> Result<Response<Body>> {
    let mut request: WatchRequest = wire.into_message()?;
    sse::resume(&mut request, headers);
    let wants_state = request.state;
    let messages = api.counted("rest", api.watch(request, call).await?);

    let format = StreamFormat::of(headers);
    let lines = frames(messages, StreamEncoding::NdJson, form);
    let mut response = Response::new(format.body(wants_state, lines));
    format.mark(&mut response);
    Ok(response)
}

/// Encodes a stream. An error aborts the connection, so that a truncated response never looks
/// complete.
fn frames<T: Serialize + 'static>(
    messages: impl Stream<Item = Result<T>> + Send + 'static,
    encoding: StreamEncoding,
    form: ResponseForm,
) -> impl Stream<Item = std::io::Result<Vec<u8>>> + Send + 'static {
    let breaks =
        if encoding == StreamEncoding::JsonArray { LineBreaks::Keep } else { LineBreaks::Replace };
    StreamingResponse::encode(messages.map_err(|error| status::to_rest(&error)), encoding)
        .into_frames()
        .map_ok(move |frame| form.response(frame, breaks))
        .map_err(|status| std::io::Error::other(status.message().to_owned()))
}

pub(super) fn to_json(message: &impl Serialize) -> Result<Vec<u8>> {
    let mut json = Vec::with_capacity(128);
    message
        .serialize(&mut serde_json::Serializer::with_formatter(&mut json, WholeNumbers))
        .map_err(|error| Error::new(Reason::Internal, error.to_string()))?;
    Ok(json)
}

/// Writes `4` instead of `4.0`, because counts are declared as protobuf doubles.
struct WholeNumbers;

impl serde_json::ser::Formatter for WholeNumbers {
    fn write_f64<W: ?Sized + std::io::Write>(
        &mut self,
        writer: &mut W,
        value: f64,
    ) -> std::io::Result<()> {
        write!(writer, "{value}")
    }
}
