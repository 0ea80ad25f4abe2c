//! Tokens of an issuer (JWT): a text that the issuer has signed names a user and its roles.
//!
//! * Only signatures with a public key count. A key has the algorithms of its kind, and the token
//!   cannot choose another one. So `none` and HMAC are refused.
//! * Issuer, audience and end are required.
//! * A signature is checked once. The caller of a token that was right is remembered, in a table
//!   of fixed size. Tokens that were wrong leave nothing there.
//! * A key that is dropped ends all that it has signed, open streams included.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{
    AlgorithmParameters, EllipticCurve, Jwk, JwkSet, KeyAlgorithm, PublicKeyUse,
};
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation, decode, decode_header};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Caller;
use super::document::{ANONYMOUS, OPERATOR};
use crate::error::Error;
use crate::util::time::Timestamp;

/// Longest token, in bytes.
const TOKEN_BYTES_MAX: usize = 8 << 10;

/// Longest name of a user, in characters. OpenID Connect has the same limit.
const SUBJECT_MAX: usize = 255;

/// Most keys of an issuer.
const KEYS_MAX: usize = 64;

/// Difference between the clocks of the issuer and of this node that is put up with.
const LEEWAY: Duration = Duration::from_mins(1);

/// Latest end of a token. Callers without an end are not looked at again.
const ENDS_MAX: Timestamp = Timestamp::from_millis(Timestamp::NEVER.as_millis() - 1);

/// Callers that are remembered. Their tokens take 16 MiB at most.
const REMEMBERED: usize = 2_048;

/// The algorithms of RSA keys. The library takes keys of 2,048 bits or more.
const OF_RSA: &[Algorithm] = &[
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
];

/// The issuer whose tokens are taken.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Issuer {
    /// The claim `iss` of its tokens.
    pub name: String,
    /// The claim `aud` of tokens for this cluster.
    pub audience: String,
    /// The claim with the names of roles. Dots lead into objects.
    pub roles_claim: String,
}

/// A key of the issuer.
#[derive(Debug)]
pub(super) struct Key {
    jwk: Jwk,
    decoding: DecodingKey,
    /// The rules for tokens with this key. They have its algorithms.
    rules: Validation,
    is_dropped: AtomicBool,
}

impl Key {
    /// Returns the key, unless it is of a kind that signs no tokens.
    fn new(jwk: Jwk, issuer: &Issuer) -> Option<Arc<Self>> {
        if jwk.common.public_key_use.as_ref().is_some_and(|it| *it != PublicKeyUse::Signature) {
            return None;
        }
        let mut algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => OF_RSA.to_vec(),
            AlgorithmParameters::EllipticCurve(key) => match key.curve {
                EllipticCurve::P256 => vec![Algorithm::ES256],
                EllipticCurve::P384 => vec![Algorithm::ES384],
                _ => return None,
            },
            AlgorithmParameters::OctetKeyPair(_) => vec![Algorithm::EdDSA],
            _ => return None,
        };
        if let Some(only) = jwk.common.key_algorithm {
            algorithms.retain(|algorithm| KeyAlgorithm::from(*algorithm) == only);
        }
        let mut rules = Validation::new(*algorithms.first()?);
        rules.algorithms = algorithms;
        // The library would ask the system for the time.
        rules.validate_exp = false;
        rules.set_issuer(&[&issuer.name]);
        rules.set_audience(&[&issuer.audience]);
        rules.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
        let decoding = DecodingKey::from_jwk(&jwk).ok()?;
        Some(Arc::new(Self { jwk, decoding, rules, is_dropped: AtomicBool::new(false) }))
    }

    fn fits(&self, header: &Header) -> bool {
        self.jwk.common.key_id == header.kid && self.rules.algorithms.contains(&header.alg)
    }
}

/// The facts in a token whose signature was right.
#[derive(Debug)]
pub(super) struct Claims {
    /// The name of the user.
    pub(super) subject: Arc<str>,
    /// The names of its roles. Some may not exist here.
    pub(super) roles: Vec<String>,
    pub(super) ends: Timestamp,
    key: Arc<Key>,
}

impl Claims {
    /// True if the issuer has still the key that has signed them.
    pub(super) fn hold(&self) -> bool {
        !self.key.is_dropped.load(Ordering::Relaxed)
    }

    /// The name of the key.
    pub(super) fn key(&self) -> &str {
        self.key.jwk.common.key_id.as_deref().unwrap_or("without a name")
    }
}

/// A token that was right, with its caller.
struct CachedToken {
    token: Box<str>,
    claims: Arc<Claims>,
    caller: Caller,
}

/// An issuer with its keys, and the callers with tokens of it.
pub struct IssuerKeys {
    issuer: Issuer,
    keys: Vec<Arc<Key>>,
    /// Each token has one place, by its hash.
    remembered: Box<[ArcSwapOption<CachedToken>]>,
    /// Keeps others from choosing tokens for one place.
    seed: u64,
}

