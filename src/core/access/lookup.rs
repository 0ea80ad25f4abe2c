//! Authentication: maps a credential to a caller.
//!
//! The access document is compiled into an in-memory table, with tokens indexed by hash and
//! permissions as key intervals. A call therefore never waits for the meta group, a lock or the
//! disk.
//!
//! Permissions can be revoked while a stream is open, so the table has a version number, which
//! increases each time the table is rebuilt. Before each operation, a stream calls
//! [`Access::renew`], which authenticates the client again if the table has been rebuilt.

mod rejections;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use kvstore_storage::util::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::rejections::users_not_loaded;
use super::connection::{Certificate, Connection};
use super::credential::{PROOF, Secrets, TOKEN, TokenHash};
use super::document::{ANONYMOUS, Document, OPERATOR, Password, User};
use super::jwt::{Claims, IssuerKeys};
use super::limits::Limits;
use super::login::{self, LoginToken};
use super::origin::{CertifiedOrigins, Origin};
use super::rights::Rights;
use super::{Caller, CertificateRules, USER_URI_PREFIX, causes};
use crate::error::{Error, Reason, Result};

/// Maximum number of users with their own call counter. Further users are counted under [`OTHERS`].
const COUNTED_MAX: usize = 256;

/// The label for all users without their own counter. It is not a valid user name.
pub(super) const OTHERS: &str = "(others)";

/// The number of a user's calls since startup.
type Calls = Arc<AtomicU64>;

/// The credential with which a caller authenticated.
#[derive(Debug, Clone)]
pub(super) enum CredentialKind {
    Nothing {
        is_guarded: bool,
    },
    Token(TokenHash),
    /// The password for which a login token was issued.
    Login(Arc<Password>),
    /// The name in the certificate.
    Certificate(String),
    /// The claims of a JWT.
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
            Self::Login(_) => f.write_str("password"),
            Self::Proof => f.write_str("cluster secret"),
        }
    }
}

/// A caller with its resolved permissions.
#[derive(Debug)]
pub(super) struct AuthenticatedCaller {
    pub(super) name: Arc<str>,
    /// See [`Caller::principal`]. `None` if it equals the name.
    pub(super) principal: Option<String>,
    pub(super) rights: Arc<Rights>,
    pub(super) shown: CredentialKind,
    pub(super) limits: Option<Arc<Limits>>,
    pub(super) calls: Calls,
    /// The version number of the authentication table from which these permissions were read.
    number: u64,
}

impl AuthenticatedCaller {
    pub(super) fn nobody() -> Self {
        Self::new(ANONYMOUS, Rights::default(), CredentialKind::Nothing { is_guarded: true })
    }

    /// Creates a client identity that does not correspond to a stored user.
    fn new(name: &str, rights: Rights, shown: CredentialKind) -> Self {
        let (name, rights) = (name.into(), Arc::new(rights));
        Self {
            name,
            principal: None,
            rights,
            shown,
            limits: None,
            calls: Calls::default(),
            number: 0,
        }
    }

    /// True if the caller presented a credential.
    pub(super) const fn is_user(&self) -> bool {
        !matches!(self.shown, CredentialKind::Nothing { .. })
    }
}

/// The lookup table for one version of the access document.
struct Table {
    /// The roles and users, or `None` if the document is not loaded yet or cannot be parsed.
    people: Option<Document>,
    tokens: HashMap<TokenHash, Caller>,
    /// The tokens of disabled users, which only serve to explain a rejection.
    disabled_tokens: HashSet<TokenHash>,
    certificate_rules: CertificateRules,
    /// Users by exact certificate name.
    certificates: HashMap<String, CertificateUser, BuildHasherDefault<NameHasher>>,
    /// The enabled users who have a password, by name.
    logins: HashMap<Arc<str>, PasswordUser>,
    /// The limits of each user that has any.
    limits: HashMap<Arc<str>, Arc<Limits>>,
    /// Call counters by user, including [`ANONYMOUS`] and [`OTHERS`].
    calls: BTreeMap<Arc<str>, Calls>,
    /// The permissions of a client without a credential: index 1 for connections that require
    /// authentication, and index 0 for all other connections.
    anonymous: [Caller; 2],
    number: u64,
}

/// A fast hasher for certificate names. Hash flooding is not a concern, because a CA signs the
/// names.
#[derive(Default)]
struct NameHasher(u64);

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// Ignores the terminator that `str` hashing appends, because each map key is a single string.
    fn write_u8(&mut self, _: u8) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The user that a certificate name maps to.
struct CertificateUser {
    caller: Arc<AuthenticatedCaller>,
    /// Certificates issued at or before this time are rejected.
    made_after: Option<Timestamp>,
}

