//! Authentication and role-based access control. All authorization decisions are made here.
//!
//! | topic | location |
//! |---|---|
//! | [`allow`], the only way to obtain a [`Grant`] | this file |
//! | the replicated users, roles and tokens | `document` |
//! | mapping credentials to callers | `lookup`, `credential` |
//! | tokens that are issued for a password | `login` |
//! | the id of a client certificate | `certificate_id` |
//! | the logged causes of rejections | `causes` |
//! | JWTs from an external issuer | `jwt` |
//! | permissions as key sets | `rights` |
//! | rate and concurrency limits | `limits` |
//! | per-connection state | `connection`, `origin` |
//! | how long the document is trusted without a quorum | `freshness` |
//!
//! This module does no I/O, never blocks, and does not depend on gRPC. `api/middleware/auth` uses
//! it to authenticate callers. Each operation in `api/` then requests a [`Grant`], without which it
//! cannot reach the router.
//!
//! # Rules
//!
//! * Permissions are key prefixes and are purely additive. There are no deny rules.
//! * A call is allowed or rejected as a whole, because a batch that skipped forbidden keys would
//!   report them as missing.
//! * The check uses exactly the keys that are then read or written.
//! * On an open node, which does not require authentication, every caller may do everything.

pub mod causes;
mod certificate_id;
mod connection;
mod credential;
mod document;
mod freshness;
mod jwt;
mod limits;
mod login;
mod lookup;
mod origin;
mod rights;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::time::Timestamp;

pub use self::certificate_id::CertificateId;
pub use self::connection::{Certificate, Connection, LastToken};
pub use self::credential::{PROOF, Secrets, TOKEN, TokenHash, hash_of_key, make_proof, make_token};
pub use self::document::{
    ADMIN, ANONYMOUS, COMMENT_BYTES_MAX, CertificateRules, ChangeRecord, DOCUMENT_BYTES_MAX,
    Document, Exemption, OBSERVER, OPERATOR, Password, READER, Revocation, Role, Token, User,
    UserChange, check_password_hash, is_built_in, principal_name,
};
pub use self::freshness::Freshness;
pub use self::jwt::{Issuer, IssuerKeys};
pub use self::limits::CallPermit;
pub use self::lookup::Access;
use self::lookup::AuthenticatedCaller;
pub use self::origin::Origin;
pub use self::rights::{Keys, Rights};
use crate::error::{Error, Reason, Result};
use crate::types::{Key, Value};

/// A certificate name of the form `URI:kvstore:user:NAME` authenticates the user `NAME`.
const USER_URI_PREFIX: &str = "URI:kvstore:user:";

/// The type of a certificate name that stands for the common name of the certificate's subject.
pub const COMMON_NAME_PREFIX: &str = "CN:";

/// The error metadata field that identifies the denied key in the audit log. See [`hash_of_key`].
pub const KEY_HASH: &str = "key_hash";

/// Maximum number of prefixes listed in an error message.
const PREFIXES_LISTED: usize = 8;

/// A client's identity and permissions. Cheap to clone.
#[derive(Clone)]
pub struct Caller {
    /// The authenticated user, or `None` if the node does not require authentication.
    known: Option<Arc<AuthenticatedCaller>>,
    /// The issue time of the client certificate, if there is one.
    made: Timestamp,
    /// The credential's expiry time.
    ends: Timestamp,
    /// The connection on which the caller was authenticated.
    origin: Option<Arc<Origin>>,
}

impl Caller {
    /// The caller on an open node (a node that does not require authentication). It may do
    /// everything.
    pub const OPEN: Self =
        Self { known: None, made: Timestamp::BEGINNING, ends: Timestamp::NEVER, origin: None };

    /// Returns a caller without any permissions.
    pub fn nobody() -> Self {
        Self::without_expiry(Arc::new(AuthenticatedCaller::nobody()))
    }

    /// Creates a caller whose credential never expires.
    fn without_expiry(known: Arc<AuthenticatedCaller>) -> Self {
        Self { known: Some(known), ..Self::OPEN }
    }

    /// Returns the user's name, or `None` if the node does not require authentication.
    pub fn name(&self) -> Option<&str> {
        self.known.as_ref().map(|known| &*known.name)
    }

    /// Like [`Self::name`], but differs between a user and a deleted user of the same name. Stored
    /// state that belongs to a user must be keyed by this value.
    pub fn principal(&self) -> Option<&str> {
        self.known.as_ref().map(|known| known.principal.as_deref().unwrap_or(&known.name))
    }

