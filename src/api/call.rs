//! Per-request context: the deadline, the authenticated caller and memory accounting.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Extensions, HeaderMap};
use kvstore_core::access::{Caller, Connection};
use kvstore_core::error::Result;
use kvstore_core::types::{RequestId, RequestLimits};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::CertificateExpiry;
use super::admin::preconditions::Precondition;
use super::kv::validate;
use super::memory::CallMemory;
use super::middleware::audit::AuditedCall;

/// The header that carries a deadline, in gRPC and in REST alike.
const TIMEOUT_HEADER: &str = "grpc-timeout";

/// The server's deadline expires this much earlier than the client's, so that the client receives
/// our response, which says whether a write was applied.
const MARGIN: Duration = Duration::from_millis(2);

/// Prefix of user-scoped request ids, which are hashes of a user name and the id that the user
/// sent.
const USER_SCOPED_PREFIX: char = '\u{1}';

/// The time at which the client's timeout ends, counted from the arrival of the request's headers.
/// Admission control attaches it to the request.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClientDeadline(Instant);

impl ClientDeadline {
    /// Starts the timeout of a request that has just arrived, if the request has a timeout.
    pub(super) fn start(headers: &HeaderMap) -> Option<Self> {
        Instant::now().checked_add(requested_timeout(headers)?).map(Self)
    }

    /// Returns how much longer the server may wait for the request's body.
    pub(super) fn upload_time_left(self) -> Duration {
        with_margin(self.0.saturating_duration_since(Instant::now()))
    }

    /// Subtracts the time since the request's arrival from its timeout header, as a gRPC proxy does.
    /// Call this once the body has been received.
    pub(super) fn deduct_upload(extensions: &Extensions, headers: &mut HeaderMap) {
        let Some(Self(deadline)) = extensions.get() else { return };
        let left = deadline.saturating_duration_since(Instant::now());
        if requested_timeout(headers).is_some_and(|asked| asked > left + MARGIN / 2) {
            let text = format!("{}m", left.as_millis().min(99_999_999));
            headers.insert(TIMEOUT_HEADER, text.try_into().expect("digits and a letter"));
        }
    }
}

/// The deadline and caller of a request.
#[derive(Debug, Clone)]
pub struct Call {
    /// The time at which the call times out, whatever it is waiting for.
    pub deadline: Instant,
    /// True if the client set the deadline. Streams have no default deadline.
    pub has_client_deadline: bool,
    /// The caller and its permissions.
    pub caller: Caller,
    pub memory: CallMemory,
    /// The request's details for the audit log. Only set for a range delete.
    pub(super) origin: Option<Arc<AuditedCall>>,
    /// The expiry of the client certificate, which ends streams.
    pub(super) expiry: Option<Arc<CertificateExpiry>>,
    /// The precondition of a change to a quota or a history policy.
    pub(super) precondition: Precondition,
}

impl Call {
    /// Reads the deadline from the request headers. Uses the default if the header is missing or
    /// invalid.
    pub fn new(caller: Caller, headers: &HeaderMap, limits: &RequestLimits) -> Self {
        let precondition = Precondition::read(headers);
        Self { precondition, ..Self::within(caller, requested_timeout(headers), limits) }
    }

    /// Uses the timeout that the client requested, or the default.
    pub fn within(caller: Caller, asked: Option<Duration>, limits: &RequestLimits) -> Self {
        let timeout = asked.unwrap_or(limits.deadline_default).min(limits.deadline_max);
        Self {
            deadline: Instant::now() + with_margin(timeout),
            has_client_deadline: asked.is_some(),
            caller,
            memory: CallMemory::default(),
            origin: None,
            expiry: None,
            precondition: Precondition::default(),
        }
    }

    /// Makes the timeout begin `elapsed` earlier.
    pub(super) fn backdated(self, elapsed: Duration) -> Self {
        Self { deadline: self.deadline.checked_sub(elapsed).unwrap_or(self.deadline), ..self }
    }

    /// Attaches the tracker that counts the call's responses against the client's memory budget.
    pub fn charged_to(self, memory: CallMemory) -> Self {
        Self { memory, ..self }
    }

    /// Attaches the audit details that the authentication layer has added to a range delete.
    pub(super) fn audited(self, extensions: &Extensions) -> Self {
        Self { origin: extensions.get().cloned(), ..self }
    }

    /// Attaches the expiry of the connection's client certificate.
    pub(super) fn expiring(self, extensions: &Extensions) -> Self {
        Self { expiry: CertificateExpiry::of(extensions), ..self }
    }

