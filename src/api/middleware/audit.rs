//! The audit log, which records admin calls, range deletes and denied requests.
//!
//! Each entry is an event of the `audit` logger, which is always enabled. `kvstore.audit.file`
//! sends the log to a separate file, with one JSON object per line. Other reads and writes are not
//! logged. Entries never contain a value or secret. Their only keys are the bounds of a range delete,
//! the prefix of a live restore, an index or a history policy, and a key whose history is purged. A
//! denied key is identified by its hash.
//!
//! Every denied admin call is logged. Other denials are rate-limited to one entry per minute for
//! each caller, certificate and cause, and the next entry includes the number of suppressed denials.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use kvstore_core::access::{ANONYMOUS, Caller, Connection, KEY_HASH, Origin, causes};
use kvstore_core::error::{Error, Kind, Reason};
use kvstore_db::node::events::Event;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::middleware::admin_call::deny_current;
use crate::rest::paths;

/// The path prefixes of the administrative gRPC services, whose method names are distinct.
const ADMIN_SERVICES: [&str; 5] = [
    "/kvstore.admin.v1.AdminService/",
    "/kvstore.admin.v1.MaintenanceService/",
    "/kvstore.admin.v1.EtcdAdminService/",
    "/kvstore.admin.v1.SecurityService/",
    "/kvstore.admin.v1.HistoryBackupService/",
];

/// The logged result of a successful call.
pub(super) const OK: &str = "Ok";

/// Maximum logged length of a change's target, in characters. Every valid name is shorter.
const TARGET_MAX: usize = 512;

/// Maximum number of admin changes that continue after their clients have disconnected.
const ABANDONED_MAX: usize = 64;

/// How long repeats of a logged denial are suppressed.
const SUPPRESSION_WINDOW: Duration = Duration::from_mins(1);

/// Maximum logged length of client-controlled text, in characters.
const TEXT_MAX: usize = 128;

/// Maximum number of callers tracked for rate limiting. Beyond that, the oldest is evicted.
const CALLERS_MAX: usize = 1_024;

