//! Finds the caller behind a credential.
//!
//! The access document is kept ready for that: tokens by hash, rights as intervals. No call waits
//! for the meta group, for a lock or for the disk.
//!
//! Rights end while streams last. Each version of the document has a number here. A stream compares
//! it before each operation with [`Access::renew`], and looks its caller up anew when it has
//! changed.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::connection::{Certificate, Connection};
use super::credential::{PROOF, Secrets, TOKEN, TokenHash};
use super::document::{ANONYMOUS, Document, OPERATOR, User};
use super::jwt::{Claims, IssuerKeys};
use super::limits::Limits;
use super::rights::Rights;
use super::{Caller, OWN_NAMES};
use crate::error::{Error, Reason, Result};
use crate::util::time::Timestamp;

/// Most users whose calls are counted by name. Those beyond are counted as [`OTHERS`].
const COUNTED_MAX: usize = 256;

/// Stands for all users that are not counted by name. No user has such a name.
const OTHERS: &str = "(others)";

/// Calls of a user since the start.
type Calls = Arc<AtomicU64>;

/// The credential by which a caller is known.
#[derive(Debug, Clone)]
pub(super) enum CredentialKind {
    Nothing {
        is_guarded: bool,
    },
    Token(TokenHash),
    /// The name in the certificate.
    Certificate(String),
    /// The facts in a token of the issuer.
    Signed(Arc<Claims>),
    Proof,
}

impl fmt::Display for CredentialKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing { .. } => f.write_str("none"),
            Self::Token(hash) => write!(f, "token {}", hash.id()),
            Self::Certificate(name) => write!(f, "certificate {name}"),
            Self::Signed(claims) => write!(f, "JWT with key {}", claims.key()),
            Self::Proof => f.write_str("cluster secret"),
        }
    }
}

/// A caller whose rights are known.
#[derive(Debug)]
pub(super) struct AuthenticatedCaller {
    pub(super) name: Arc<str>,
    pub(super) rights: Arc<Rights>,
    pub(super) shown: CredentialKind,
    pub(super) limits: Option<Arc<Limits>>,
    pub(super) calls: Calls,
    /// The number of the table in which it was found.
    number: u64,
}

impl AuthenticatedCaller {
    pub(super) fn nobody() -> Self {
        Self::new(ANONYMOUS, Rights::default(), CredentialKind::Nothing { is_guarded: true })
    }

    /// A caller who stands outside the document.
    fn new(name: &str, rights: Rights, shown: CredentialKind) -> Self {
        let (name, rights) = (name.into(), Arc::new(rights));
        Self { name, rights, shown, limits: None, calls: Calls::default(), number: 0 }
    }

    /// True if it has shown a credential.
    pub(super) const fn is_user(&self) -> bool {
        !matches!(self.shown, CredentialKind::Nothing { .. })
    }
}

/// The callers of one version of the document.
struct Table {
    /// Roles and users; `None` while the document is not known or not understood.
    people: Option<Document>,
    tokens: HashMap<TokenHash, Caller>,
    /// By the whole name in a certificate.
    certificates: HashMap<String, CertificateUser, BuildHasherDefault<NameHasher>>,
    /// By user, for those who have some.
    limits: HashMap<Arc<str>, Arc<Limits>>,
    /// By user, [`ANONYMOUS`] and [`OTHERS`] included.
    calls: BTreeMap<Arc<str>, Calls>,
    /// Callers without a credential, on guarded connections and on others.
    anonymous: [Caller; 2],
    number: u64,
}

/// Hashes names in certificates. A CA has signed them, so nobody can choose many that collide.
#[derive(Default)]
struct NameHasher(u64);

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// A text ends with a byte that no text has. One key is one text, so the end adds nothing.
    fn write_u8(&mut self, _: u8) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The user of a certificate.
struct CertificateUser {
    caller: Arc<AuthenticatedCaller>,
    /// Certificates that were made at this time or before are refused.
    made_after: Option<Timestamp>,
}

