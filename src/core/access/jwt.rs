//! Authentication with JWTs from an external issuer, whose claims name a user and its roles.
//!
//! * Only public-key signatures are accepted. The key determines the allowed algorithms, so a token
//!   cannot choose another one. In particular, `none` and HMAC are rejected.
//! * The issuer, audience and expiry claims are required.
//! * Each signature is verified once, and the result is kept in a fixed-size cache. Invalid tokens
//!   are never cached.
//! * Removing a key invalidates all tokens that it signed, including on open streams.

mod key;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvstore_storage::util::time::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::key::Key;
use super::Caller;
use super::document::{ANONYMOUS, OPERATOR, is_user_name};
use crate::error::Error;

/// Longest token, in bytes.
const TOKEN_BYTES_MAX: usize = 8 << 10;

/// Maximum number of keys per issuer.
const KEYS_MAX: usize = 64;

/// Tolerated clock skew between the issuer and this node.
const LEEWAY: Duration = Duration::from_mins(1);

/// Upper bound for a JWT's expiry time. It must be below `Timestamp::NEVER`, because credentials
/// that never expire skip revalidation. Such a JWT would stay valid after its signing key was
/// removed.
const EXPIRY_MAX: Timestamp = Timestamp::from_millis(Timestamp::NEVER.as_millis() - 1);

/// Number of cache slots. The cached tokens take at most 16 MiB.
const CACHE_SLOTS: usize = 2_048;

/// The trusted JWT issuer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Issuer {
    /// The claim `iss` of its tokens.
    pub name: String,
    /// The claim `aud` of tokens for this cluster.
    pub audience: String,
    /// The claim that lists the roles. Dots select nested fields.
    pub roles_claim: String,
}

/// The fields of a token's header that affect verification.
#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: Option<String>,
    /// Extensions that a verifier must understand. None are supported.
    crit: Option<Vec<String>>,
}

/// The claims of a token with a verified signature.
#[derive(Debug)]
pub(super) struct Claims {
    /// The name of the user.
    pub(super) subject: Arc<str>,
    /// The user's role names, some of which may not exist in this cluster.
    pub(super) roles: Vec<String>,
    pub(super) ends: Timestamp,
    key: Arc<Key>,
}

impl Claims {
    /// True if the signing key is still trusted.
    pub(super) fn is_key_trusted(&self) -> bool {
        !self.key.is_dropped.load(Ordering::Relaxed)
    }

    /// Returns the signing key's id.
    pub(super) fn key(&self) -> &str {
        self.key.id().unwrap_or("without a name")
    }
}

/// A cache entry: a verified token, its claims, and the `Caller` that it authenticates.
struct CachedToken {
    token: Box<str>,
    claims: Arc<Claims>,
    caller: Caller,
}

/// An issuer's public keys, with a cache of the tokens that they have verified.
pub struct IssuerKeys {
    issuer: Issuer,
    keys: Vec<Arc<Key>>,
    is_unavailable: bool,
    /// Set when a token matches none of the keys.
    saw_unknown_key: AtomicBool,
    /// A direct-mapped cache, indexed by the token's hash.
    remembered: Box<[ArcSwapOption<CachedToken>]>,
    /// A random hash seed, so that an attacker cannot craft tokens that collide.
    seed: u64,
}

impl IssuerKeys {
    /// Parses a JSON Web Key Set (JWKS), skipping keys that are not supported signing keys.
    ///
    /// # Errors
    ///
    /// Returns a message if the set is malformed, has no usable key, or has too many keys.
    pub fn new(issuer: Issuer, keys: &[u8]) -> Result<Self, String> {
        let keys = Self::parse(issuer, keys)?;
        if keys.is_empty() {
            return Err(
                "has no public key for RS256, ES256, EdDSA or a related algorithm".to_owned()
            );
        }
        Ok(keys)
    }