/// The rate limiting key: the user name or address of a denied caller with its certificate id, and
/// the cause.
type DeniedCaller = (String, &'static str);

/// The audit log of a node.
pub struct Audit {
    node: String,
    refusals: Mutex<HashMap<DeniedCaller, SuppressedDenials>>,
    abandoned: Arc<Semaphore>,
}

/// Denials suppressed since the last log entry.
struct SuppressedDenials {
    since: Instant,
    more: u64,
}

/// The request details needed for an audit entry. Cheap to create, because most calls are not
/// logged.
#[derive(Debug, Clone, Default)]
pub struct AuditedCall {
    address: Option<IpAddr>,
    uri: Uri,
    /// The RPC name of a call that only admins may make, on any transport. Otherwise `None`.
    action: Option<String>,
    /// The user, role, token, index, prefix, key, node or shard that an admin call changes.
    /// Logged as `resource`, because the log format uses `target` for the name of the logger.
    target: String,
    forwarded_for: Option<HeaderValue>,
    /// The `x-request-id` header, which identifies the request in a proxy's logs.
    x_request_id: Option<HeaderValue>,
    rejected: Option<Box<RejectedCredential>>,
}

/// Describes a credential that identified no caller.
#[derive(Debug, Clone)]
struct RejectedCredential {
    description: String,
    origin: Arc<Origin>,
}

impl AuditedCall {
    pub(crate) fn new<B>(address: Option<IpAddr>, request: &Request<B>) -> Self {
        Self {
            address,
            uri: request.uri().clone(),
            action: None,
            target: String::new(),
            forwarded_for: request.headers().get("x-forwarded-for").cloned(),
            x_request_id: request.headers().get("x-request-id").cloned(),
            rejected: None,
        }
    }

    /// Marks the call as one that only admins may make.
    pub(super) fn set_admin_only(&mut self, method: &Method) {
        self.action = action(method, self.uri.path());
    }

    /// Returns the details of a call of the gRPC method `path` that arrived within this request.
    pub(crate) fn of_inner_call(&self, path: &'static str) -> Self {
        Self { uri: Uri::from_static(path), ..self.clone() }
    }

    pub(crate) fn set_target(&mut self, target: &str) {
        self.target = target.chars().take(TARGET_MAX).collect();
    }

    /// Describes the credential that was rejected on `connection`. The text must contain no secret.
    pub(crate) fn set_rejected(&mut self, connection: &Connection, description: &str) {
        self.rejected = Some(Box::new(RejectedCredential {
            description: description.escape_debug().take(TARGET_MAX).collect(),
            origin: Arc::clone(connection.origin()),
        }));
    }

    fn action(&self) -> &str {
        self.action.as_deref().unwrap_or_default()
    }

    fn address(&self) -> String {
        self.address.map_or_default(|address| address.to_string())
    }

    fn method(&self) -> String {
        method(&self.uri)
    }

    /// The client address claimed by a proxy.
    fn forwarded_for(&self) -> String {
        shortened(self.forwarded_for.as_ref())
    }

    fn x_request_id(&self) -> String {
        shortened(self.x_request_id.as_ref())
    }
}

/// Returns the gRPC method or the REST path prefix. REST paths are truncated because they end in a
/// key.
pub(crate) fn method(uri: &Uri) -> String {
    let path = uri.path();
    let parts = if path.starts_with("/api/") { 4 } else { usize::MAX };
    let path = path.split('/').take(parts).collect::<Vec<_>>().join("/");
    path.chars().take(TEXT_MAX).collect()
}

/// Returns the method name if `path` is an administrative gRPC method.
pub(super) fn admin_method(path: &str) -> Option<&str> {
    let native = ADMIN_SERVICES.into_iter().find_map(|service| path.strip_prefix(service));
    native.or_else(|| crate::etcd::paths::admin_method(path))
}

/// Returns the RPC name of a request of the key/value API that only admins may make, on any transport.
pub(super) fn admin_operation(method: &Method, path: &str) -> Option<&'static str> {
    match path {
        "/kvstore.v1.QueryService/CreateIndex" => Some("CreateIndex"),
        "/kvstore.v1.QueryService/DropIndex" => Some("DropIndex"),
        "/kvstore.v1.HistoryService/EnableHistory" | "/api/v1/history/enable" => {
            Some("EnableHistory")
        }
        "/kvstore.v1.HistoryService/DisableHistory" | "/api/v1/history/disable" => {
            Some("DisableHistory")
        }
        "/kvstore.v1.HistoryService/PurgeHistory" | "/api/v1/history/purge" => Some("PurgeHistory"),
        "/kvstore.v1.UsageService/SetQuota" | "/api/v1/quotas/set" => Some("SetQuota"),
        "/kvstore.v1.UsageService/DeleteQuota" | "/api/v1/quotas/delete" => Some("DeleteQuota"),
        "/kvstore.v1.FeedService/CreateFeed" | "/api/v1/feeds/create" => Some("CreateFeed"),
        "/kvstore.v1.FeedService/DeleteFeed" | "/api/v1/feeds/delete" => Some("DeleteFeed"),
        _ if method == Method::POST && paths::is_of_indexes(path) => Some("CreateIndex"),
        _ if method == Method::DELETE && paths::is_of_indexes(path) => Some("DropIndex"),
        _ => None,
    }
}

/// Returns the RPC name of an admin call, or `None` for a path outside the admin API.
fn action(method: &Method, path: &str) -> Option<String> {
    if let Some(name) = admin_method(path).or_else(|| admin_operation(method, path)) {
        return Some(name.chars().take(TEXT_MAX).collect());
    }
    let kind = paths::is_for_admins(path).then(|| path.split('/').nth(4))?;
    let name = match (method.as_str(), kind) {
        ("GET" | "HEAD", None) => "GetAccess",
        ("PUT", Some("roles")) => "SetRole",
        ("DELETE", Some("roles")) => "DeleteRole",
        ("PATCH", Some("users")) => "SetUser",
        ("DELETE", Some("users")) => "DeleteUser",
        ("POST", Some("users")) if path.ends_with("/allowed-certificates") => "AllowCertificates",
        ("POST", Some("users")) => "AddToken",
        ("DELETE", Some("tokens")) => "DeleteToken",
        ("PUT", Some("revoked-certificates")) => "RevokeCertificate",
        ("DELETE", Some("revoked-certificates")) => "ReinstateCertificate",
        ("GET" | "HEAD", Some("certificate-rules")) => "ListCertificateRules",
        _ => "",
    };
    Some(name.to_owned())
}

fn certificate_of(origin: Option<&Origin>) -> String {
    origin.and_then(|origin| origin.certificate).map_or_default(String::from)
}

fn shortened(header: Option<&HeaderValue>) -> String {
    let text = header.and_then(|value| value.to_str().ok()).unwrap_or_default();
    text.chars().take(TEXT_MAX).collect()
}

impl Audit {
    pub fn new(node: String) -> Self {
        let abandoned = Arc::new(Semaphore::new(ABANDONED_MAX));
        Self { node, refusals: Mutex::default(), abandoned }
    }

