//! Maps an [`Error`] to a gRPC or HTTP status. All such mappings belong in this module.
//!
//! | kind | gRPC | HTTP |
//! |---|---|---|
//! | invalid | INVALID_ARGUMENT | 400 |
//! | not found | NOT_FOUND | 404 |
//! | mismatch | ABORTED | 409 |
//! | overloaded | RESOURCE_EXHAUSTED | 429 |
//! | unavailable | UNAVAILABLE | 503 |
//! | unknown, deadline | DEADLINE_EXCEEDED | 504 |
//! | precondition | FAILED_PRECONDITION | 400 |
//! | forbidden | PERMISSION_DENIED | 403 |
//! | unauthenticated | UNAUTHENTICATED | 401 |
//! | unimplemented | UNIMPLEMENTED | 405 |
//! | corruption | DATA_LOSS | 500 |
//! | internal | INTERNAL | 500 |
//!
//! Both carry a `google.rpc.ErrorInfo` with the domain `kvstore` and the reason: gRPC in the
//! `grpc-status-details-bin` trailer, and HTTP as JSON in the body. The details of corruption and
//! internal errors are logged instead of being sent to the client.
//!
//! `google.rpc.RequestInfo` carries the call's trace id, which identifies the related log lines.

use std::borrow::Cow;
use std::collections::HashMap;

use http::StatusCode;
use kvstore_core::access::KEY_HASH;
use kvstore_core::error::{Cause, Error, Kind, Reason};
use kvstore_core::telemetry::traces::{TraceId, current};
use prost::Message;
use rest_over_grpc::handling;
use serde::Serialize;
use serde_json::{Value, json};
use tonic::Code;
use tonic_types::{ErrorDetails, StatusExt};

/// `ErrorInfo.domain` of every error of this server.
pub(super) const DOMAIN: &str = "kvstore";

/// Returns the gRPC code and HTTP status of an error kind.
pub const fn codes(kind: Kind) -> (Code, StatusCode) {
    match kind {
        Kind::Invalid => (Code::InvalidArgument, StatusCode::BAD_REQUEST),
        Kind::NotFound => (Code::NotFound, StatusCode::NOT_FOUND),
        Kind::Mismatch => (Code::Aborted, StatusCode::CONFLICT),
        Kind::Overloaded => (Code::ResourceExhausted, StatusCode::TOO_MANY_REQUESTS),
        Kind::Unavailable => (Code::Unavailable, StatusCode::SERVICE_UNAVAILABLE),
        Kind::Unknown | Kind::Deadline => (Code::DeadlineExceeded, StatusCode::GATEWAY_TIMEOUT),
        Kind::Precondition => (Code::FailedPrecondition, StatusCode::BAD_REQUEST),
        Kind::Forbidden => (Code::PermissionDenied, StatusCode::FORBIDDEN),
        Kind::Unauthenticated => (Code::Unauthenticated, StatusCode::UNAUTHORIZED),
        Kind::Unimplemented => (Code::Unimplemented, StatusCode::METHOD_NOT_ALLOWED),
        Kind::Corruption => (Code::DataLoss, StatusCode::INTERNAL_SERVER_ERROR),
        Kind::Internal => (Code::Internal, StatusCode::INTERNAL_SERVER_ERROR),
    }
}

/// Returns the message for the client. The paths and offsets of corrupt files are only logged.
fn public_message(error: &Error) -> Cow<'_, str> {
    match error.kind() {
        Kind::Corruption if error.is_caused_by(Cause::OnlyReplicaCorrupt) => error.message().into(),
        Kind::Corruption => {
            tracing::error!(%error, "corrupt data");
            format!(
                "stored data is corrupt on this node; its log names the file{}",
                trace_id_suffix()
            )
            .into()
        }
        Kind::Internal => {
            tracing::error!(%error, "internal error");
            format!("internal error; see the node's log for details{}", trace_id_suffix()).into()
        }
        _ => error.message().into(),
    }
}

/// Returns a message suffix with the current trace id, for finding the call in the log.
fn trace_id_suffix() -> String {
    current::trace_id().map_or_default(|id| format!(" (trace_id={id})"))
}

/// Returns the trace id of the current call. For an expected outcome such as a missing key, returns
/// the id only if the client sent it, and does not generate a new id.
fn call_id(error: &Error) -> Option<TraceId> {
    match error.kind() {
        Kind::NotFound | Kind::Mismatch => current::known_trace_id(),
        _ => current::trace_id(),
    }
}

/// Converts an error to a gRPC status.
pub fn to_tonic(error: &Error) -> tonic::Status {
    let metadata: HashMap<String, String> =
        error.metadata().iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    let mut details = ErrorDetails::with_error_info(error.reason().as_str(), DOMAIN, metadata);
    if let Some(delay) = error.retry_after() {
        details.set_retry_info(Some(delay));
    }
    if let Some(id) = call_id(error) {
        details.set_request_info(id.to_string(), "");
    }
    tonic::Status::with_error_details(codes(error.kind()).0, public_message(error), details)
}

/// Converts an error to the `google.rpc.Status` message that a session response carries.
pub(super) fn to_rpc(error: &Error) -> tonic_types::Status {
    let status = to_tonic(error);
    tonic_types::Status::decode(status.details()).unwrap_or_else(|_| tonic_types::Status {
        code: i32::from(status.code()),
        message: status.message().to_owned(),
        details: Vec::new(),
    })
}

/// Converts an error to the status that ends a REST stream. Only its message is sent.
pub(super) fn to_rest(error: &Error) -> handling::Status {
    handling::Status::new(handling::Code::Internal, public_message(error))
}