/// Returns the counts of the users of `document`. Those of the table `before` go on.
fn calls(document: Option<&Document>, before: Option<&Table>) -> BTreeMap<Arc<str>, Calls> {
    let kept = |name: &str| before.and_then(|table| table.calls.get(name)).cloned();
    let users = document.iter().flat_map(|document| document.users.keys()).map(String::as_str);
    let (known, new): (Vec<_>, Vec<_>) = users.partition(|user| kept(user).is_some());
    let counted = known.into_iter().chain(new).take(COUNTED_MAX).chain([ANONYMOUS, OTHERS]);
    counted.map(|name| (Arc::from(name), kept(name).unwrap_or_default())).collect()
}

impl Table {
    /// Makes the table of `document`. What is counted goes on from that `before`.
    fn new(document: Option<&Document>, before: Option<&Self>, number: u64) -> Self {
        let calls = calls(document, before);
        let mut limits = HashMap::new();
        for (name, user) in document.iter().flat_map(|document| &document.users) {
            let known = before.and_then(|table| table.limits.get(name.as_str()));
            if let Some(own) = Limits::of(user, known) {
                limits.insert(Arc::from(name.as_str()), own);
            }
        }
        let caller = |name: &Arc<str>, rights: &Arc<Rights>, shown| {
            let (name, rights) = (Arc::clone(name), Arc::clone(rights));
            let limits = limits.get(&name).cloned();
            let calls = calls.get(&name).or_else(|| calls.get(OTHERS)).cloned().unwrap_or_default();
            Arc::new(AuthenticatedCaller { name, rights, shown, limits, calls, number })
        };
        let (mut tokens, mut certificates) = (HashMap::new(), HashMap::default());
        let mut users = HashMap::new();
        for (name, user) in document.iter().flat_map(|document| &document.users) {
            let rights = document.map(|document| document.rights(user)).unwrap_or_default();
            let (name, rights): (Arc<str>, _) = (name.as_str().into(), Arc::new(rights));
            if user.disabled || &*name == ANONYMOUS {
                continue;
            }
            for shown in user.certificates.iter().cloned().chain([format!("{OWN_NAMES}{name}")]) {
                let made_after = Some(user.certificates_made_after).filter(|time| *time > 0);
                let made_after = made_after.map(Timestamp::from_millis);
                let caller = caller(&name, &rights, CredentialKind::Certificate(shown.clone()));
                certificates.insert(shown, CertificateUser { caller, made_after });
            }
            users.insert(Arc::clone(&name), rights);
        }
        for (hash, token) in document.iter().flat_map(|document| &document.tokens) {
            let user = users.get_key_value(token.user.as_str());
            if let (Some(hash), Some((name, rights))) = (TokenHash::parse(hash), user) {
                let ends = if token.ends == 0 { u64::MAX } else { token.ends };
                let known = Some(caller(name, rights, CredentialKind::Token(hash)));
                let ends = Timestamp::from_millis(ends);
                tokens.insert(hash, Caller { known, made: Timestamp::BEGINNING, ends });
            }
        }
        let set = document.and_then(|document| Some((document, document.users.get(ANONYMOUS)?)));
        let anonymous = [false, true].map(|is_guarded| {
            let rights = match set {
                Some((_, user)) if user.disabled => Rights::default(),
                Some((document, user)) => document.rights(user),
                None if is_guarded => Rights::default(),
                None => Rights::all(),
            };
            let known = caller(
                &ANONYMOUS.into(),
                &Arc::new(rights),
                CredentialKind::Nothing { is_guarded },
            );
            Caller::lasting(known)
        });
        let people = document.map(Document::people);
        Self { people, tokens, certificates, limits, calls, anonymous, number }
    }

    /// True if a caller that was found before has the same rights still.
    fn is_current(&self, caller: &Caller, now: Timestamp) -> bool {
        let number = caller.known.as_ref().map(|known| known.number);
        number == Some(self.number) && now < caller.ends
    }

    fn token(&self, hash: &TokenHash, now: Timestamp) -> Result<Caller> {
        let caller = self.tokens.get(hash).filter(|caller| now < caller.ends);
        caller.cloned().ok_or_else(|| self.unknown())
    }

    /// Returns the caller with a certificate of these times, if `name` stands for a user.
    fn certificate(
        &self,
        name: &str,
        (made, ends): (Timestamp, Timestamp),
        now: Timestamp,
    ) -> Result<Option<Caller>> {
        match self.certificates.get(name) {
            Some(user) if now < ends && user.made_after.is_none_or(|time| time < made) => {
                Ok(Some(Caller { known: Some(Arc::clone(&user.caller)), made, ends }))
            }
            None if !name.starts_with(OWN_NAMES) => Ok(None),
            _ => Err(self.unknown()),
        }
    }

