//! The facts about the connection of a call.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use aws_lc_rs::constant_time::verify_slices_are_equal;

use super::Caller;
use crate::util::time::Timestamp;

/// A connection from a caller.
#[derive(Debug)]
pub struct Connection {
    /// The caller's address.
    pub address: SocketAddr,
    /// True if the node has a security directory: callers need a credential.
    pub is_guarded: bool,
    /// The key of the TLS channel, which only its two ends know; `None` without TLS.
    pub channel: Option<[u8; 32]>,
    /// The certificate that the caller has shown. It was signed by a CA of the node.
    pub certificate: Option<Certificate>,
    /// The token that its last call has shown.
    pub last_token: LastToken,
}

/// The last token that was shown on a connection, with its caller. Most connections belong to one
/// user, so a node hashes its token once.
#[derive(Default)]
pub struct LastToken(ArcSwapOption<(Box<str>, Caller)>);

impl LastToken {
    /// Returns the caller if `token` is the last one. Its rights may have changed since.
    pub(super) fn caller_of(&self, token: &str) -> Option<Caller> {
        let last = self.0.load();
        let (text, caller) = &**last.as_ref()?;
        let is_same = verify_slices_are_equal(text.as_bytes(), token.as_bytes()).is_ok();
        is_same.then(|| caller.clone())
    }

    pub(super) fn remember(&self, token: &str, caller: &Caller) {
        self.0.store(Some(Arc::new((token.into(), caller.clone()))));
    }
}

impl fmt::Debug for LastToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastToken(masked)")
    }
}

/// A caller's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// Its alternative names, with their kind: `URI:kvstore:user:ada`.
    pub names: Vec<String>,
    /// The time at which it was made.
    pub made: Timestamp,
    /// The time at which it ends.
    pub ends: Timestamp,
}
