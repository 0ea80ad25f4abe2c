//! The deadline and the caller of a call.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Extensions, HeaderMap};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::kv::validate;
use crate::access::{Caller, Connection};
use crate::error::Result;
use crate::types::{RequestId, RequestLimits};

/// The header that carries a deadline, in gRPC and in REST alike.
const TIMEOUT_HEADER: &str = "grpc-timeout";

/// Our timer fires this much earlier than the caller's. The caller then gets our answer, which
/// tells whether a write was applied.
const MARGIN: Duration = Duration::from_millis(2);

/// Beginning of the request ids that stand for those of users.
const OWN_ID: char = '\u{1}';

/// When a call must be answered, and who gets the answer.
#[derive(Debug, Clone)]
pub(super) struct Call {
    /// The time at which every wait of the call ends.
    pub(super) deadline: Instant,
    /// True if the caller set the deadline. Streams have no deadline of their own.
    pub(super) asked: bool,
    /// The caller with its rights.
    pub(super) caller: Caller,
}

impl Call {
    /// Reads the deadline from the request's headers. Uses the default without a legible one.
    pub(super) fn new(caller: Caller, headers: &HeaderMap, limits: &RequestLimits) -> Self {
        let asked =
            headers.get(TIMEOUT_HEADER).and_then(|value| parse_timeout(value.to_str().ok()?));
        Self::within(caller, asked, limits)
    }

    /// Uses the deadline that the caller asked for, or the default one.
    pub(super) fn within(caller: Caller, asked: Option<Duration>, limits: &RequestLimits) -> Self {
        let timeout = asked.unwrap_or(limits.deadline_default).min(limits.deadline_max);
        let timeout = timeout.saturating_sub(MARGIN.min(timeout / 4));
        Self { deadline: Instant::now() + timeout, asked: asked.is_some(), caller }
    }

    /// Reads the request id of a write.
    ///
    /// The ids of each user are apart from all others. A user could otherwise repeat the write of
    /// another one, get its answer, and lose the own write. Callers who are no users share the ids
    /// as they are.
    pub(super) fn request_id(&self, text: Option<&str>) -> Result<Option<RequestId>> {
        let id = validate::request_id(text)?;
        let user = if self.caller.is_user() { self.caller.name() } else { None };
        Ok(match (id, user) {
            (Some(id), Some(user)) => Some(own_id(user, &id)),
            // Nobody else may use the form of a user's id.
            (Some(id), None) if self.caller.name().is_some() && id.as_str().starts_with(OWN_ID) => {
                Some(own_id("", &id))
            }
            (id, _) => id,
        })
    }
}

fn own_id(user: &str, id: &RequestId) -> RequestId {
    // No name of a user has a zero.
    let hash = Sha256::new().chain_update(user).chain_update([0]).chain_update(id.as_bytes());
    let text = format!("{OWN_ID}{}", URL_SAFE_NO_PAD.encode(hash.finalize()));
    RequestId::new(&text).expect("a hash is short enough")
}

/// Returns the caller that the gate has found for a request.
pub(super) fn caller(extensions: &Extensions) -> Caller {
    match extensions.get::<Caller>() {
        Some(caller) => caller.clone(),
        // A request that has passed no gate gets in on an open node only.
        None if extensions.get::<Arc<Connection>>().is_some_and(|it| it.is_guarded) => {
            Caller::nobody()
        }
        None => Caller::OPEN,
    }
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
    fn request_ids_of_users_are_apart() {
        let id = |caller: Caller, text: &str| {
            let call = Call::within(caller, None, &RequestLimits::default());
            call.request_id(Some(text)).expect("legal").expect("there is one")
        };
        assert_eq!(id(Caller::OPEN, "\u{1}x").as_str(), "\u{1}x", "an open node changes nothing");
        assert_eq!(id(Caller::nobody(), "x").as_str(), "x");
        assert_ne!(id(Caller::nobody(), "\u{1}x").as_str(), "\u{1}x");
        let x = RequestId::new("x").expect("legal");
        assert_ne!(own_id("ada", &x), own_id("bob", &x));
        assert_eq!(own_id("ada", &x), own_id("ada", &x), "a repeat has the same");
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_is_cut_and_ends_before_the_transports() {
        let limits =
            RequestLimits { deadline_max: Duration::from_secs(10), ..RequestLimits::default() };
        let call = Call::within(Caller::OPEN, Some(Duration::from_hours(1)), &limits);
        assert!(call.deadline < Instant::now() + Duration::from_secs(10));
        assert!(call.deadline > Instant::now() + Duration::from_secs(9));
    }
}
