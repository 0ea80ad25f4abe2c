//! The REST transport. This file buffers a request's body, evaluates its preconditions, dispatches
//! it by path and returns JSON. An unsupported method gets 405 with an `Allow` header, and axum
//! derives the HEAD response from the GET response.
//!
//! * `paths`: path parsing.
//! * `body` and `charset`: body size limits, decompression and text decoding.
//! * `fields`: request fields in the query and the body.
//! * `conditions`: HTTP preconditions, converted to key versions.
//! * `transcode`: the adapter to the router generated from the proto annotations.
//! * `diagnose`: precise errors for requests that the generated router mishandles.
//! * `schema`: finds the invalid field of a rejected request.
//! * `documents`: plain JSON documents.
//! * `embedded`: documents as plain JSON within the other messages (`values=json`).
//! * `sse`: watch streams as JSON lines or server-sent events.
//! * `console`: the static files of the web console.

pub(super) mod body;
pub(super) mod charset;
pub(super) mod conditions;
pub(super) mod console;
pub(super) mod diagnose;
pub(super) mod documents;
pub(super) mod embedded;
pub(super) mod fields;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
pub(super) mod paths;
pub(super) mod schema;
pub(super) mod sse;
pub(super) mod transcode;

use std::borrow::Cow;
use std::time::Duration;

pub(super) use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use self::body::Incoming;
use self::conditions::{Conditions, NO_VERSION, version_of};
use self::embedded::ValueForm;
use self::paths::Target;
use self::transcode::TranscodingService;
use super::call::{self, Call};
use super::memory::{COVERED_BYTES, CallMemory, ELEMENT_BYTES};
use super::middleware::audit::DeniedKey;
use super::middleware::epoch::EpochHeader;
use super::{Api, elements, status};
use crate::access::Caller;
use crate::error::{Error, Kind, Reason, Result};

/// Maximum attempts at a conditional write while concurrent writers keep changing the key.
const ATTEMPTS_MAX: usize = 16;

/// Suggested retry delay after all attempts have failed.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Estimated memory use of one parsed entry of a JSON request. [`elements::in_json`] counts the
/// entries.
const ENTRY_BYTES: usize = 4 * ELEMENT_BYTES;

/// The REST handler. Cheap to clone.
#[derive(Clone)]
pub(super) struct Rest {
    api: Api,
}

/// A request whose body has been read.
struct BufferedRequest<'a> {
    method: Method,
    /// The raw request path.
    path: &'a str,
    target: Target<'a>,
    query: Cow<'a, str>,
    caller: Caller,
    memory: CallMemory,
    headers: &'a HeaderMap,
    content: Bytes,
    values: ValueForm,
}

impl BufferedRequest<'_> {
    /// Handles `values=json`: removes the parameter, and quotes the documents in the body.
    fn quote_documents(&mut self) -> Result<()> {
        let Target::Transcoded(path) = &self.target else { return Ok(()) };
        let Some(query) = embedded::take_parameter(&self.method, path, &self.query)? else {
            return Ok(());
        };
        (self.query, self.values) = (query.into(), ValueForm::Embedded);
        if self.method != Method::GET && !self.content.is_empty() {
            self.content =
                embedded::quote(&self.content, diagnose::is_map(path), &self.memory)?.into();
        }
        Ok(())
    }

    /// Returns a request field from the query or body. A body that is a plain JSON document is not
    /// searched, because it is the value to store.
    fn field(&self, name: &str) -> Option<String> {
        let body = match self.target {
            Target::Document(_) => &[][..],
            Target::Transcoded(_) | Target::Unknown => &self.content,
        };
        fields::find(name, &self.query, body)
    }
}

impl Rest {
    pub(super) fn new(api: Api) -> Self {
        Self { api }
    }

    /// Serves every path that no other route matches.
    pub(super) async fn serve(self, request: Request) -> Response<Body> {
        let (mut head, body) = request.into_parts();
        let announcement = EpochHeader::from_request(&self.api, &head.headers);
        let mut body = Incoming::new(&head, body);
        let answer = self.answer(&mut head, &mut body).await;
        let mut response = answer.unwrap_or_else(|error| error_response(&error));
        if let Some(announcement) = announcement {
            announcement.add_if_stale(&mut response);
        }
        response
    }