/// A user who can log in with a password.
struct PasswordUser {
    caller: Arc<AuthenticatedCaller>,
    password: Arc<Password>,
}

/// Returns call counters for the users in `document`, reusing the counters of the previous table
/// (`before`).
fn calls(document: Option<&Document>, before: Option<&Table>) -> BTreeMap<Arc<str>, Calls> {
    let kept = |name: &str| before.and_then(|table| table.calls.get(name)).cloned();
    let users = document.iter().flat_map(|document| document.users.keys()).map(String::as_str);
    let (known, new): (Vec<_>, Vec<_>) = users.partition(|user| kept(user).is_some());
    let counted = known.into_iter().chain(new).take(COUNTED_MAX).chain([ANONYMOUS, OTHERS]);
    counted.map(|name| (Arc::from(name), kept(name).unwrap_or_default())).collect()
}

impl Table {
    /// Builds the authentication table for the users in `document`. Call counters and limiters
    /// carry over from the previous table (`before`).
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
            let principal = document.and_then(|document| document.principal(&name));
            Arc::new(AuthenticatedCaller { name, principal, rights, shown, limits, calls, number })
        };

        let (mut tokens, mut certificates) = (HashMap::new(), HashMap::default());
        let mut users = HashMap::new();
        for (name, user) in document.iter().flat_map(|document| &document.users) {
            let rights = document.map_or_default(|document| document.rights(user));
            let (name, rights): (Arc<str>, _) = (name.as_str().into(), Arc::new(rights));
            if user.disabled || &*name == ANONYMOUS {
                continue;
            }
            for shown in
                user.certificates.iter().cloned().chain([format!("{USER_URI_PREFIX}{name}")])
            {
                let made_after = Some(user.certificates_made_after).filter(|time| *time > 0);
                let made_after = made_after.map(Timestamp::from_millis);
                let caller = caller(&name, &rights, CredentialKind::Certificate(shown.clone()));
                certificates.insert(shown, CertificateUser { caller, made_after });
            }
            users.insert(Arc::clone(&name), rights);
        }

        let mut disabled_tokens = HashSet::new();
        for (hash, token) in document.iter().flat_map(|document| &document.tokens) {
            let user = users.get_key_value(token.user.as_str());
            if let (Some(hash), Some((name, rights))) = (TokenHash::parse(hash), user) {
                let ends = if token.ends == 0 { u64::MAX } else { token.ends };
                let known = Some(caller(name, rights, CredentialKind::Token(hash)));
                let ends = Timestamp::from_millis(ends);
                tokens.insert(hash, Caller { known, ends, ..Caller::OPEN });
            } else {
                disabled_tokens.extend(TokenHash::parse(hash));
            }
        }

        let mut logins = HashMap::new();
        for (name, rights) in &users {
            if let Some(password) = document.and_then(|document| document.password(name)) {
                let password = Arc::new(password.clone());
                let caller = caller(name, rights, CredentialKind::Login(Arc::clone(&password)));
                logins.insert(Arc::clone(name), PasswordUser { caller, password });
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
            Caller::without_expiry(known)
        });

        let people = document.map(Document::without_tokens);
        let certificate_rules =
            document.map(Document::certificate_rules).cloned().unwrap_or_default();
        Self {
            people,
            tokens,
            disabled_tokens,
            certificate_rules,
            certificates,
            logins,
            limits,
            calls,
            anonymous,
            number,
        }
    }

    /// True if a cached caller comes from this table and has not expired.
    fn is_current(&self, caller: &Caller, now: Timestamp) -> bool {
        let number = caller.known.as_ref().map(|known| known.number);
        number == Some(self.number) && now < caller.ends
    }

    fn token(&self, hash: &TokenHash, now: Timestamp) -> Result<Caller> {
        let cause = match self.tokens.get(hash) {
            Some(caller) if now < caller.ends => return Ok(caller.clone()),
            Some(_) => causes::TOKEN_EXPIRED,
            None if self.disabled_tokens.contains(hash) => causes::USER_DISABLED,
            None => causes::TOKEN_UNKNOWN,
        };
        Err(self.reject(cause))
    }

    fn login_token(&self, text: &str, secrets: &Secrets, now: Timestamp) -> Result<Caller> {
        let token = LoginToken::parse(text).ok_or_else(|| self.reject(causes::LOGIN_MALFORMED))?;
        let caller = self.password_user(&token.user, |password| token.verify(secrets, password))?;
        if now >= token.ends {
            return Err(self.reject(causes::LOGIN_EXPIRED));
        }
        Ok(Caller { ends: token.ends, ..caller })
    }

    /// Returns the user `name`, if `accepts` holds for that user's current password.
    fn password_user(&self, name: &str, accepts: impl Fn(&Password) -> bool) -> Result<Caller> {
        let user = self.logins.get(name).ok_or_else(|| self.reject_passwordless(name))?;
        if !accepts(&user.password) {
            return Err(self.reject(causes::LOGIN_OUTDATED));
        }
        Ok(Caller::without_expiry(Arc::clone(&user.caller)))
    }

    /// Fails if the certificate of `origin` is revoked.
    fn check_revocation(&self, origin: &Origin) -> Result<()> {
        if self.certificate_rules.revokes(origin) {
            let has_worked = origin.was_admitted.load(Ordering::Relaxed);
            return Err(self.reject_certificate(origin, has_worked, causes::CERTIFICATE_REVOKED));
        }
        Ok(())
    }

    /// Authenticates a client certificate with the given issue and expiry times, if the certificate
    /// name `name` maps to a user.
    fn certificate(
        &self,
        name: &str,
        origin: &Origin,
        (made, ends): (Timestamp, Timestamp),
        now: Timestamp,
    ) -> Result<Option<Caller>> {
        let user = match self.certificates.get(name) {
            Some(user) => user,
            None if !name.starts_with(USER_URI_PREFIX) => return Ok(None),
            None => return Err(self.reject(self.unmatched_cause(name))),
        };

        let has_worked = origin.had_user.load(Ordering::Relaxed);
        let is_exempt = || {
            let exemption =
                origin.certificate.and_then(|id| self.certificate_rules.allowed.get(&id));
            exemption.is_some_and(|exemption| *exemption.user == *user.caller.name)
        };
        if user.made_after.is_some_and(|cutoff| made <= cutoff) && !is_exempt() {
            return Err(self.reject_certificate(
                origin,
                has_worked,
                causes::CERTIFICATE_BEFORE_CUTOFF,
            ));
        }
        if now >= ends {
            // The error is retryable, because a new connection may present a renewed certificate.
            let cause = causes::CERTIFICATE_EXPIRED;
            return Err(Error::new(Reason::NotServing, cause).because(cause));
        }

        origin.had_user.store(true, Ordering::Relaxed);
        Ok(Some(Caller { known: Some(Arc::clone(&user.caller)), made, ends, origin: None }))
    }

    /// Authenticates a JWT's subject. Roles that the JWT lists but this cluster lacks are ignored.
    fn signed(&self, claims: &Arc<Claims>, now: Timestamp) -> Result<Caller> {
        let Some(people) = &self.people else { return Err(users_not_loaded()) };
        let refused = if now >= claims.ends {
            "the JWT has expired; request a new one from the issuer"
        } else if !claims.is_key_trusted() {
            "the key that signed the JWT was removed; request a new JWT from the issuer"
        } else if people.users.get(&*claims.subject).is_some_and(|user| user.disabled) {
            "the user in the JWT's sub claim is disabled; enable it with `kvstore user set USER --enable`"
        } else {
            let roles = claims.roles.iter().cloned().collect();
            let rights = people.rights(&User { roles, ..User::default() });
            let name = &*claims.subject;
            let calls = self.calls.get(name).or_else(|| self.calls.get(OTHERS));
            let known = AuthenticatedCaller {
                name: Arc::clone(&claims.subject),
                // The issuer defines the subject's identity. A stored user only limits or blocks it.
                principal: None,
                rights: Arc::new(rights),
                shown: CredentialKind::Signed(Arc::clone(claims)),
                limits: self.limits.get(name).cloned(),
                calls: calls.cloned().unwrap_or_default(),
                number: self.number,
            };
            let known = Some(Arc::new(known));
            return Ok(Caller { known, ends: claims.ends, ..Caller::OPEN });
        };
        Err(self.reject(refused))
    }

    fn anonymous(&self, is_guarded: bool) -> Result<Caller> {
        if is_guarded && self.people.is_none() {
            return Err(users_not_loaded());
        }
        Ok(self.anonymous[usize::from(is_guarded)].clone())
    }
}