    /// Returns the user whom the issuer names, with those of its roles that exist here.
    fn signed(&self, claims: &Arc<Claims>, now: Timestamp) -> Result<Caller> {
        let Some(people) = &self.people else { return Err(self.unknown()) };
        let refused = if now >= claims.ends {
            "the JWT has ended"
        } else if !claims.hold() {
            "the key that signed the JWT was dropped"
        } else if people.users.get(&*claims.subject).is_some_and(|user| user.disabled) {
            "the user in sub of the JWT is disabled"
        } else {
            let roles = claims.roles.iter().cloned().collect();
            let rights = people.rights(&User { roles, ..User::default() });
            let name = &*claims.subject;
            let calls = self.calls.get(name).or_else(|| self.calls.get(OTHERS));
            let known = AuthenticatedCaller {
                name: Arc::clone(&claims.subject),
                rights: Arc::new(rights),
                shown: CredentialKind::Signed(Arc::clone(claims)),
                limits: self.limits.get(name).cloned(),
                calls: calls.cloned().unwrap_or_default(),
                number: self.number,
            };
            let known = Some(Arc::new(known));
            return Ok(Caller { known, made: Timestamp::BEGINNING, ends: claims.ends });
        };
        Err(self.unknown().because(refused))
    }

    fn anonymous(&self, is_guarded: bool) -> Result<Caller> {
        if is_guarded && self.people.is_none() {
            return Err(self.unknown());
        }
        Ok(self.anonymous[usize::from(is_guarded)].clone())
    }

    /// Refuses a credential. The same words for each reason tell nothing about other users.
    #[cold]
    fn unknown(&self) -> Error {
        if self.people.is_none() {
            let message = "this node does not know the cluster's users yet; until then it serves only operators";
            return Error::new(Reason::NotServing, message);
        }
        let message = "the credential is unknown, was revoked or has ended; kvstore token create makes a new token";
        Error::new(Reason::BadCredential, message)
    }
}

/// The users of the cluster, as this node knows them. Any thread may ask at any time.
pub struct Access {
    table: ArcSwap<Table>,
    /// Set after the table, so that nobody takes an old caller for a new one.
    number: AtomicU64,
    secrets: ArcSwap<Secrets>,
    issuer: ArcSwapOption<IssuerKeys>,
    operator: Caller,
}

impl Default for Access {
    /// Knows no user. Only operators get in on guarded connections.
    fn default() -> Self {
        let operator = AuthenticatedCaller::new(OPERATOR, Rights::all(), CredentialKind::Proof);
        Self {
            table: ArcSwap::from_pointee(Table::new(None, None, 0)),
            number: AtomicU64::new(0),
            secrets: ArcSwap::default(),
            issuer: ArcSwapOption::empty(),
            operator: Caller::lasting(Arc::new(operator)),
        }
    }
}

impl Access {
    /// Follows `document` from now on; `None` if the document is not understood. To be called by
    /// one task at a time.
    pub fn follow(&self, document: Option<&Document>) {
        let number = self.number.load(Ordering::Relaxed) + 1;
        let table = Table::new(document, Some(&self.table.load()), number);
        self.table.store(Arc::new(table));
        self.number.store(number, Ordering::Release);
    }

    /// Takes those who know one of `secrets` for operators from now on.
    pub fn trust(&self, secrets: Secrets) {
        self.secrets.store(Arc::new(secrets));
    }

    /// Takes the tokens that one of `keys` has signed from now on, and no others. To be called by
    /// one task at a time.
    pub fn trust_issuer(&self, mut keys: IssuerKeys) {
        if let Some(before) = &*self.issuer.load() {
            keys.follow(before);
        }
        self.issuer.store(Some(Arc::new(keys)));
    }

    /// Returns the number of calls of each user since the start, in order of their names. The
    /// number of names is bounded.
    pub fn calls(&self) -> Vec<(Arc<str>, u64)> {
        let table = self.table.load();
        let operator = self.operator.known.as_ref().map(|known| (&known.name, &known.calls));
        let all = table.calls.iter().chain(operator);
        all.map(|(name, calls)| (Arc::clone(name), calls.load(Ordering::Relaxed))).collect()
    }