    async fn answer(&self, head: &mut Parts, body: &mut Incoming) -> Result<Response<Body>> {
        let path = head.uri.path();
        let target = match Target::parse(path) {
            Ok(Target::Unknown) => {
                let message = format!("there is no path {path:?}; /openapi.json lists all paths");
                Err(Error::new(Reason::UnknownPath, message))
            }
            parsed => parsed,
        };
        let target = match target {
            Ok(target) => target,
            Err(error) => {
                body.drain().await;
                return Err(error);
            }
        };
        let content = body.collect(&head.headers, self.api.limits().request_bytes).await?;
        call::ClientDeadline::deduct_upload(&head.extensions, &mut head.headers);
        // The credential may have been revoked while the body was arriving.
        let mut caller = call::caller(&head.extensions);
        self.api.renew(&mut caller)?;
        let mut asked = BufferedRequest {
            method: if head.method == Method::HEAD { Method::GET } else { head.method.clone() },
            path,
            target,
            query: fields::split_pointer_lists(head.uri.query().unwrap_or_default()),
            caller,
            memory: CallMemory::of(&head.extensions),
            headers: &head.headers,
            content: charset::utf8(&head.headers, content)?,
            values: ValueForm::Quoted,
        };
        asked.quote_documents()?;
        self.charge_fields(&asked)?;
        if matches!(asked.method, Method::GET | Method::DELETE) {
            let content = std::mem::take(&mut asked.content);
            // Ignore the body of a GET unless it is a JSON object, which may hold request fields,
            // because some clients send a body with every GET.
            if asked.method == Method::DELETE || content.trim_ascii_start().starts_with(b"{") {
                asked.query = fields::into_query(&asked.query, &content)?.into_owned().into();
            }
        }
        let mut response = self.under_conditions(&asked).await?;
        if let Some(place) = paths::canonical_key_link(&asked.method, path) {
            response.headers_mut().insert(header::LINK, HeaderValue::from_static(place));
        }
        Ok(response)
    }

    /// Counts the estimated size of the parsed request body against the client's memory budget.
    fn charge_fields(&self, asked: &BufferedRequest<'_>) -> Result<()> {
        let is_document = matches!(asked.target, Target::Document(_))
            && matches!(asked.method, Method::PUT | Method::PATCH);
        if is_document || asked.content.len() <= COVERED_BYTES {
            return Ok(());
        }
        let entries = elements::in_json(&asked.content);
        elements::check(entries, self.api.limits())?;
        asked.memory.charge_request(asked.content.len() + entries * ENTRY_BYTES)
    }

    /// Runs the request if its HTTP preconditions hold.
    async fn under_conditions(&self, asked: &BufferedRequest<'_>) -> Result<Response<Body>> {
        let conditions = match Conditions::read(asked.headers) {
            Ok(None) => return self.run(asked, &asked.query).await,
            Ok(Some(conditions)) => conditions,
            // Reads have no side effects, so ignore malformed tags, which a cache may send.
            Err(_) if asked.method == Method::GET => return self.run(asked, &asked.query).await,
            Err(error) => return Err(error),
        };
        match asked.method {
            Method::POST | Method::DELETE if paths::is_of_leases(asked.path) => Err(names_no_key()),
            _ if paths::is_for_admins(asked.path) => Ok(self.require(asked, &asked.query).await),
            _ if !paths::is_of_keys(asked.path) => self.run(asked, &asked.query).await,
            Method::GET => {
                let response = self.run(asked, &asked.query).await?;
                Ok(if response.status().is_success() {
                    checked(&conditions, response)
                } else {
                    response
                })
            }
            Method::PUT | Method::DELETE => self.write(asked, &conditions).await,
            Method::PATCH if matches!(asked.target, Target::Document(_)) => {
                self.write(asked, &conditions).await
            }
            _ if !paths::takes_post(asked.path) => self.run(asked, &asked.query).await,
            _ => Err(names_no_key()),
        }
    }

    /// Performs a conditional write of one key. The condition becomes a required version, which the
    /// key's shard checks atomically.
    async fn write(
        &self,
        asked: &BufferedRequest<'_>,
        conditions: &Conditions,
    ) -> Result<Response<Body>> {
        if let Some(own) = asked.field("ifVersion") {
            // A non-numeric version is rejected later, by the field parser.
            let own = fields::normalize_integer(&own).and_then(|digits| digits.parse().ok());
            return Ok(match own.filter(|&version| !conditions.hold(version)) {
                Some(_) => {
                    let message =
                        "the version in ifVersion contradicts the If-Match or If-None-Match header";
                    precondition_failed(&Error::new(Reason::VersionMismatch, message))
                }
                None => self.require(asked, &asked.query).await,
            });
        }
        if let Some(version) = conditions.only_version() {
            return Ok(self.require(asked, &fields::with_version(&asked.query, version)).await);
        }
        if asked.field("requestId").is_some() {
            let message = "with a requestId the condition must name exactly one version, so that a retry is the same write: \
                           one tag in If-Match, If-None-Match: *, or ifVersion";
            return Err(Error::new(Reason::InvalidRequest, message).with("field", "requestId"));
        }
        for _ in 0..ATTEMPTS_MAX {
            let version = self.version(asked).await?;
            let holds = conditions.hold(version);
            // Send the write even if the condition fails, so that a validation error takes
            // precedence over the version mismatch.
            let required = if holds { version } else { NO_VERSION };
            let response = self.require(asked, &fields::with_version(&asked.query, required)).await;
            if response.status() != StatusCode::PRECONDITION_FAILED {
                return Ok(response);
            }
            if !holds {
                return Ok(precondition_failed(&conditions.refusal(version)));
            }
        }
        let message = "concurrent writes change the key faster than the condition can be checked; the write was not applied";
        Err(Error::overloaded(message, RETRY_AFTER))
    }