/// Converts an error to the JSON body of an HTTP response: `{"code", "message", "details"}`.
pub(super) fn to_json(error: &Error) -> String {
    #[derive(Serialize)]
    struct Body<'a> {
        code: i32,
        message: &'a str,
        details: Vec<Value>,
    }
    let code = i32::from(codes(error.kind()).0);
    let body = Body { code, message: &public_message(error), details: json_details(error) };
    serde_json::to_string(&body).expect("names are strings and numbers finite")
}

fn json_details(error: &Error) -> Vec<Value> {
    let metadata: serde_json::Map<String, Value> = error
        .metadata()
        .iter()
        .map(|(name, value)| ((*name).to_owned(), value.clone().into()))
        .collect();
    let mut details = vec![json!({
        "@type": "type.googleapis.com/google.rpc.ErrorInfo",
        "reason": error.reason().as_str(),
        "domain": DOMAIN,
        "metadata": metadata,
    })];

    if let Some(delay) = error.retry_after() {
        details.push(json!({
            "@type": "type.googleapis.com/google.rpc.RetryInfo",
            "retryDelay": format!("{}.{:03}s", delay.as_secs(), delay.subsec_millis()),
        }));
    }
    if let Some(id) = call_id(error) {
        details.push(json!({
            "@type": "type.googleapis.com/google.rpc.RequestInfo",
            "requestId": id.to_string(),
        }));
    }
    details
}

/// Extracts the hash of the denied key from an HTTP body produced by [`to_json`].
pub(super) fn key_hash(body: &[u8]) -> Option<String> {
    let body: Value = serde_json::from_slice(body).ok()?;
    body["details"][0]["metadata"][KEY_HASH].as_str().map(str::to_owned)
}

/// Maps an error that tonic raised before a handler ran to this API's code and reason. Other
/// statuses are returned unchanged.
pub(super) fn of_transport(status: tonic::Status, request_bytes_max: usize) -> tonic::Status {
    let message = status.message();
    let too_large =
        message.contains("message length too large") || message.contains("size limit, of");
    if too_large {
        let got = message.split("found ").nth(1).and_then(|rest| rest.split(' ').next());
        let got = got.map_or_else(|| format!("more than {request_bytes_max}"), str::to_owned);
        return to_tonic(&Error::limit(
            "kvstore.limits.request-size",
            "the request",
            request_bytes_max,
            got,
            "bytes",
        ));
    }

    let malformed = message.starts_with("failed to decode Protobuf message")
        || message.starts_with("Error decompressing")
        || message.starts_with("protocol error: received message with invalid compression flag");
    if malformed && status.code() == Code::Internal {
        let key = message.contains(".key:") && message.contains("UTF-8");
        let reason = if key { Reason::InvalidKey } else { Reason::InvalidRequest };
        return to_tonic(&Error::new(reason, message));
    }
    status
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kvstore_core::telemetry::traces::current::Call;

    use super::*;

    #[test]
    fn errors_have_the_id_of_their_call_in_both_forms() {
        let reported_id = |error: &Error| {
            let details = to_tonic(error).get_error_details();
            let json: Value = serde_json::from_str(&to_json(error)).expect("JSON");
            let json = json["details"]
                .as_array()
                .and_then(|details| details.last()?.get("requestId").cloned());
            let grpc = details.request_info().map(|info| info.request_id.clone());
            assert_eq!(json, grpc.clone().map(Value::from));
            grpc
        };
        let (missing, full) =
            (Error::new(Reason::KeyNotFound, "none"), Error::overloaded("full", Duration::ZERO));
        assert_eq!(reported_id(&full), None, "outside of calls");
        let id = TraceId::random();
        let call = Call::new(Some(id), None);
        for error in [&missing, &full] {
            assert_eq!(call.run(|| reported_id(error)), Some(id.to_string()));
        }
        let unnamed = Call::default();
        assert_eq!(unnamed.run(|| reported_id(&missing)), None);
        assert!(unnamed.run(|| reported_id(&full)).is_some(), "an id is generated");
    }

    #[test]
    fn reason_and_metadata_are_sent_over_grpc_and_json() {
        let error = Error::limit("kvstore.limits.key-size", "the key", 4, 5, "bytes");
        let status = to_tonic(&error);
        let info = status.get_error_details().error_info().expect("always there").clone();
        assert_eq!((info.reason.as_str(), info.domain.as_str()), ("LIMIT_EXCEEDED", DOMAIN));
        assert_eq!(info.metadata["max"], "4");
        let json: Value = serde_json::from_str(&to_json(&error)).expect("JSON");
        assert_eq!(json["code"], 3);
        assert_eq!(json["details"][0]["reason"], "LIMIT_EXCEEDED");
        assert_eq!(json["details"][0]["metadata"]["got"], "5");
        assert_eq!(to_rpc(&error).code, 3);
    }

    #[test]
    fn corruption_details_are_hidden_from_clients() {
        let storage = kvstore_storage::engine::Error::corruption("/data/secret", 7, "bad checksum");
        let status = to_tonic(&Error::from(storage));
        assert_eq!(status.code(), Code::DataLoss);
        assert!(!status.message().contains("secret"));
    }

    #[test]
    fn overload_errors_include_a_retry_delay() {
        let json = to_json(&Error::overloaded("full", Duration::from_millis(50)));
        let json: Value = serde_json::from_str(&json).expect("JSON");
        assert_eq!(json["details"][1]["retryDelay"], "0.050s");
    }
}