    /// Returns the caller's permissions. `None` means that everything is allowed.
    pub fn rights(&self) -> Option<&Rights> {
        self.known.as_ref().map(|known| &*known.rights)
    }

    /// True if the caller presented a credential.
    pub fn is_user(&self) -> bool {
        self.known.as_ref().is_some_and(|known| known.is_user())
    }

    /// Returns the credential's expiry time, if it has one.
    pub fn ends(&self) -> Option<Timestamp> {
        Some(self.ends).filter(|ends| *ends < Timestamp::NEVER)
    }

    /// Admits and counts a call, applying the user's limits at the monotonic time `now`.
    ///
    /// # Errors
    ///
    /// Returns QUOTA with a retry delay if a limit is exceeded.
    #[inline]
    pub fn enter(&self, now: impl FnOnce() -> Duration) -> Result<Option<CallPermit>> {
        let Some(known) = &self.known else { return Ok(None) };
        let running = known.limits.as_ref().map(|limits| limits.enter(now())).transpose()?;
        known.calls.fetch_add(1, Ordering::Relaxed);
        Ok(running)
    }

    /// Describes the caller's credential without revealing any secret.
    pub fn credential(&self) -> String {
        self.known.as_ref().map_or_default(|known| known.shown.to_string())
    }

    /// Returns the user's name, or `None` if the caller presented no credential.
    #[inline]
    pub fn user_name(&self) -> Option<&str> {
        self.known.as_ref().filter(|known| known.is_user()).map(|known| &*known.name)
    }

    /// Returns the connection on which the caller was authenticated.
    pub fn origin(&self) -> Option<&Origin> {
        self.origin.as_deref()
    }

    /// Returns the id of that connection's certificate, even if the credential is a token.
    pub fn certificate_id(&self) -> Option<CertificateId> {
        self.origin.as_ref()?.certificate
    }
}

/// A caller's user name and rights, which can outlive the caller without an allocation.
#[derive(Clone)]
pub struct SharedIdentity(Option<Arc<AuthenticatedCaller>>);

impl SharedIdentity {
    /// Shares the name of `caller`.
    #[inline]
    pub fn of(caller: &Caller) -> Self {
        Self(caller.known.clone())
    }

    /// Returns the name, or `None` if the caller presented no credential.
    #[inline]
    pub fn get(&self) -> Option<&str> {
        self.0.as_ref().filter(|known| known.is_user()).map(|known| &*known.name)
    }

    /// As [`Caller::rights`].
    pub fn rights(&self) -> Option<&Rights> {
        self.0.as_ref().map(|known| &*known.rights)
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Caller({})", self.name().unwrap_or("of an open node"))
    }
}