    /// Like [`Self::new`], but accepts a set without a usable key, which rejects every token.
    pub fn parse(issuer: Issuer, keys: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<Value>,
        }
        let set: KeySet = serde_json::from_slice(keys)
            .map_err(|error| format!("is not a valid JWK set: {error}"))?;
        if set.keys.len() > KEYS_MAX {
            return Err(format!("has {} keys; at most {KEYS_MAX} are allowed", set.keys.len()));
        }
        let keys = set.keys.iter().filter_map(Key::new).map(Arc::new).collect();
        Ok(Self { keys, is_unavailable: false, ..Self::unavailable(issuer) })
    }

    /// Returns a placeholder for keys that could not be fetched. Tokens get NOT_SERVING instead of
    /// BAD_CREDENTIAL, so that clients retry.
    pub fn unavailable(issuer: Issuer) -> Self {
        Self {
            issuer,
            keys: Vec::new(),
            is_unavailable: true,
            saw_unknown_key: AtomicBool::new(false),
            remembered: (0..CACHE_SLOTS).map(|_| ArcSwapOption::empty()).collect(),
            seed: rand::random(),
        }
    }

    /// True if the set has no usable key.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) const fn is_unavailable(&self) -> bool {
        self.is_unavailable
    }

    pub(super) fn take_unknown_key(&self) -> bool {
        self.saw_unknown_key.swap(false, Ordering::Relaxed)
    }

    /// Prepares this key set to replace the previous set, `before`, by revoking the keys that were
    /// removed. Tokens signed with a key that is in both sets stay valid. If the issuer settings
    /// have changed, all keys of the previous set are revoked.
    pub(super) fn follow(&mut self, before: &Self) {
        for old in &before.keys {
            match self.keys.iter_mut().find(|key| key.is_same(old)) {
                Some(key) if self.issuer == before.issuer => *key = Arc::clone(old),
                _ => old.is_dropped.store(true, Ordering::Relaxed),
            }
        }
    }

    /// Authenticates `token` at time `now`. Returns the cached `Caller` if the `is_current`
    /// callback reports that it is up to date. Otherwise the `find` callback produces the result,
    /// from either the token's claims or the reason why the token is invalid.
    pub(super) fn caller(
        &self,
        token: &str,
        now: Timestamp,
        is_current: impl FnOnce(&Caller) -> bool,
        find: impl FnOnce(Result<&Arc<Claims>, &'static str>) -> Result<Caller, Error>,
    ) -> Result<Caller, Error> {
        let hash = xxh3_64_with_seed(token.as_bytes(), self.seed);
        let place = usize::try_from(hash % CACHE_SLOTS as u64).expect("the index fits in usize");
        let before = self.remembered[place].load();
        let before = before.as_ref().filter(|it| *it.token == *token);
        if let Some(before) = before.filter(|it| is_current(&it.caller)) {
            return Ok(before.caller.clone());
        }
        let read = || self.read(token, now).map(Arc::new);
        let claims = match before.map_or_else(read, |before| Ok(Arc::clone(&before.claims))) {
            Ok(claims) => claims,
            Err(why) => return find(Err(why)),
        };
        let caller = find(Ok(&claims))?;
        let remembered = CachedToken { token: token.into(), claims, caller: caller.clone() };
        self.remembered[place].store(Some(Arc::new(remembered)));
        Ok(caller)
    }

    /// Validates a token, except for its expiry, and returns its claims.
    ///
    /// # Errors
    ///
    /// Returns the reason why the token is invalid. The reason is meant for this node's log, and
    /// not for the client.
    fn read(&self, token: &str, now: Timestamp) -> Result<Claims, &'static str> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err("the JWT is too long; make the issuer omit claims, to stay within 8 KiB");
        }

        let (key, claims) = self.verify(token)?;
        if ["exp", "iss", "aud", "sub"].iter().any(|it| claims.get(*it).is_none_or(Value::is_null))
        {
            return Err("the JWT lacks one of exp, iss, aud and sub; make the issuer include them");
        }
        if !includes(&claims["iss"], &self.issuer.name) {
            return Err(
                "the JWT's iss claim does not match kvstore.security.jwt.issuer; correct the setting, or use that issuer",
            );
        }
        if !includes(&claims["aud"], &self.issuer.audience) {
            return Err(
                "the JWT's aud claim does not match kvstore.security.jwt.audience; request a JWT for that audience",
            );
        }

        let subject = claims["sub"].as_str().unwrap_or_default();
        if !is_user_name(subject) || [ANONYMOUS, OPERATOR].contains(&subject) {
            return Err(
                "the JWT's sub claim is not a valid user name; use 1 to 255 printable ASCII characters, and no reserved name",
            );
        }

        let begins = claims.get("nbf").map_or(Some(Timestamp::BEGINNING), time);
        if begins.ok_or(
            "the JWT's nbf claim is not a valid time; it must be in seconds since the Unix epoch",
        )? > now.saturating_add(LEEWAY)
        {
            return Err("the JWT is not valid yet; check the clocks of the issuer and this node");
        }
        let ends = claims.get("exp").and_then(time).ok_or(
            "the JWT's exp claim is not a valid time; it must be in seconds since the Unix epoch",
        )?;

        Ok(Claims {
            subject: subject.into(),
            roles: roles(&claims, &self.issuer.roles_claim),
            ends: ends.saturating_add(LEEWAY).min(EXPIRY_MAX),
            key: Arc::clone(key),
        })
    }

    /// Verifies a token's signature. Returns the signing key and the unvalidated claims.
    fn verify(&self, token: &str) -> Result<(&Arc<Key>, Map<String, Value>), &'static str> {
        let other = "the credential is neither a cluster token nor a JWT; check that the client sends the whole token";
        let (message, signature) = token.rsplit_once('.').ok_or(other)?;
        let (header, claims) = message.split_once('.').ok_or(other)?;
        let TokenHeader { alg, kid, crit } = decode_part(header).ok_or(other)?;
        if crit.is_some() {
            return Err(
                "the JWT is malformed: its header requires an unsupported extension; make the issuer omit crit",
            );
        }

        // OpenID Connect requires a `kid` only if the issuer has several keys.
        let may_omit_id = kid.is_none() && self.keys.len() == 1;
        let is_named = |key: &Key| may_omit_id || key.id() == kid.as_deref();
        let Some(key) = self.keys.iter().find(|key| is_named(key) && key.allows(&alg)) else {
            self.saw_unknown_key.store(true, Ordering::Relaxed);
            return Err(
                "no key of the issuer matches the JWT's kid and algorithm; check jwks.json or kvstore.security.jwt.jwks-url",
            );
        };
        if !key.verifies(&alg, message.as_bytes(), signature) {
            // Without a `kid`, a wrong signature is the only sign that the issuer has a new key.
            self.saw_unknown_key.fetch_or(kid.is_none(), Ordering::Relaxed);
            return Err(
                "the signature of the JWT is invalid; check the issuer's keys, and that the client sends the whole token",
            );
        }
        Ok((
            key,
            decode_part(claims).ok_or("the JWT is malformed; its claims must be a JSON object")?,
        ))
    }
}

