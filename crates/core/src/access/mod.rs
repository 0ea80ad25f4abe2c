//! Decides who may do what. No other module says no to a caller.
//!
//! | what | where |
//! |---|---|
//! | [`allow`], which alone makes a [`Grant`] | this file |
//! | users, roles and tokens, as the cluster has agreed on them | `document` |
//! | who shows which credential | `lookup`, `credential` |
//! | tokens of an issuer | `jwt` |
//! | rights as sets of keys | `rights` |
//! | calls in a second and at a time | `limits` |
//! | the facts about a connection | `connection` |
//!
//! This module is pure: it knows no gRPC, opens nothing and waits for nothing. `api/gate` asks it
//! who calls. The operations of `api/` ask it whether the caller may, and get a [`Grant`],
//! without which they do not reach the router.
//!
//! # Rules
//!
//! * Rights are prefixes of keys. No right takes another one away.
//! * A call is allowed as a whole or refused as a whole. A batch that left out keys would call them
//!   missing.
//! * The check sees the very keys that are read or written.
//! * A caller of an open node may do everything, as without this module.

mod connection;
mod credential;
mod document;
mod jwt;
mod limits;
mod lookup;
mod rights;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub use self::connection::{Certificate, Connection, LastToken};
pub use self::credential::{PROOF, Secrets, TOKEN, TokenHash, hash_of_key, make_proof, make_token};
pub use self::document::{
    ADMIN, ANONYMOUS, ChangeRecord, DOCUMENT_BYTES_MAX, Document, OBSERVER, OPERATOR, READER, Role,
    Token, User, UserChange, is_built_in,
};
pub use self::jwt::{Issuer, IssuerKeys};
pub use self::limits::CallPermit;
pub use self::lookup::Access;
use self::lookup::AuthenticatedCaller;
pub use self::rights::{Keys, Rights};
pub use crate::compat::access::*;
use crate::error::{Error, Reason, Result};
use crate::storage::KeyRange;
use crate::types::{Key, Value};
use crate::util::time::Timestamp;

/// Beginning of the names in certificates that stand for the user that follows.
const OWN_NAMES: &str = "URI:kvstore:user:";

/// The fact of a refusal that names the key, for the audit log: [`hash_of_key`].
pub const KEY_HASH: &str = "key_hash";

/// Most prefixes that a refusal names.
const PREFIXES_TOLD: usize = 8;

/// A caller, with its rights. Cheap to clone.
#[derive(Clone)]
pub struct Caller {
    /// `None` for a caller of an open node.
    known: Option<Arc<AuthenticatedCaller>>,
    /// The time at which its certificate was made, if it has shown one.
    made: Timestamp,
    /// The end of the credential.
    ends: Timestamp,
}

impl Caller {
    /// A caller of an open node. It may do everything.
    pub const OPEN: Self = Self { known: None, made: Timestamp::BEGINNING, ends: Timestamp::NEVER };

    /// A caller without any right.
    pub fn nobody() -> Self {
        Self::lasting(Arc::new(AuthenticatedCaller::nobody()))
    }

    /// A caller whose credential does not end by itself.
    fn lasting(known: Arc<AuthenticatedCaller>) -> Self {
        Self { known: Some(known), ..Self::OPEN }
    }

    /// The name of the user; `None` for a caller of an open node.
    pub fn name(&self) -> Option<&str> {
        self.known.as_ref().map(|known| &*known.name)
    }

    /// The rights; `None` stands for all of them.
    pub fn rights(&self) -> Option<&Rights> {
        self.known.as_ref().map(|known| &*known.rights)
    }

    /// True if a user has shown its credential.
    pub fn is_user(&self) -> bool {
        self.known.as_ref().is_some_and(|known| known.is_user())
    }

    /// The end of the credential, if it has one.
    pub fn ends(&self) -> Option<Timestamp> {
        Some(self.ends).filter(|ends| *ends < Timestamp::NEVER)
    }

    /// Begins a call and counts it, at `now` by the steady clock. The user may have limits of its
    /// own.
    ///
    /// # Errors
    ///
    /// QUOTA, with the time to wait.
    #[inline]
    pub fn enter(&self, now: impl FnOnce() -> Duration) -> Result<Option<CallPermit>> {
        let Some(known) = &self.known else { return Ok(None) };
        let running = known.limits.as_ref().map(|limits| limits.enter(now())).transpose()?;
        known.calls.fetch_add(1, Ordering::Relaxed);
        Ok(running)
    }

