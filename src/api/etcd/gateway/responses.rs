//! Converts gRPC responses and errors to the JSON that etcd's gateway sends.

use bytes::{Buf as _, Bytes};
use futures::{StreamExt as _, stream};
use http::{HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use kvstore_net::proto::etcd_schema::{MessageType, Method};
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{PREFIX_BYTES, encode};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Converts the body of a gRPC response. An error before the first message is returned, so that it
/// decides the HTTP status. A later error becomes the last line of the stream.
pub(super) async fn transcode(method: &Method, body: Body) -> Result<Response<Body>, Status> {
    let mut messages = ResponseMessages { message: method.response, body, received: Bytes::new() };
    if !method.streams_responses {
        let json = messages.next_json("", "").await?.ok_or_else(malformed)?;
        return Ok(json_response(StatusCode::OK, json));
    }

    let Some(first) = messages.next_line().await? else {
        return Ok(json_response(StatusCode::OK, String::new()));
    };
    let rest = stream::unfold(Some(messages), async |messages| {
        let mut messages = messages?;
        match messages.next_line().await {
            Ok(line) => Some((line?, Some(messages))),
            Err(status) => Some((error_line(&status), None)),
        }
    });

    // Each line is a separate HTTP chunk, because some clients parse chunks instead of lines.
    let lines = stream::iter([first]).chain(rest);
    let frames = lines.map(|line| Ok::<_, Status>(Frame::data(Bytes::from(line))));
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    Ok(response)
}

/// Returns the response for a call that has failed without a message.
///
/// etcd 3.6 dropped the fields `error`, `grpc_code` and `http_code`. They are still sent, because
/// clients that were written for earlier releases recognize errors by them.
pub(super) fn error_response(status: &Status, is_stream: bool) -> Response<Body> {
    let body = if is_stream {
        error_line(status)
    } else {
        let message = status.message();
        json!({"error": message, "code": i32::from(status.code()), "message": message}).to_string()
    };
    json_response(http_status(status.code()), body)
}

fn error_line(status: &Status) -> String {
    let code = i32::from(status.code());
    let http_code = http_status(status.code()).as_u16();
    let error = json!({"code": code, "message": status.message(), "grpc_code": code, "http_code": http_code});
    format!("{{\"error\":{error}}}\n")
}

pub(super) fn json_response(status: StatusCode, json: String) -> Response<Body> {
    complete_response(status, JSON, json)
}

pub(super) fn text_response(status: StatusCode, text: impl Into<String>) -> Response<Body> {
    complete_response(status, HeaderValue::from_static("text/plain; charset=utf-8"), text.into())
}

fn complete_response(
    status: StatusCode,
    content_type: HeaderValue,
    body: String,
) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(body))));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// The mapping of `google.rpc.Code`, which differs from that of kvstore's REST API.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("a status has three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Reads the messages of a gRPC response, which are uncompressed because the request accepts no
/// compression.
struct ResponseMessages {
    message: MessageType,
    body: Body,
    received: Bytes,
}

impl ResponseMessages {
    async fn next_line(&mut self) -> Result<Option<String>, Status> {
        self.next_json("{\"result\":", "}\n").await
    }

    /// Returns the next message as JSON between `before` and `after`.
    async fn next_json(&mut self, before: &str, after: &str) -> Result<Option<String>, Status> {
        let Some(wire) = self.next_message().await? else { return Ok(None) };

        // Base64 adds a third, and the names of a header's fields about 100 bytes.
        let mut json = String::with_capacity(wire.len() / 3 * 4 + 256);
        json.push_str(before);
        encode::to_json(self.message, &wire, &mut json).ok_or_else(malformed)?;
        json.push_str(after);
        Ok(Some(json))
    }

    async fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(&[_, ref length @ ..]) = self.received.first_chunk::<PREFIX_BYTES>() {
                let length = u32::from_be_bytes(*length) as usize;
                if self.received.len() >= PREFIX_BYTES + length {
                    self.received.advance(PREFIX_BYTES);
                    return Ok(Some(self.received.split_to(length)));
                }
            }

            let Some(frame) = self.body.frame().await else { return Ok(None) };
            match frame?.into_data() {
                Ok(data) if self.received.is_empty() => self.received = data,
                Ok(data) => self.received = [&self.received[..], &data].concat().into(),
                Err(trailers) => {
                    let status = trailers.trailers_ref().and_then(Status::from_header_map);
                    return status.filter(|it| it.code() != Code::Ok).map_or(Ok(None), Err);
                }
            }
        }
    }
}

fn malformed() -> Status {
    Status::internal("the response could not be converted to JSON")
}
