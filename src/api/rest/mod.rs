//! The REST transport. This file buffers a request's body, evaluates its preconditions, dispatches
//! it by path and returns JSON. An unsupported method gets 405 with an `Allow` header, and axum
//! derives the HEAD response from the GET response.
//!
//! * `paths`: finds the route of a path.
//! * `body` and `charset`: body size limits, decompression and text decoding.
//! * `fields`: the syntax of query parameters and integers.
//! * `conditions`: HTTP preconditions, converted to key versions.
//! * `decode`: merges path, query and body into the request message of an RPC.
//! * `transcode`: calls the RPC and encodes its response.
//! * `documents`: plain JSON documents and text.
//! * `embedded`: documents as plain JSON within the other messages (`values=json`), and raw
//!   values as text (`rawText=true`).
//! * `sse`: watch streams as JSON lines or server-sent events.
//! * `console`: the static files of the web console.

pub mod body;
pub(super) mod charset;
pub(super) mod conditions;
pub(super) mod console;
pub(super) mod decode;
pub(super) mod documents;
pub(super) mod embedded;
pub(super) mod fields;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
pub mod paths;
pub(super) mod sse;
pub(super) mod transcode;

use std::borrow::Cow;
use std::time::Duration;

pub(super) use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use kvstore_core::access::Caller;
use kvstore_core::error::{Error, Kind, Reason, Result};

use self::body::Incoming;
use self::conditions::{Conditions, NO_VERSION, version_of};
use self::decode::Input;
use self::embedded::{ResponseForm, ValueForm};
use self::paths::{BodyFormat, Target};
use super::call::{self, Call};
use super::kv::validate;
use super::memory::{COVERED_BYTES, CallMemory, ELEMENT_BYTES};
use super::middleware::audit::DeniedKey;
use super::middleware::epoch::EpochHeader;
use super::{Api, elements, status};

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
    extensions: &'a http::Extensions,
    content: Bytes,
    form: ResponseForm,
}

