//! The client's error type: status code, reason, metadata, and whether the call may have been
//! applied despite the error.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt;
use std::time::Duration;

use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::channel::Unsent;
use crate::Endpoint;
use crate::tls::dial::plaintext_hint;

/// The `ErrorInfo.domain` of every error that originates from a node.
const DOMAIN: &str = "kvstore";

/// The final error of a call, after all retries.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The gRPC code.
    pub code: Code,
    /// `ErrorInfo.reason`, such as `VERSION_MISMATCH`. Empty if no node responded.
    pub reason: String,
    /// A human-readable, single-line message.
    pub message: String,
    /// Machine-readable details from `ErrorInfo.metadata`.
    pub metadata: BTreeMap<String, String>,
    /// True if the call may have been applied.
    pub maybe_applied: bool,
    pub(crate) retry_after: Option<Duration>,
    pub(super) origin: Origin,
}

/// Details of a failure that its code and reason do not show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The TCP connection was accepted, but the TLS handshake failed.
    TlsHandshake,
    /// The server responded to the TLS handshake in plaintext.
    PlaintextServer,
    /// A transport error with this code left the outcome of a write unknown.
    Transport(Code),
    Other,
}

impl Failure {
    pub(crate) fn new(code: Code, reason: &str, message: String, maybe_applied: bool) -> Self {
        let (reason, metadata, retry_after) = (reason.to_owned(), BTreeMap::new(), None);
        Self { code, reason, message, metadata, maybe_applied, retry_after, origin: Origin::Other }
    }

    /// True if the node runs a release that does not have the called method.
    #[doc(hidden)]
    pub fn is_unimplemented(&self) -> bool {
        self.code == Code::Unimplemented
    }

    /// Creates the failure of a call that was never sent.
    pub(crate) fn unconnected(endpoint: &Endpoint, why: impl fmt::Display) -> Self {
        let message = format!("cannot connect to {}: {why}", endpoint.url());
        Self::new(Code::Unavailable, "", message, false)
    }

    /// Creates the failure of a call that was never sent because the TLS handshake failed.
    pub(crate) fn refused_tls(endpoint: &Endpoint, error: std::io::Error) -> Self {
        let hint = plaintext_hint(&error);
        let why = hint.map_or_else(|| error.to_string(), str::to_owned);
        Self {
            origin: if hint.is_some() { Origin::PlaintextServer } else { Origin::TlsHandshake },
            ..Self::unconnected(endpoint, why)
        }
    }

    /// Creates the failure of a call whose client-side deadline expired while waiting for
    /// `endpoint`.
    pub(crate) fn timed_out(endpoint: &Endpoint, timeout: Duration, is_write: bool) -> Self {
        let message = format!("no answer from {} within {timeout:?}", endpoint.url());
        if is_write {
            return Self::new(Code::DeadlineExceeded, "OUTCOME_UNKNOWN", message, true);
        }
        Self::new(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", message, false)
    }

    /// Creates a failure from an error response of `endpoint` or from a transport error.
    pub(crate) fn of_status(status: &Status, endpoint: &Endpoint) -> Self {
        let details = status.get_error_details();
        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        let Some(info) = details.error_info().filter(|info| info.domain == DOMAIN) else {
            if is_channel_closed(status) {
                return Self::unconnected(endpoint, Unsent);
            }
            let message = one_line(&format!("{}: {}", endpoint.url(), with_root(status)));
            // A broken connection or a proxy can produce the listed codes at any point of a call.
            // Any other code means that the call was rejected.
            let (code, maybe_applied) = match status.code() {
                Code::Unavailable
                | Code::Cancelled
                | Code::Unknown
                | Code::Internal
                | Code::Aborted => (Code::Unavailable, true),
                code => (code, matches!(code, Code::ResourceExhausted | Code::DeadlineExceeded)),
            };
            return Self { retry_after, ..Self::new(code, "", message, maybe_applied) };
        };
        Self {
            code: status.code(),
            reason: info.reason.clone(),
            message: one_line(status.message()),
            metadata: info.metadata.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
            maybe_applied: info.reason == "OUTCOME_UNKNOWN",
            retry_after,
            origin: Origin::Other,
        }
    }

    /// True if no connection was made: no process listens there, or the host cannot be reached.
    pub fn is_unconnected(&self) -> bool {
        self.code == Code::Unavailable && self.reason.is_empty() && !self.maybe_applied
    }

    /// True if the endpoint accepted the connection, but the server or client certificate was
    /// rejected.
    pub fn is_refused_tls(&self) -> bool {
        matches!(self.origin, Origin::TlsHandshake | Origin::PlaintextServer)
    }

    /// True if an `https://` endpoint does not use TLS.
    #[doc(hidden)]
    pub fn is_plaintext_server(&self) -> bool {
        self.origin == Origin::PlaintextServer
    }

    /// True if the request had no effect because the node's release does not have the call.
    pub fn is_unsupported(&self) -> bool {
        self.is_unimplemented()
    }

    /// Returns the prefix of the tenant whose quota rejected the write, or `None` for any other
    /// failure. Such a write is not retried, because it fails until the tenant deletes data.
    pub fn tenant_over_quota(&self) -> Option<&str> {
        self.metadata.get("tenant").filter(|_| self.reason == "QUOTA").map(String::as_str)
    }

    /// Creates the failure of a call on a closed client.
    pub(crate) fn closed() -> Self {
        Self::new(Code::Cancelled, "CLIENT_CLOSED", "the client is closed".to_owned(), false)
    }

    /// True if the failure is transient, so a retry at this or another endpoint may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        self.code == Code::Unavailable
            || (self.code == Code::ResourceExhausted && !self.names_tenant())
            || (self.reason == "OUTCOME_UNKNOWN" && !self.names_tenant())
    }

