//! The failure of a call: code, reason, facts, and whether it may have had an effect all the same.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt;
use std::time::Duration;

use tonic::{Code, Status, TimeoutExpired};
use tonic_types::StatusExt as _;

use crate::net::{ChannelClosed, Endpoint};

/// `ErrorInfo.domain` of every error that a node itself answers.
const DOMAIN: &str = "kvstore";

/// A call that failed for good, after all retries.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The gRPC code.
    pub code: Code,
    /// `ErrorInfo.reason`, such as `VERSION_MISMATCH`; empty when no node answered.
    pub reason: String,
    /// The sentence for people, on one line.
    pub message: String,
    /// The facts for programs, `ErrorInfo.metadata`.
    pub metadata: BTreeMap<String, String>,
    /// True if the call may have been carried out.
    pub maybe_applied: bool,
    pub(super) retry_after: Option<Duration>,
    /// True if a process listens there, and no TLS connection came about.
    pub(super) refused_tls: bool,
}

impl Failure {
    pub(super) fn new(code: Code, reason: &str, message: String, maybe_applied: bool) -> Self {
        let (reason, metadata, retry_after) = (reason.to_owned(), BTreeMap::new(), None);
        let refused_tls = false;
        Self { code, reason, message, metadata, maybe_applied, retry_after, refused_tls }
    }

    /// True if the node runs a release that does not have the called method.
    #[doc(hidden)]
    pub fn is_unimplemented(&self) -> bool {
        self.code == Code::Unimplemented
    }

    /// Creates the failure of a call that was never sent.
    pub(super) fn unconnected(endpoint: &Endpoint, why: impl fmt::Display) -> Self {
        let message = format!("cannot connect to {}: {why}", endpoint.url());
        Self::new(Code::Unavailable, "", message, false)
    }

    /// Creates the failure of a call that was never sent: one side refused the other in TLS.
    pub(super) fn refused_tls(endpoint: &Endpoint, why: impl fmt::Display) -> Self {
        Self { refused_tls: true, ..Self::unconnected(endpoint, why) }
    }

    /// Creates the failure for a deadline of the caller that passed while `endpoint` worked on the
    /// call.
    pub(super) fn late(endpoint: &Endpoint, timeout: Duration, is_write: bool) -> Self {
        let message = format!("no answer from {} within {timeout:?}", endpoint.url());
        if is_write {
            return Self::new(Code::DeadlineExceeded, "OUTCOME_UNKNOWN", message, true);
        }
        Self::new(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", message, false)
    }

    /// Creates the failure from the answer of `endpoint`, or from the end of the connection to it.
    pub(super) fn of_status(status: &Status, endpoint: &Endpoint) -> Self {
        let details = status.get_error_details();
        let Some(info) = details.error_info().filter(|info| info.domain == DOMAIN) else {
            if is_over(status) {
                return Self::unconnected(endpoint, ChannelClosed);
            }
            let message = one_line(&format!("{}: {}", endpoint.url(), with_root(status)));
            // A node that lacks the method has not run it.
            return Self::new(status.code(), "", message, status.code() != Code::Unimplemented);
        };
        Self {
            code: status.code(),
            reason: info.reason.clone(),
            message: one_line(status.message()),
            metadata: info.metadata.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
            maybe_applied: info.reason == "OUTCOME_UNKNOWN",
            retry_after: details.retry_info().and_then(|info| info.retry_delay),
            refused_tls: false,
        }
    }

    /// True if no connection was made: no process listens there, or the host cannot be reached.
    pub fn is_unconnected(&self) -> bool {
        self.code == Code::Unavailable && self.reason.is_empty() && !self.maybe_applied
    }

    /// True if a process listens at the endpoint, and its certificate or that of the caller was
    /// refused.
    pub fn is_refused_tls(&self) -> bool {
        self.refused_tls
    }

    /// True if tonic's own timer, set from the deadline, ended the call.
    pub(super) fn is_own_deadline(status: &Status) -> bool {
        let mut next = status.source();
        while let Some(error) = next {
            if error.is::<TimeoutExpired>() {
                return true;
            }
            next = error.source();
        }
        false
    }

    /// True if another try, here or elsewhere, may succeed.
    pub(super) fn is_passing(&self) -> bool {
        match self.code {
            Code::Unavailable | Code::ResourceExhausted => true,
            Code::DeadlineExceeded => self.reason == "OUTCOME_UNKNOWN",
            // A broken connection gives these codes without a reason. A node that answers gives a
            // reason.
            Code::Unknown | Code::Internal | Code::Cancelled => self.reason.is_empty(),
            _ => false,
        }
    }

    /// True if no node answered. The connection is then useless.
    pub(super) fn is_transport(&self) -> bool {
        self.reason.is_empty() && self.is_passing()
    }

    /// True if the answer also settles the earlier tries. A node that refuses a request for its
    /// content knows the request id.
    fn settles(&self) -> bool {
        let settling =
            matches!(self.code, Code::InvalidArgument | Code::Aborted | Code::FailedPrecondition);
        settling && !self.reason.is_empty()
    }

    /// Returns the failure of a change that an earlier try may have carried out. A final answer of
    /// a node also holds for the earlier tries, because the node knows the request id.
    pub(super) fn of_change(mut self, maybe_applied: bool) -> Self {
        self.maybe_applied = !self.settles() && (maybe_applied || self.maybe_applied);
        if self.maybe_applied && self.reason != "OUTCOME_UNKNOWN" {
            self.code = Code::DeadlineExceeded;
            "OUTCOME_UNKNOWN".clone_into(&mut self.reason);
            self.message = format!("it may or may not have been applied: {}", self.message);
        }
        self
    }

    /// Returns the reason, or the code's name where there is none.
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

/// True if the call was not sent, because its connection had ended.
fn is_over(status: &Status) -> bool {
    let mut next = status.source();
    while let Some(error) = next {
        if error.is::<ChannelClosed>() {
            return true;
        }
        next = error.source();
    }
    false
}

/// Returns the message with its deepest cause. "transport error" alone says nothing.
fn with_root(status: &Status) -> String {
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

/// Returns the name of a code as gRPC writes it.
const fn code_name(code: Code) -> &'static str {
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