    /// Returns a permit that lets an admin change continue after its client has disconnected, or
    /// `None` if all permits are in use.
    pub(super) fn admit_abandoned(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.abandoned).try_acquire_owned().ok()
    }

    /// Logs an admin-only call, what it changed, and its result.
    pub(super) fn admin(&self, caller: &Caller, asked: &AuditedCall, changes: &str, result: &str) {
        tracing::info!(
            target: "audit",
            node = self.node,
            user = caller.name().unwrap_or(ANONYMOUS),
            credential = caller.credential(),
            certificate = certificate_of(caller.origin()),
            address = asked.address(),
            forwarded_for = asked.forwarded_for(),
            x_request_id = asked.x_request_id(),
            method = asked.method(),
            action = asked.action(),
            resource = asked.target.as_str(),
            changes,
            result,
            "admin"
        );
    }

    /// Logs the range delete that `event` describes, once it has ended.
    pub(crate) fn range_delete(
        &self,
        caller: &Caller,
        origin: Option<&AuditedCall>,
        event: &Event,
        deleted: u64,
        result: &str,
    ) {
        tracing::info!(
            target: "audit",
            node = self.node,
            user = caller.name().unwrap_or(ANONYMOUS),
            credential = caller.credential(),
            certificate = certificate_of(caller.origin()),
            address = origin.map_or_default(AuditedCall::address),
            forwarded_for = origin.map_or_default(AuditedCall::forwarded_for),
            x_request_id = origin.map_or_default(AuditedCall::x_request_id),
            method = origin.map_or_default(AuditedCall::method),
            action = "DeleteRange",
            resource = event.describe_restricted(),
            began_ms = event.time_ms,
            deleted,
            result,
            "range delete"
        );
    }

    /// Logs that the credential of a running call or stream is no longer valid.
    #[cold]
    pub(crate) fn interrupted(&self, caller: &Caller, error: &Error) {
        if error.why().is_none() || deny_current(error) {
            return;
        }

        let address = caller.origin().map(|origin| origin.address);
        let asked = AuditedCall { address, uri: Uri::from_static("*"), ..AuditedCall::default() };
        self.refused(Some(caller), &asked, error);
    }

    /// Logs `error` if it is an authentication or authorization failure, or if it rejects an admin
    /// call.
    pub(crate) fn refused(&self, caller: Option<&Caller>, asked: &AuditedCall, error: &Error) {
        let is_denial = matches!(error.kind(), Kind::Forbidden | Kind::Unauthenticated);
        if is_denial || error.why().is_some() || asked.action.is_some() {
            let key = error.metadata().iter().find(|(name, _)| *name == KEY_HASH);
            let key = key.map_or_default(|(_, hash)| hash.as_str());
            let why = error.why().unwrap_or_default();
            self.refused_for(caller, asked, (error.reason().as_str(), why), key);
        }
    }

    /// Like [`Self::refused`], but takes the parts of the error separately: the name of the error
    /// reason, the detailed cause (which is not sent to the client), and the hash of the denied
    /// key.
    pub(crate) fn refused_for(
        &self,
        caller: Option<&Caller>,
        asked: &AuditedCall,
        (reason, why): (&'static str, &'static str),
        key_hash: &str,
    ) {
        let user = caller.and_then(Caller::name).unwrap_or_default();
        let is_user = caller.is_some_and(Caller::is_user);
        let who = if is_user { user.to_owned() } else { asked.address() };
        let rejected = asked.rejected.as_deref();
        let certificate =
            certificate_of(rejected.map(|it| &*it.origin).or_else(|| caller?.origin()));
        let who = format!("{who} {certificate}");

        let lacks_login = why.is_empty() && reason == Reason::LoginRequired.as_str();
        let why = match (lacks_login, certificate.is_empty()) {
            (false, _) => why,
            (true, true) => causes::NO_CREDENTIAL,
            (true, false) => causes::CERTIFICATE_UNBOUND,
        };

        let cause = if why.is_empty() { reason } else { why };
        let is_admin_call = asked.action.is_some();
        let before = if is_admin_call { Some(0) } else { self.count((who, cause), Instant::now()) };
        let Some(before) = before else { return };

        let credential = rejected.map(|it| it.description.clone());
        tracing::info!(
            target: "audit",
            node = self.node,
            user,
            credential = credential.or_else(|| caller.map(Caller::credential)).unwrap_or_default(),
            certificate,
            address = asked.address(),
            forwarded_for = asked.forwarded_for(),
            x_request_id = asked.x_request_id(),
            method = asked.method(),
            action = asked.action(),
            resource = asked.target.as_str(),
            key_hash,
            result = reason,
            why,
            left_out = before,
            "refused"
        );
    }

    /// Counts a denial. If it should be logged, returns the number of denials suppressed before it.
    fn count(&self, refused: DeniedCaller, now: Instant) -> Option<u64> {
        let mut refusals = self.refusals.lock();
        if let Some(repeats) = refusals.get_mut(&refused) {
            if now.saturating_duration_since(repeats.since) < SUPPRESSION_WINDOW {
                repeats.more += 1;
                return None;
            }
            let before = std::mem::take(&mut repeats.more);
            repeats.since = now;
            return Some(before);
        }
        if refusals.len() >= CALLERS_MAX {
            let oldest = refusals.iter().min_by_key(|(_, repeats)| repeats.since);
            if let Some(oldest) = oldest.map(|(refused, _)| refused.clone()) {
                refusals.remove(&oldest);
            }
        }
        refusals.insert(refused, SuppressedDenials { since: now, more: 0 });
        Some(0)
    }
}