/// This node's view of the cluster's users. Thread-safe.
pub struct Access {
    table: ArcSwap<Table>,
    /// The authentication table's version number, which increases with each rebuild. It is updated
    /// after the table, so that a thread that sees the new number also sees the new table.
    number: AtomicU64,
    secrets: ArcSwap<Secrets>,
    issuer: ArcSwapOption<IssuerKeys>,
    operator: Caller,
    origins: CertifiedOrigins,
    /// Limits how long this node trusts its authentication table without confirming with a quorum
    /// that the table is current.
    pub freshness: super::Freshness,
}

impl Default for Access {
    /// Creates an `Access` without any users. Until the users are loaded, only operators (clients
    /// that hold the cluster secret) can use connections that require authentication.
    fn default() -> Self {
        let operator = AuthenticatedCaller::new(OPERATOR, Rights::all(), CredentialKind::Proof);
        Self {
            table: ArcSwap::from_pointee(Table::new(None, None, 0)),
            number: AtomicU64::new(0),
            secrets: ArcSwap::default(),
            issuer: ArcSwapOption::empty(),
            operator: Caller::without_expiry(Arc::new(operator)),
            origins: CertifiedOrigins::default(),
            freshness: super::Freshness::default(),
        }
    }
}

impl Access {
    /// Replaces the users, roles and tokens with those in `document`. The caller passes `None` if
    /// the stored document cannot be parsed. Must not be called concurrently.
    pub fn follow(&self, document: Option<&Document>) {
        let number = self.number.load(Ordering::Relaxed) + 1;
        let table = Table::new(document, Some(&self.table.load()), number);
        self.table.store(Arc::new(table));
        self.number.store(number, Ordering::Release);
        self.origins.retire_revoked(&self.table.load().certificate_rules);
    }