    /// Finds the caller on `connection` who shows `secret`, the text of a token or proof. A header
    /// counts before a certificate.
    ///
    /// # Errors
    ///
    /// BAD_CREDENTIAL, even where no credential is needed. NOT_SERVING on a guarded connection
    /// while the users are not known.
    pub fn identify(
        &self,
        connection: &Connection,
        secret: Option<&str>,
        now: Timestamp,
    ) -> Result<Caller> {
        let table = self.table.load();
        match secret {
            Some(token) if token.starts_with(TOKEN) => {
                let last = connection.last_token.caller_of(token);
                if let Some(caller) = last.filter(|caller| table.is_current(caller, now)) {
                    return Ok(caller);
                }
                let caller = table.token(&TokenHash::of(token), now)?;
                connection.last_token.remember(token, &caller);
                Ok(caller)
            }
            Some(proof) if proof.starts_with(PROOF) => self.operator(connection, proof),
            Some(token) if connection.is_guarded || self.is_jwt(token) => {
                self.signed(&table, token, now)
            }
            // An open node has never looked at such headers. Proxies may add them.
            Some(_) | None => {
                let found = match &connection.certificate {
                    Some(Certificate { names, made, ends }) => {
                        let times = (*made, *ends);
                        let mut found =
                            names.iter().map(|name| table.certificate(name, times, now));
                        found.find_map(Result::transpose).transpose()?
                    }
                    None => None,
                };
                found.map_or_else(|| table.anonymous(connection.is_guarded), Ok)
            }
        }
    }

    /// True if `text` has the form of a token, and there is an issuer.
    fn is_jwt(&self, text: &str) -> bool {
        text.split('.').count() == 3 && self.issuer.load().is_some()
    }

    fn signed(&self, table: &Table, token: &str, now: Timestamp) -> Result<Caller> {
        let Some(issuer) = &*self.issuer.load() else {
            let why = "it is no token of this cluster, and there is no kvstore.security.jwt.issuer";
            return Err(table.unknown().because(why));
        };
        let is_current = |caller: &Caller| table.is_current(caller, now);
        issuer.caller(token, now, is_current, |claims| match claims {
            Ok(claims) => table.signed(claims, now),
            Err(why) => Err(table.unknown().because(why)),
        })
    }

    fn operator(&self, connection: &Connection, proof: &str) -> Result<Caller> {
        match &connection.channel {
            Some(channel) if self.secrets.load().verify(proof, channel) => {
                Ok(self.operator.clone())
            }
            _ => {
                let message = "the proof of the cluster secret does not fit this node and connection; it works over TLS, straight to a node";
                Err(Error::new(Reason::BadCredential, message))
            }
        }
    }

    /// Looks `caller` up anew if users have changed or its credential has ended.
    ///
    /// # Errors
    ///
    /// As [`Self::identify`]. The caller then keeps the rights that it had, and the next call asks
    /// again.
    #[inline]
    pub fn renew(&self, caller: &mut Caller, now: impl FnOnce() -> Timestamp) -> Result<()> {
        let Some(known) = &caller.known else { return Ok(()) };
        let is_current = known.number == self.number.load(Ordering::Acquire);
        if is_current && caller.ends == Timestamp::NEVER {
            return Ok(());
        }
        let now = now();
        let holds = match &known.shown {
            CredentialKind::Signed(claims) => claims.hold(),
            _ => true,
        };
        if is_current && holds && now < caller.ends {
            return Ok(());
        }
        let table = self.table.load();
        let renewed = match &known.shown {
            CredentialKind::Nothing { is_guarded } => table.anonymous(*is_guarded)?,
            CredentialKind::Token(hash) => table.token(hash, now)?,
            CredentialKind::Certificate(name) => {
                let found = table.certificate(name, (caller.made, caller.ends), now)?;
                found.ok_or_else(|| table.unknown())?
            }
            CredentialKind::Signed(claims) => table.signed(claims, now)?,
            // It stands outside the document, and counts for as long as its connection.
            CredentialKind::Proof => return Ok(()),
        };
        *caller = renewed;
        Ok(())
    }
}