/// The hash of a key to which access was denied. A REST response carries it as an extension, so
/// that the authentication layer can write it to the audit log.
#[derive(Clone)]
pub(crate) struct DeniedKey(pub(crate) String);

/// Returns the hash of the key that a response denies access to, or an empty string.
pub(crate) fn refused_key<B>(answer: &Response<B>) -> String {
    if let Some(DeniedKey(hash)) = answer.extensions().get() {
        return hash.clone();
    }
    let details = tonic::Status::from_header_map(answer.headers());
    let details = details.map(|status| status.get_error_details());
    let info = details.as_ref().and_then(ErrorDetails::error_info);
    info.and_then(|info| info.metadata.get(KEY_HASH)).cloned().unwrap_or_default()
}

/// Returns the reason if a handler's response denies `caller` access.
pub(super) fn denial_of<B>(caller: &Caller, answer: &Response<B>) -> Option<Reason> {
    let status = tonic::Status::from_header_map(answer.headers());
    match (status.as_ref().map(tonic::Status::code), answer.status()) {
        // The etcd port reports a missing credential with this code, as etcd does.
        (Some(tonic::Code::InvalidArgument), _) if !caller.is_user() => {
            let reason = Reason::from_name(&status?.get_details_error_info()?.reason);
            reason.filter(|reason| *reason == Reason::LoginRequired)
        }
        (Some(tonic::Code::PermissionDenied), _) | (_, StatusCode::FORBIDDEN) => {
            Some(Reason::NotAllowed)
        }
        (Some(tonic::Code::Unauthenticated), _) | (_, StatusCode::UNAUTHORIZED) => {
            Some(if caller.is_user() { Reason::BadCredential } else { Reason::LoginRequired })
        }
        _ => None,
    }
}

/// Returns a call's result from its response headers, which include the status of trailers-only
/// gRPC errors.
pub(crate) fn result_of<B>(response: &Response<B>) -> String {
    match tonic::Status::from_header_map(response.headers()) {
        Some(status) => format!("{:?}", status.code()),
        None if response.status() == StatusCode::OK => OK.to_owned(),
        None => response.status().as_u16().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_refusals_are_one_line_a_minute_with_a_count() {
        let audit = Audit::new("n1".to_owned());
        let refused = || ("ada".to_owned(), "NOT_ALLOWED");
        let now = Instant::now();
        assert_eq!(audit.count(refused(), now), Some(0));
        assert_eq!(audit.count(refused(), now), None);
        assert_eq!(audit.count(refused(), now + SUPPRESSION_WINDOW / 2), None);
        assert_eq!(audit.count(("ada".to_owned(), "BAD_CREDENTIAL"), now), Some(0));
        assert_eq!(audit.count(refused(), now + SUPPRESSION_WINDOW), Some(2));
        for number in 0..2 * CALLERS_MAX {
            audit.count((number.to_string(), "NOT_ALLOWED"), now);
        }
        assert_eq!(audit.refusals.lock().len(), CALLERS_MAX);
    }

    #[test]
    fn keys_in_paths_are_not_logged() {
        let request = Request::get("/api/v1/kv/secret/key?ttl=1").body(()).expect("legal");
        let asked = AuditedCall::new(Some([10, 0, 0, 1].into()), &request);
        assert_eq!((asked.method(), asked.address()), ("/api/v1/kv".into(), "10.0.0.1".into()));
    }
}
