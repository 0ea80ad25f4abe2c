//! Per-connection state that authentication depends on.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use kvstore_storage::util::time::Timestamp;

use super::{Caller, CertificateId, Origin};

/// A client connection.
#[derive(Debug)]
pub struct Connection {
    /// The client's address.
    pub address: SocketAddr,
    /// True if the node has a security directory, so that clients must authenticate.
    pub is_guarded: bool,
    /// The TLS channel binding, which only the two endpoints know. `None` without TLS.
    pub channel: Option<[u8; 32]>,
    /// The client certificate, already verified against one of the node's CAs.
    pub certificate: Option<Certificate>,
    /// The token of the previous call on this connection.
    pub last_token: LastToken,
}

/// The [`Origin`] of a connection.
impl Connection {
    /// Records the id of the client certificate. Must precede the connection's first call.
    pub fn set_certificate_id(&self, id: CertificateId) {
        let origin = Origin::new(self.address.ip(), Some(id));
        self.last_token.origin.set(origin).expect("the connection has had no call");
    }

    /// Returns the origin of the connection's calls.
    pub fn origin(&self) -> &Arc<Origin> {
        self.last_token.origin.get_or_init(|| Origin::new(self.address.ip(), None))
    }
}

/// Caches the last token presented on a connection, and the user that the token authenticates. Most
/// connections belong to a single user, so the token only has to be hashed once.
#[derive(Default)]
pub struct LastToken {
    token: ArcSwapOption<(Box<str>, Caller)>,
    /// Stored here because the released [`Connection`] cannot gain a field.
    origin: OnceLock<Arc<Origin>>,
}

impl LastToken {
    /// Returns the cached client identity if `token` equals the last token on this connection. The
    /// cached permissions may be stale.
    pub(super) fn caller_of(&self, token: &str) -> Option<Caller> {
        let last = self.token.load();
        let (text, caller) = &**last.as_ref()?;
        let is_same = verify_slices_are_equal(text.as_bytes(), token.as_bytes()).is_ok();
        is_same.then(|| caller.clone())
    }

    pub(super) fn remember(&self, token: &str, caller: &Caller) {
        self.token.store(Some(Arc::new((token.into(), caller.clone()))));
    }
}

impl fmt::Debug for LastToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastToken(masked)")
    }
}

/// A client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The subject alternative names, prefixed with their type, such as `URI:kvstore:user:ada`.
    pub names: Vec<String>,
    /// The issue time.
    pub made: Timestamp,
    /// The expiry time.
    pub ends: Timestamp,
}