    /// True if a quota has rejected the write, or some parts of a per-shard batch.
    fn names_tenant(&self) -> bool {
        self.metadata.contains_key("tenant")
    }

    pub(crate) fn is_timeout(&self) -> bool {
        self.code == Code::DeadlineExceeded && !self.names_tenant()
    }

    /// True if this is a transport failure, after which the connection should be dropped.
    pub(crate) fn is_transport(&self) -> bool {
        self.reason.is_empty() && self.is_transient()
    }

    /// True if the shard has recorded this error under the request id, so that it applies to all
    /// attempts of the write. After any other rejection, a delayed attempt may still be applied.
    fn is_definitive(&self) -> bool {
        matches!(
            &*self.reason,
            "VERSION_MISMATCH"
                | "KEY_NOT_FOUND"
                | "FIELD_NOT_FOUND"
                | "LEASE_NOT_FOUND"
                | "PATCH_FAILED"
                | "CLAIM_LOST"
        )
    }

    /// Returns the error of a write whose last attempt failed with `self`. `unknown` is the failure
    /// of an earlier attempt that may have been applied.
    pub(crate) fn after(self, unknown: Option<Self>) -> Self {
        match unknown {
            Some(unknown) if !self.maybe_applied && !self.is_definitive() => {
                Self { message: format!("{}; then {self}", unknown.message), ..unknown }
                    .for_write(true)
            }
            _ => self.for_write(false),
        }
    }

    /// Converts the failure of a write to OUTCOME_UNKNOWN if any attempt may have been applied.
    /// `maybe_applied` says whether that is true of an earlier attempt. If a node rejected the
    /// request because of its content, the failure is kept: nodes deduplicate by request id, so the
    /// rejection shows that no earlier attempt was applied.
    pub(crate) fn for_write(mut self, maybe_applied: bool) -> Self {
        self.maybe_applied = !self.is_definitive() && (maybe_applied || self.maybe_applied);
        if self.maybe_applied && self.reason != "OUTCOME_UNKNOWN" {
            self.origin = Origin::Transport(self.code);
            self.code = Code::DeadlineExceeded;
            "OUTCOME_UNKNOWN".clone_into(&mut self.reason);
            self.message =
                format!("the request may or may not have been applied: {}", self.message);
        }
        self
    }

    /// Returns the code and reason of the failed attempt. They differ from the fields only after a
    /// transport error during a write, which the fields present as OUTCOME_UNKNOWN.
    pub fn reported(&self) -> (Code, &str) {
        match self.origin {
            Origin::Transport(code) => (code, ""),
            _ => (self.code, &self.reason),
        }
    }

    /// Returns the reason, or the name of the status code if there is no reason.
    pub fn word(&self) -> &str {
        if self.reason.is_empty() { code_name(self.code) } else { &self.reason }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.word(), self.message)
    }
}

impl std::error::Error for Failure {}

/// True if `status` has a reason, which means that it comes from a node.
pub(super) fn has_reason(status: &Status) -> bool {
    status.get_details_error_info().is_some_and(|info| info.domain == DOMAIN)
}

/// True if the call was not sent because its connection was already closed.
fn is_channel_closed(status: &Status) -> bool {
    let mut next = status.source();
    while let Some(error) = next {
        if error.is::<Unsent>() {
            return true;
        }
        next = error.source();
    }
    false
}

/// Returns the message with its root cause, because "transport error" alone is not informative.
pub(super) fn with_root(status: &Status) -> String {
    let mut root = None;
    let mut next = status.source();
    while let Some(error) = next {
        root = Some(error.to_string());
        next = error.source();
    }
    match root {
        Some(root) if !status.message().contains(&root) => format!("{}: {root}", status.message()),
        _ => status.message().to_owned(),
    }
}

fn one_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns the canonical gRPC name of a status code.
pub(crate) const fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