/// Decodes a token's header or claims.
fn decode_part<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// True if `claim` is the string `expected`, or an array that contains it.
fn includes(claim: &Value, expected: &str) -> bool {
    claim == expected || claim.as_array().is_some_and(|all| all.iter().any(|it| it == expected))
}

/// Returns the claim at `path`. A dot either selects a nested field or is part of a name, as in
/// `kubernetes.io.namespace` or a URL. If `path` can be split in several ways, the longest matching
/// field name wins.
fn claim_at<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        let nested = |at: usize| claim_at(claims.get(&path[..at])?.as_object()?, &path[at + 1..]);
        path.rmatch_indices('.').find_map(|(at, _)| nested(at))
    })
}

/// Parses a time claim, given in seconds since the Unix epoch.
fn time(claim: &Value) -> Option<Timestamp> {
    let since = Duration::try_from_secs_f64(claim.as_f64()?).ok()?;
    Some(Timestamp::BEGINNING.saturating_add(since))
}

/// Returns the roles in the claim at `path`, which is an array or a space-separated string.
fn roles(claims: &Map<String, Value>, path: &str) -> Vec<String> {
    let words = |text: &Value| text.as_str().map(str::to_owned);
    match claim_at(claims, path) {
        Some(Value::Array(roles)) => roles.iter().filter_map(words).collect(),
        Some(Value::String(roles)) => roles.split_whitespace().map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
pub(super) mod tests;