impl BufferedRequest<'_> {
    fn call(&self, api: &Api) -> Call {
        let call = Call::new(self.caller.clone(), self.headers, api.limits());
        call.charged_to(self.memory.clone()).audited(self.extensions).expiring(self.extensions)
    }

    /// Returns a request field from the query or body. A body that is a plain JSON document is not
    /// searched, because it is the value to store.
    fn field(&self, name: &str) -> Option<String> {
        let body = match self.target {
            Target::Document(..) => &[][..],
            Target::Rpc(..) | Target::WrongMethod => &self.content,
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
        let method = if head.method == Method::HEAD { Method::GET } else { head.method.clone() };
        let target = match Target::parse(&method, path) {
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

        let content = match target {
            Target::Document(_, BodyFormat::Text) => charset::plain_text(&head.headers, content)?,
            _ => charset::utf8(&head.headers, content)?,
        };
        let mut request = BufferedRequest {
            method,
            path,
            target,
            query: head.uri.query().unwrap_or_default().into(),
            caller,
            memory: CallMemory::of(&head.extensions),
            headers: &head.headers,
            extensions: &head.extensions,
            content,
            form: ResponseForm::default(),
        };
        if let Target::Rpc(route, _) = request.target
            && let Some((query, form)) = embedded::take_parameters(route, &request.query)?
        {
            request.query = query.into();
            request.form = form;
        }

        self.charge_fields(&request)?;
        if matches!(request.method, Method::GET | Method::DELETE) {
            let content = std::mem::take(&mut request.content);
            // Ignore the body of a GET unless it is a JSON object, which may hold request fields,
            // because some clients send a body with every GET.
            if request.method == Method::DELETE || content.trim_ascii_start().starts_with(b"{") {
                request.query = fields::into_query(&request.query, &content)?.into_owned().into();
            }
        }

        let mut response = self.under_conditions(&request).await?;
        if let Some(link) = request.target.canonical_link(path) {
            response.headers_mut().insert(header::LINK, link);
        }
        Ok(response)
    }

    /// Counts the estimated size of the parsed request body against the client's memory budget.
    fn charge_fields(&self, request: &BufferedRequest<'_>) -> Result<()> {
        let is_document = matches!(request.target, Target::Document(..))
            && matches!(request.method, Method::PUT | Method::PATCH);
        if is_document || request.content.len() <= COVERED_BYTES {
            return Ok(());
        }

        let entries = match (&request.target, request.form.values) {
            (Target::Rpc(route, _), ValueForm::Embedded) => {
                elements::in_json(&embedded::without_documents(&request.content, route.body != "*"))
            }
            _ => elements::in_json(&request.content),
        };
        elements::check(entries, self.api.limits())?;
        request.memory.charge_request(request.content.len() + entries * ENTRY_BYTES)
    }

    /// Runs the request if its HTTP preconditions hold.
    async fn under_conditions(&self, request: &BufferedRequest<'_>) -> Result<Response<Body>> {
        let conditions = match Conditions::read(request.headers) {
            Ok(None) => return self.run(request, &request.query).await,
            Ok(Some(conditions)) => conditions,
            // Reads have no side effects, so ignore malformed tags, which a cache may send.
            Err(_) if request.method == Method::GET => {
                return self.run(request, &request.query).await;
            }
            Err(error) => return Err(error),
        };

        match request.method {
            _ if matches!(request.target, Target::WrongMethod) => Ok(not_allowed(request.path)),
            Method::POST | Method::DELETE
                if paths::is_of_leases(request.path) || paths::is_of_indexes(request.path) =>
            {
                Err(names_no_key())
            }
            _ if paths::is_for_admins(request.path) || paths::changes_policy(request.path) => {
                Ok(self.require(request, &request.query).await)
            }
            _ if !paths::is_of_keys(request.path) => self.run(request, &request.query).await,
            Method::GET => {
                let response = self.run(request, &request.query).await?;
                Ok(if response.status().is_success() {
                    checked(&conditions, response)
                } else {
                    response
                })
            }
            Method::PUT | Method::PATCH | Method::DELETE => self.write(request, &conditions).await,
            _ if matches!(request.target, Target::Document(..)) => Ok(not_allowed(request.path)),
            _ => Err(names_no_key()),
        }
    }

    /// Performs a conditional write of one key. The condition becomes a required version, which the
    /// key's shard checks atomically.
    async fn write(
        &self,
        request: &BufferedRequest<'_>,
        conditions: &Conditions,
    ) -> Result<Response<Body>> {
        if let Some(own) = request.field("ifVersion") {
            // A non-numeric version is rejected later, by the field parser.
            let own = fields::parse_integer(&own);
            return Ok(match own.filter(|&version| !conditions.hold(version)) {
                Some(_) => {
                    let message =
                        "the version in ifVersion contradicts the If-Match or If-None-Match header";
                    precondition_failed(&Error::new(Reason::VersionMismatch, message))
                }
                None => self.require(request, &request.query).await,
            });
        }

        if let Some(version) = conditions.only_version() {
            return Ok(self.require(request, &fields::with_version(&request.query, version)).await);
        }

        if request.field("requestId").is_some() {
            let message = "with a requestId the condition must name exactly one version, so that a retry is the same write: \
                           one tag in If-Match, If-None-Match: *, or ifVersion";
            return Err(Error::new(Reason::InvalidRequest, message).with("field", "requestId"));
        }

        for _ in 0..ATTEMPTS_MAX {
            let version = self.version(request).await?;
            let holds = conditions.hold(version);
            // Send the write even if the condition fails, so that a validation error takes
            // precedence over the version mismatch.
            let required = if holds { version } else { NO_VERSION };
            let response =
                self.require(request, &fields::with_version(&request.query, required)).await;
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
    async fn require(&self, request: &BufferedRequest<'_>, query: &str) -> Response<Body> {
        let answer = self.run(request, query).await;
        let mut response = answer.unwrap_or_else(|error| error_response(&error));
        if response.status() == StatusCode::CONFLICT {
            *response.status_mut() = StatusCode::PRECONDITION_FAILED;
        }
        response
    }

    /// Returns the key's current version.
    async fn version(&self, request: &BufferedRequest<'_>) -> Result<u64> {
        let key = request.target.key().unwrap_or_default().to_owned();
        let call = Call::new(request.caller.clone(), request.headers, self.api.limits());
        Ok(self.api.version(key, call).await?.0)
    }

    /// Runs the request with `query` in place of the original query string.
    async fn run(&self, request: &BufferedRequest<'_>, query: &str) -> Result<Response<Body>> {
        let BufferedRequest { path, content, .. } = request;
        match &request.target {
            Target::Document(key, format) => {
                let served = self.api.document(request, key.to_string(), *format, query);
                served.await.unwrap_or_else(|| Ok(not_allowed(path)))
            }
            Target::Rpc(route, variable) => {
                let input =
                    Input { route, variable, query, body: content, values: request.form.values };
                let wire = input.decode(self.api.limits().batch_entries)?;
                let served = transcode::serve(&self.api, route.rpc, wire, request).await;
                Ok(served.unwrap_or_else(|error| error_response(&validate::with_rest_hint(error))))
            }
            Target::WrongMethod => Ok(not_allowed(path)),
        }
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