    /// Runs a request whose `query` or body requires a version. A mismatch returns 412 instead of
    /// 409, because the condition came from headers.
    async fn require(&self, asked: &BufferedRequest<'_>, query: &str) -> Response<Body> {
        let answer = self.run(asked, query).await;
        let mut response = answer.unwrap_or_else(|error| error_response(&error));
        if response.status() == StatusCode::CONFLICT {
            *response.status_mut() = StatusCode::PRECONDITION_FAILED;
        }
        response
    }

    /// Returns the key's current version.
    async fn version(&self, asked: &BufferedRequest<'_>) -> Result<u64> {
        let key = asked.target.key().unwrap_or_default();
        let call = Call::new(asked.caller.clone(), asked.headers, self.api.limits());
        Ok(self.api.version(key, call).await?.0)
    }

    /// Runs the request with `query` in place of the original query string.
    async fn run(&self, asked: &BufferedRequest<'_>, query: &str) -> Result<Response<Body>> {
        let BufferedRequest { method, path, target, caller, memory, headers, content, .. } = asked;
        let caller = caller.clone();
        let served = match target {
            Target::Document(key) => {
                let call = Call::new(caller, headers, self.api.limits()).charged_to(memory.clone());
                let served =
                    self.api.document(method, key.clone(), query, headers, call, content.clone());
                served.await.transpose()?
            }
            Target::Transcoded(path) => {
                TranscodingService::new(self.api.clone(), caller, memory.clone())
                    .serve(method, path, query, headers, content, asked.values)
                    .await?
            }
            Target::Unknown => None,
        };
        Ok(served.unwrap_or_else(|| not_allowed(path)))
    }
}

/// Applies preconditions to a read response: 412 if `If-Match` fails, and 304 if `If-None-Match`
/// fails.
fn checked(conditions: &Conditions, response: Response<Body>) -> Response<Body> {
    let tag = response.headers().get(header::ETAG);
    // If the response has no ETag, treat the key as existing with a version that matches none of
    // the request's entity tags.
    let version = tag.and_then(version_of).unwrap_or(NO_VERSION);
    if !conditions.matches(version) {
        return precondition_failed(&conditions.refusal(version));
    }
    if conditions.is_new(version) {
        return response;
    }
    let mut unchanged = Response::new(Body::empty());
    *unchanged.status_mut() = StatusCode::NOT_MODIFIED;
    if let Some(tag) = tag {
        unchanged.headers_mut().insert(header::ETAG, tag.clone());
    }
    unchanged
}

fn names_no_key() -> Error {
    let message =
        "If-Match and If-None-Match are conditions on one key, but this path does not name a key";
    Error::new(Reason::InvalidRequest, message)
}

/// Builds a 412 response for a failed precondition.
fn precondition_failed(error: &Error) -> Response<Body> {
    let mut response = error_response(error);
    *response.status_mut() = StatusCode::PRECONDITION_FAILED;
    response
}

/// Builds a JSON response.
pub(super) fn json_response(status: StatusCode, body: Vec<u8>) -> Response<Body> {
    let refused = if status == StatusCode::FORBIDDEN { status::key_hash(&body) } else { None };
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    if let Some(key) = refused {
        response.extensions_mut().insert(DeniedKey(key));
    }
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Builds an error response.
pub(super) fn error_response(error: &Error) -> Response<Body> {
    let (_, status) = status::codes(error.kind());
    let mut response = json_response(status, status::to_json(error).into_bytes());
    let retry =
        error.retry_after().map(|delay| delay.as_secs() + u64::from(delay.subsec_nanos() > 0));
    if let Some(seconds) = retry.or((error.kind() == Kind::Unavailable).then_some(1)) {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

fn not_allowed(path: &str) -> Response<Body> {
    let allowed = paths::allowed_methods(path);
    let error = Error::new(
        Reason::MethodNotAllowed,
        format!("this path does not support this method; use {allowed}"),
    );
    let mut response = error_response(&error);
    if let Ok(allowed) = HeaderValue::from_str(&allowed) {
        response.headers_mut().insert(header::ALLOW, allowed);
    }
    response
}