impl IssuerKeys {
    /// Reads a set of keys (JWKS). Keys that sign no tokens are left out.
    ///
    /// # Errors
    ///
    /// A sentence, when there is none that can be used, or too many.
    pub fn new(issuer: Issuer, keys: &[u8]) -> Result<Self, String> {
        let set: JwkSet =
            serde_json::from_slice(keys).map_err(|error| format!("is no set of keys: {error}"))?;
        if set.keys.len() > KEYS_MAX {
            return Err(format!("has {} keys; at most {KEYS_MAX} are allowed", set.keys.len()));
        }
        let keys: Vec<_> = set.keys.into_iter().filter_map(|key| Key::new(key, &issuer)).collect();
        if keys.is_empty() {
            return Err("has no public key for RS256, ES256, EdDSA or one of their kin".to_owned());
        }
        let remembered = (0..REMEMBERED).map(|_| ArcSwapOption::empty()).collect();
        Ok(Self { issuer, keys, remembered, seed: rand::random() })
    }

    /// Takes the place of `before`. Keys that both have go on, and the others end.
    pub(super) fn follow(&mut self, before: &Self) {
        for old in &before.keys {
            match self.keys.iter_mut().find(|key| key.jwk == old.jwk) {
                Some(key) if self.issuer == before.issuer => *key = Arc::clone(old),
                _ => old.is_dropped.store(true, Ordering::Relaxed),
            }
        }
    }

    /// Returns the caller who shows `token` at `now`: that from before if it `is_current`, else the
    /// one that `find` has for the facts in the token. A wrong token has a reason instead of facts.
    pub(super) fn caller(
        &self,
        token: &str,
        now: Timestamp,
        is_current: impl FnOnce(&Caller) -> bool,
        find: impl FnOnce(Result<&Arc<Claims>, &'static str>) -> Result<Caller, Error>,
    ) -> Result<Caller, Error> {
        let hash = xxh3_64_with_seed(token.as_bytes(), self.seed);
        let place = usize::try_from(hash % REMEMBERED as u64).expect("a small number");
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

    /// Checks a token, but for its end, and returns the facts in it.
    ///
    /// # Errors
    ///
    /// The reason, for the log of this node.
    fn read(&self, token: &str, now: Timestamp) -> Result<Claims, &'static str> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err("the JWT is too long");
        }
        let header = decode_header(token)
            .map_err(|_| "it is no token of this cluster, and no JWT with a known algorithm")?;
        let key = self.keys.iter().find(|key| key.fits(&header));
        let key = key.ok_or("no key in jwks.json has the kid and the algorithm of the JWT")?;
        let claims = decode::<Map<String, Value>>(token, &key.decoding, &key.rules);
        let claims = claims.map_err(|error| why(error.kind()))?.claims;
        let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default();
        let is_name = (1..=SUBJECT_MAX).contains(&subject.len())
            && subject.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
        if !is_name || [ANONYMOUS, OPERATOR].contains(&subject) {
            return Err("sub of the JWT is no name of a user");
        }
        let begins = claims.get("nbf").map_or(Some(Timestamp::BEGINNING), time);
        if begins.ok_or("nbf of the JWT is no time")? > now.saturating_add(LEEWAY) {
            return Err("the JWT does not hold yet");
        }
        let ends = claims.get("exp").and_then(time).ok_or("exp of the JWT is no time")?;
        Ok(Claims {
            subject: subject.into(),
            roles: roles(&claims, &self.issuer.roles_claim),
            ends: ends.saturating_add(LEEWAY).min(ENDS_MAX),
            key: Arc::clone(key),
        })
    }
}

/// Reads the seconds since 1970-01-01 UTC.
fn time(claim: &Value) -> Option<Timestamp> {
    let since = Duration::try_from_secs_f64(claim.as_f64()?).ok()?;
    Some(Timestamp::BEGINNING.saturating_add(since))
}

/// Returns the roles under `path`: a list, or one text with spaces between them.
fn roles(claims: &Map<String, Value>, path: &str) -> Vec<String> {
    // Some issuers have URLs for names, which have dots of their own.
    let found = claims.get(path).or_else(|| {
        let (first, rest) = path.split_once('.')?;
        rest.split('.').try_fold(claims.get(first)?, |value, name| value.get(name))
    });
    let words = |text: &Value| text.as_str().map(str::to_owned);
    match found {
        Some(Value::Array(roles)) => roles.iter().filter_map(words).collect(),
        Some(Value::String(roles)) => roles.split_whitespace().map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}

/// The reason of a refusal, in words that hold nothing of the token.
fn why(kind: &ErrorKind) -> &'static str {
    match kind {
        ErrorKind::InvalidIssuer => "iss of the JWT is not kvstore.security.jwt.issuer",
        ErrorKind::InvalidAudience => "aud of the JWT is not kvstore.security.jwt.audience",
        ErrorKind::InvalidSignature => "the signature of the JWT is wrong",
        ErrorKind::MissingRequiredClaim(_) => "the JWT lacks one of exp, iss, aud and sub",
        _ => "the JWT is damaged",
    }
}

#[cfg(test)]
pub(super) mod tests;