    /// The way in which the caller has shown who it is, without any secret.
    pub fn credential(&self) -> String {
        self.known.as_ref().map(|known| known.shown.to_string()).unwrap_or_default()
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Caller({})", self.name().unwrap_or("of an open node"))
    }
}

/// A right that a call needs.
#[derive(Debug, Clone, Copy)]
pub enum Permission<'a> {
    /// To be a user, or to have some right without a credential.
    Known,
    /// To read the value under a key.
    Read(&'a Key),
    /// To read the values under all these keys.
    ReadAll(&'a [Key]),
    /// To read all keys of a range.
    ReadRange(KeyRange<'a>),
    /// To write a key. It includes the version of the key, and whether it exists.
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
    /// To look at nodes and metrics.
    Observe,
    /// To do everything else.
    Admin,
}

/// Proves that [`allow`] has allowed a call. It counts once.
#[derive(Debug)]
#[must_use]
pub struct Grant(());

/// A thing that only allowed calls reach.
pub struct Protected<T>(T);

impl<T> Protected<T> {
    /// Puts `thing` behind the lock.
    pub const fn new(thing: T) -> Self {
        Self(thing)
    }

    /// The thing, for one allowed call.
    pub const fn open(&self, _: Grant) -> &T {
        &self.0
    }
}

/// Allows a call, or refuses it with the reason.
///
/// # Errors
///
/// LOGIN_REQUIRED if a credential might help; NOT_ALLOWED if the user has no such right.
#[inline]
pub fn allow(caller: &Caller, need: Permission<'_>) -> Result<Grant> {
    match &caller.known {
        None => Ok(Grant(())),
        Some(known) if has(known, need) => Ok(Grant(())),
        Some(known) => Err(refusal(known, need)),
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

/// The first key that `need` names and the caller has no right to; the start of a range.
fn refused_key<'a>(rights: &Rights, need: Permission<'a>) -> Option<&'a [u8]> {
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
fn refusal(known: &AuthenticatedCaller, need: Permission<'_>) -> Error {
    if !known.is_user() {
        let message = "this needs a credential: a token (authorization: Bearer), or a certificate of a user; kvstore token create makes a token";
        return Error::new(Reason::LoginRequired, message);
    }
    let below = |keys: &Keys| match keys.prefixes() {
        [] => "no keys".to_owned(),
        [all] if all.is_empty() => "all keys".to_owned(),
        prefixes => {
            let told: Vec<_> =
                prefixes.iter().take(PREFIXES_TOLD).map(|prefix| format!("{prefix:?}")).collect();
            let more = if prefixes.len() > told.len() { " and others" } else { "" };
            format!("keys that begin with {}{more}", told.join(", "))
        }
    };
    let name = &known.name;
    let message = match need {
        Permission::Read(_) | Permission::ReadAll(_) | Permission::ReadRange(_) => {
            let keys = below(&known.rights.read);
            format!("user {name} may read {keys}, and not all that was asked for")
        }
        Permission::Write(_) | Permission::WriteAll(_) => {
            let keys = below(&known.rights.write);
            format!("user {name} may write {keys}, and not all that was sent; it was not applied")
        }
        Permission::WriteRange(_) => {
            let keys = below(&known.rights.write);
            format!("user {name} may write {keys}, and not all of this range; nothing was deleted")
        }
        Permission::Each { .. } => {
            let (read, write) = (below(&known.rights.read), below(&known.rights.write));
            format!(
                "user {name} may read {read} and write {write}, and not all that the transaction needs; it was not applied"
            )
        }
        Permission::Observe => {
            format!("user {name} may not look at nodes and metrics; role {OBSERVER} may")
        }
        Permission::Known | Permission::Admin => {
            format!("user {name} may not do this; role {ADMIN} may")
        }
    };
    let error = Error::new(Reason::NotAllowed, message).with("user", name);
    match refused_key(&known.rights, need) {
        Some(key) => error.with(KEY_HASH, hash_of_key(key)),
        None => error,
    }
}

#[cfg(test)]
mod tests;