    /// Replaces the secrets that authenticate operators.
    pub fn trust(&self, secrets: Secrets) {
        self.secrets.store(Arc::new(secrets));
    }

    /// Replaces the keys that JWTs must be signed with. Must not be called concurrently.
    pub fn trust_issuer(&self, mut keys: IssuerKeys) {
        if let Some(before) = &*self.issuer.load() {
            keys.follow(before);
        }
        self.issuer.store(Some(Arc::new(keys)));
    }

    /// True if a JWT has named an unknown key since the last call, which suggests that the issuer has
    /// rotated its keys.
    pub fn take_unknown_key(&self) -> bool {
        self.issuer.load().as_ref().is_some_and(|keys| keys.take_unknown_key())
    }

    /// Returns each user's number of calls since startup, ordered by name. The number of names is
    /// bounded.
    pub fn calls(&self) -> Vec<(Arc<str>, u64)> {
        let table = self.table.load();
        let operator = self.operator.known.as_ref().map(|known| (&known.name, &known.calls));
        let all = table.calls.iter().chain(operator);
        all.map(|(name, calls)| (Arc::clone(name), calls.load(Ordering::Relaxed))).collect()
    }

    /// Authenticates a call on `connection`. `secret` is the token or proof from the request
    /// header, which takes precedence over a client certificate that is not revoked.
    ///
    /// # Errors
    ///
    /// Returns BAD_CREDENTIAL for an invalid credential, even if none is required. Returns
    /// NOT_SERVING if the connection requires authentication and the users are not loaded yet, or
    /// if the certificate has expired or was revoked while the connection was in use.
    pub fn identify(
        &self,
        connection: &Connection,
        secret: Option<&str>,
        now: Timestamp,
    ) -> Result<Caller> {
        let origin = connection.origin();
        let caller = match secret {
            // No revocation applies to the operator, who must be able to undo every lockout.
            Some(proof) if proof.starts_with(PROOF) => self.operator(connection, proof)?,
            _ => {
                let table = self.table.load();
                table.check_revocation(origin)?;
                self.origins.admit(origin);
                self.user(&table, connection, secret, now)?
            }
        };
        Ok(Caller { origin: Some(Arc::clone(origin)), ..caller })
    }

    /// Authenticates any caller other than the operator.
    fn user(
        &self,
        table: &Table,
        connection: &Connection,
        secret: Option<&str>,
        now: Timestamp,
    ) -> Result<Caller> {
        match secret {
            Some(token) if token.starts_with(TOKEN) || token.starts_with(login::PREFIX) => {
                let last = connection.last_token.caller_of(token);
                if let Some(caller) = last.filter(|caller| table.is_current(caller, now)) {
                    return Ok(caller);
                }

                let caller = if token.starts_with(TOKEN) {
                    table.token(&TokenHash::of(token), now)?
                } else {
                    table.login_token(token, &self.secrets.load(), now)?
                };
                connection.last_token.remember(token, &caller);
                Ok(caller)
            }
            Some("") if connection.is_guarded => Err(table.reject(causes::MALFORMED_HEADER)),
            Some(token) if connection.is_guarded || self.is_jwt(token) => {
                self.signed(table, token, now)
            }
            // A node without authentication ignores unrecognized headers, because proxies may add
            // them.
            Some(_) | None => {
                let found = match &connection.certificate {
                    Some(Certificate { names, made, ends }) => {
                        let origin = connection.origin();
                        let times = (*made, *ends);
                        let mut found =
                            names.iter().map(|name| table.certificate(name, origin, times, now));
                        found.find_map(Result::transpose).transpose()?
                    }
                    None => None,
                };
                found.map_or_else(|| table.anonymous(connection.is_guarded), Ok)
            }
        }
    }