    /// Validates the request id of a write and scopes it to the user.
    ///
    /// Each user has a separate id namespace. Otherwise a write that reused another user's id would
    /// be treated as a retry: it would receive the other user's response and would not be applied.
    /// Callers that are not users share one namespace.
    pub(super) fn request_id(&self, text: Option<&str>) -> Result<Option<RequestId>> {
        let id = validate::request_id(text)?;
        let user = if self.caller.is_user() { self.caller.principal() } else { None };
        Ok(match (id, user) {
            (Some(id), Some(user)) => Some(user_scoped_id(user, &id)),
            // Prevent a caller without a user name from forging a user-scoped request id.
            (Some(id), None)
                if self.caller.name().is_some() && id.as_str().starts_with(USER_SCOPED_PREFIX) =>
            {
                Some(user_scoped_id("", &id))
            }
            (id, _) => id,
        })
    }
}

fn user_scoped_id(user: &str, id: &RequestId) -> RequestId {
    // User names cannot contain a zero byte, so the separator is unambiguous.
    let hash = Sha256::new().chain_update(user).chain_update([0]).chain_update(id.as_bytes());
    let text = format!("{USER_SCOPED_PREFIX}{}", URL_SAFE_NO_PAD.encode(hash.finalize()));
    RequestId::new(&text).expect("a hash is short enough")
}

/// Returns the caller that the authentication middleware attached to a request.
pub fn caller(extensions: &Extensions) -> Caller {
    match extensions.get::<Caller>() {
        Some(caller) => caller.clone(),
        // A request that bypassed the middleware gets access only if authentication is disabled.
        None if extensions.get::<Arc<Connection>>().is_some_and(|it| it.is_guarded) => {
            Caller::nobody()
        }
        None => Caller::OPEN,
    }
}

fn requested_timeout(headers: &HeaderMap) -> Option<Duration> {
    parse_timeout(headers.get(TIMEOUT_HEADER)?.to_str().ok()?)
}

fn with_margin(timeout: Duration) -> Duration {
    timeout.saturating_sub(MARGIN.min(timeout / 4))
}

/// Reads a `grpc-timeout`: 1 to 8 digits and a unit (gRPC over HTTP/2, "Timeout").
fn parse_timeout(text: &str) -> Option<Duration> {
    let (&unit, digits) = text.as_bytes().split_last()?;
    if !(1..=8).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    match unit {
        b'H' => Some(Duration::from_secs(count * 3_600)),
        b'M' => Some(Duration::from_secs(count * 60)),
        b'S' => Some(Duration::from_secs(count)),
        b'm' => Some(Duration::from_millis(count)),
        b'u' => Some(Duration::from_micros(count)),
        b'n' => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_in_every_unit_and_refused_otherwise() {
        assert_eq!(parse_timeout("2H"), Some(Duration::from_hours(2)));
        assert_eq!(parse_timeout("150m"), Some(Duration::from_millis(150)));
        assert_eq!(parse_timeout("99999999n"), Some(Duration::from_nanos(99_999_999)));
        for wrong in ["", "S", "1", "-1S", "+1S", "123456789S", "1.5S", "1s"] {
            assert_eq!(parse_timeout(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn request_ids_are_scoped_per_user() {
        let id = |caller: Caller, text: &str| {
            let call = Call::within(caller, None, &RequestLimits::default());
            call.request_id(Some(text)).expect("legal").expect("there is one")
        };
        assert_eq!(id(Caller::OPEN, "\u{1}x").as_str(), "\u{1}x", "an open node changes nothing");
        assert_eq!(id(Caller::nobody(), "x").as_str(), "x");
        assert_ne!(id(Caller::nobody(), "\u{1}x").as_str(), "\u{1}x");
        let x = RequestId::new("x").expect("legal");
        assert_ne!(user_scoped_id("ada", &x), user_scoped_id("bob", &x));
        assert_eq!(
            user_scoped_id("ada", &x),
            user_scoped_id("ada", &x),
            "a retry gets the same id"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_is_capped_and_expires_before_the_transport_deadline() {
        let limits =
            RequestLimits { deadline_max: Duration::from_secs(10), ..RequestLimits::default() };
        let call = Call::within(Caller::OPEN, Some(Duration::from_hours(1)), &limits);
        assert!(call.deadline < Instant::now() + Duration::from_secs(10));
        assert!(call.deadline > Instant::now() + Duration::from_secs(9));
    }
}