/// A permission that a call requires.
#[derive(Debug, Clone, Copy)]
pub enum Permission<'a> {
    /// Requires no specific permission. Any authenticated client qualifies. An anonymous client
    /// qualifies only if anonymous clients have been granted at least one permission.
    Known,
    /// To read the value under a key.
    Read(&'a Key),
    /// To read the values under all these keys.
    ReadAll(&'a [Key]),
    /// To read all keys of a range.
    ReadRange(KeyRange<'a>),
    /// To write a key. This also reveals the key's version and whether it exists.
    Write(&'a Key),
    /// To write all these keys.
    WriteAll(&'a [(Key, Value)]),
    /// To write all keys of a range.
    WriteRange(KeyRange<'a>),
    /// To read some keys and write others.
    Each {
        /// The keys to read.
        read: &'a [&'a Key],
        /// The keys to write.
        write: &'a [&'a Key],
    },
    /// To view node status and metrics.
    Observe,
    /// To perform administrative operations, which include everything not listed above.
    Admin,
}

/// A single-use proof that [`allow`] has authorized a call.
#[derive(Debug)]
#[must_use]
pub struct Grant(());

/// Wraps a value so that it can only be accessed with a `Grant`.
pub struct Protected<T>(T);

impl<T> Protected<T> {
    /// Wraps `thing`.
    pub const fn new(thing: T) -> Self {
        Self(thing)
    }

    /// Consumes a grant and returns the wrapped value.
    pub const fn open(&self, _: Grant) -> &T {
        &self.0
    }
}

/// Authorizes a call.
///
/// # Errors
///
/// Returns LOGIN_REQUIRED if the caller is anonymous, or NOT_ALLOWED if the user lacks the
/// permission.
#[inline]
pub fn allow(caller: &Caller, need: Permission<'_>) -> Result<Grant> {
    match &caller.known {
        None => Ok(Grant(())),
        Some(known) if has(known, need) => Ok(Grant(())),
        Some(known) => Err(denial(known, need)),
    }
}

fn has(known: &AuthenticatedCaller, need: Permission<'_>) -> bool {
    let Rights { read, write, observe, admin } = &*known.rights;
    match need {
        Permission::Known => known.is_user() || !known.rights.is_empty(),
        Permission::Read(key) => read.contains(key.as_bytes()),
        Permission::ReadAll(keys) => {
            !read.is_empty() && keys.iter().all(|key| read.contains(key.as_bytes()))
        }
        Permission::ReadRange(range) => read.covers(range),
        Permission::Write(key) => write.contains(key.as_bytes()),
        Permission::WriteAll(entries) => {
            !write.is_empty() && entries.iter().all(|(key, _)| write.contains(key.as_bytes()))
        }
        Permission::WriteRange(range) => write.covers(range),
        Permission::Each { read: asked, write: sent } => {
            !(read.is_empty() && write.is_empty())
                && asked.iter().all(|key| read.contains(key.as_bytes()))
                && sent.iter().all(|key| write.contains(key.as_bytes()))
        }
        Permission::Observe => *observe,
        Permission::Admin => *admin,
    }
}

/// Returns the first requested key that the caller may not access. If a range was requested,
/// returns the range's start key.
fn denied_key<'a>(rights: &Rights, need: Permission<'a>) -> Option<&'a [u8]> {
    match need {
        Permission::Read(key) | Permission::Write(key) => Some(key.as_bytes()),
        Permission::ReadAll(keys) => {
            keys.iter().map(Key::as_bytes).find(|key| !rights.read.contains(key))
        }
        Permission::WriteAll(entries) => {
            entries.iter().map(|(key, _)| key.as_bytes()).find(|key| !rights.write.contains(key))
        }
        Permission::Each { read, write } => {
            let mut read = read.iter().map(|key| key.as_bytes());
            let mut write = write.iter().map(|key| key.as_bytes());
            let unread = read.find(|key| !rights.read.contains(key));
            unread.or_else(|| write.find(|key| !rights.write.contains(key)))
        }
        Permission::ReadRange(range) | Permission::WriteRange(range) => {
            Some(range.start).filter(|start| !start.is_empty())
        }
        Permission::Known | Permission::Observe | Permission::Admin => None,
    }
}

#[cold]
fn denial(known: &AuthenticatedCaller, need: Permission<'_>) -> Error {
    if !known.is_user() {
        let message = "this request needs a credential: a token (authorization: Bearer) or a user certificate; create a token with kvstore token create";
        return Error::new(Reason::LoginRequired, message);
    }

    let below = |keys: &Keys| match keys.prefixes() {
        [] => "no keys".to_owned(),
        [all] if all.is_empty() => "all keys".to_owned(),
        prefixes => {
            let listed: Vec<_> =
                prefixes.iter().take(PREFIXES_LISTED).map(|prefix| format!("{prefix:?}")).collect();
            let more = if prefixes.len() > listed.len() { " and others" } else { "" };
            format!("keys that begin with {}{more}", listed.join(", "))
        }
    };

    let name = &known.name;
    let message = match need {
        Permission::Read(_) | Permission::ReadAll(_) | Permission::ReadRange(_) => {
            let keys = below(&known.rights.read);
            format!("user {name} may read {keys}, which does not cover this request")
        }
        Permission::Write(_) | Permission::WriteAll(_) => {
            let keys = below(&known.rights.write);
            format!(
                "user {name} may write {keys}, which does not cover this write; the write was not applied"
            )
        }
        Permission::WriteRange(_) => {
            let keys = below(&known.rights.write);
            format!(
                "user {name} may write {keys}, which does not cover this range; nothing was deleted"
            )
        }
        Permission::Each { .. } => {
            let (read, write) = (below(&known.rights.read), below(&known.rights.write));
            format!(
                "user {name} may read {read} and write {write}, which does not cover this transaction; the transaction was not applied"
            )
        }
        Permission::Observe => {
            format!("user {name} may not view nodes and metrics; this requires role {OBSERVER}")
        }
        Permission::Known | Permission::Admin => {
            format!("user {name} may not do this operation, which requires role {ADMIN}")
        }
    };

    let error = Error::new(Reason::NotAllowed, message).with("user", name);
    match denied_key(&known.rights, need) {
        Some(key) => error.with(KEY_HASH, hash_of_key(key)),
        None => error,
    }
}

#[cfg(test)]
mod tests;