    /// True if `text` looks like a JWT and an issuer is configured.
    fn is_jwt(&self, text: &str) -> bool {
        text.split('.').count() == 3 && self.issuer.load().is_some()
    }

    fn signed(&self, table: &Table, token: &str, now: Timestamp) -> Result<Caller> {
        let Some(issuer) = &*self.issuer.load() else {
            return Err(table.reject(causes::NOT_A_TOKEN));
        };
        if issuer.is_unavailable() && self.is_jwt(token) {
            let message = "this node cannot verify JWTs until it has fetched the issuer's keys; retry, or use another node";
            return Err(Error::new(Reason::NotServing, message));
        }
        let is_current = |caller: &Caller| table.is_current(caller, now);
        issuer.caller(token, now, is_current, |claims| match claims {
            Ok(claims) => table.signed(claims, now),
            Err(why) => Err(table.reject(why)),
        })
    }

    fn operator(&self, connection: &Connection, proof: &str) -> Result<Caller> {
        match &connection.channel {
            Some(channel) if self.secrets.load().verify(proof, channel) => {
                Ok(self.operator.clone())
            }
            _ => {
                let message = "authentication with the cluster secret failed; use the same secret as this node, and connect directly over TLS, not through a proxy that terminates TLS";
                Err(Error::new(Reason::BadCredential, message).because(causes::WRONG_SECRET))
            }
        }
    }

    /// Re-authenticates `caller` if the access document has changed or the credential has expired.
    ///
    /// # Errors
    ///
    /// Same as [`Self::identify`]. On error, `caller` is left unchanged, so the next call repeats
    /// the check.
    #[inline]
    pub fn renew(&self, caller: &mut Caller, now: impl FnOnce() -> Timestamp) -> Result<()> {
        let Some(known) = &caller.known else { return Ok(()) };
        let is_current = known.number == self.number.load(Ordering::Acquire);
        if is_current && caller.ends == Timestamp::NEVER {
            return Ok(());
        }

        let now = now();
        let holds = match &known.shown {
            CredentialKind::Signed(claims) => claims.is_key_trusted(),
            _ => true,
        };
        if is_current && holds && now < caller.ends {
            return Ok(());
        }

        let table = self.table.load();
        let renewed = match &known.shown {
            CredentialKind::Nothing { is_guarded } => table.anonymous(*is_guarded)?,
            CredentialKind::Token(hash) => table.token(hash, now)?,
            CredentialKind::Login(password) => {
                table.password_user(&known.name, |current| *current == **password)?
            }
            CredentialKind::Certificate(name) => {
                let origin = caller.origin().expect("a certificate belongs to a connection");
                let found = table.certificate(name, origin, (caller.made, caller.ends), now)?;
                found.ok_or_else(|| table.reject(table.unmatched_cause(name)))?
            }
            CredentialKind::Signed(claims) => table.signed(claims, now)?,
            // Authentication with the cluster secret does not depend on the access document, so it
            // stays valid for the connection's lifetime.
            CredentialKind::Proof => return Ok(()),
        };
        if let Some(origin) = caller.origin() {
            table.check_revocation(origin)?;
        }

        *caller = Caller { origin: caller.origin.take(), ..renewed };
        Ok(())
    }
}

/// Logins with a password.
impl Access {
    /// Returns the password of `user`, if that user is enabled and has one.
    pub fn password(&self, user: &str) -> Option<Arc<Password>> {
        self.table.load().logins.get(user).map(|user| Arc::clone(&user.password))
    }

    /// Fails if the client certificate of `connection` is revoked.
    pub fn check_revocation(&self, connection: &Connection) -> Result<()> {
        self.table.load().check_revocation(connection.origin())
    }

    /// Issues a token to a client that has proved that it knows `password`.
    ///
    /// # Errors
    ///
    /// BAD_CREDENTIAL if the user's password has changed in the meantime.
    pub fn issue_token(&self, user: &str, password: &Password, now: Timestamp) -> Result<String> {
        let table = self.table.load();
        table.password_user(user, |current| current == password)?;

        let ends = now.saturating_add(login::LIFETIME);
        LoginToken::issue(&self.secrets.load(), user, password, ends)
            .ok_or_else(|| table.reject(causes::LOGIN_WITHOUT_SECRET))
    }
}
