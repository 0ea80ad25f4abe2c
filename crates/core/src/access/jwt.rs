//! Authentication with JWTs from an external issuer, whose claims name a user and its roles.
//!
//! * Only public-key signatures are accepted. The key determines the allowed algorithms, so a token
//!   cannot choose another one. In particular, `none` and HMAC are rejected.
//! * The issuer, audience and expiry claims are required.
//! * Each signature is verified once, and the result is kept in a fixed-size cache. Invalid tokens
//!   are never cached.
//! * Removing a key invalidates all tokens that it signed, including on open streams.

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

/// Maximum number of keys per issuer.
const KEYS_MAX: usize = 64;

/// Tolerated clock skew between the issuer and this node.
const LEEWAY: Duration = Duration::from_mins(1);

/// Upper bound for a token's expiry. It is below `Timestamp::NEVER`, because a caller with that
/// expiry skips revalidation, and would stay valid after its signing key was removed.
const EXPIRY_MAX: Timestamp = Timestamp::from_millis(Timestamp::NEVER.as_millis() - 1);

/// Number of cache slots. The cached tokens take at most 16 MiB.
const CACHE_SLOTS: usize = 2_048;

/// The algorithms allowed for RSA keys. The library requires keys of at least 2,048 bits.
const RSA_ALGORITHMS: &[Algorithm] = &[
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
];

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

/// A key of the issuer.
#[derive(Debug)]
pub(super) struct Key {
    jwk: Jwk,
    decoding: DecodingKey,
    /// The validation rules for tokens signed with this key, including the allowed algorithms.
    rules: Validation,
    is_dropped: AtomicBool,
}

impl Key {
    /// Creates a key, or returns `None` if the JWK is not a supported signing key.
    fn new(jwk: Jwk, issuer: &Issuer) -> Option<Arc<Self>> {
        if jwk.common.public_key_use.as_ref().is_some_and(|it| *it != PublicKeyUse::Signature) {
            return None;
        }
        let mut algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => RSA_ALGORITHMS.to_vec(),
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
        // Expiry is checked separately, because the library would use the system clock.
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
        self.key.jwk.common.key_id.as_deref().unwrap_or("without a name")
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
        let set: JwkSet = serde_json::from_slice(keys)
            .map_err(|error| format!("is not a valid JWK set: {error}"))?;
        if set.keys.len() > KEYS_MAX {
            return Err(format!("has {} keys; at most {KEYS_MAX} are allowed", set.keys.len()));
        }
        let keys: Vec<_> = set.keys.into_iter().filter_map(|key| Key::new(key, &issuer)).collect();
        if keys.is_empty() {
            return Err(
                "has no public key for RS256, ES256, EdDSA or a related algorithm".to_owned()
            );
        }
        let remembered = (0..CACHE_SLOTS).map(|_| ArcSwapOption::empty()).collect();
        Ok(Self { issuer, keys, remembered, seed: rand::random() })
    }

    /// Prepares this key set to replace `before`. Tokens signed with a key that is in both sets
    /// stay valid, unless the issuer settings have changed. All other keys of `before` are revoked.
    pub(super) fn follow(&mut self, before: &Self) {
        for old in &before.keys {
            match self.keys.iter_mut().find(|key| key.jwk == old.jwk) {
                Some(key) if self.issuer == before.issuer => *key = Arc::clone(old),
                _ => old.is_dropped.store(true, Ordering::Relaxed),
            }
        }
    }

    /// Returns the caller for `token` at `now`. Uses the cached caller if `is_current` accepts it.
    /// Otherwise calls `find` with the token's claims, or with the reason why the token is invalid.
    pub(super) fn caller(
        &self,
        token: &str,
        now: Timestamp,
        is_current: impl FnOnce(&Caller) -> bool,
        find: impl FnOnce(Result<&Arc<Claims>, &'static str>) -> Result<Caller, Error>,
    ) -> Result<Caller, Error> {
        let hash = xxh3_64_with_seed(token.as_bytes(), self.seed);
        let place = usize::try_from(hash % CACHE_SLOTS as u64).expect("a small number");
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
    /// Returns the reason, which is only meant for this node's log.
    fn read(&self, token: &str, now: Timestamp) -> Result<Claims, &'static str> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err("the JWT is too long");
        }
        let header = decode_header(token).map_err(
            |_| "the credential is neither a cluster token nor a JWT with a supported algorithm",
        )?;
        let key = self.keys.iter().find(|key| key.fits(&header));
        let key = key.ok_or("no key in jwks.json matches the JWT's kid and algorithm")?;
        let claims = decode::<Map<String, Value>>(token, &key.decoding, &key.rules);
        let claims = claims.map_err(|error| why(error.kind()))?.claims;
        let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default();
        let is_name = (1..=SUBJECT_MAX).contains(&subject.len())
            && subject.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
        if !is_name || [ANONYMOUS, OPERATOR].contains(&subject) {
            return Err("the JWT's sub claim is not a valid user name");
        }
        let begins = claims.get("nbf").map_or(Some(Timestamp::BEGINNING), time);
        if begins.ok_or("the JWT's nbf claim is not a valid time")? > now.saturating_add(LEEWAY) {
            return Err("the JWT is not valid yet");
        }
        let ends =
            claims.get("exp").and_then(time).ok_or("the JWT's exp claim is not a valid time")?;
        Ok(Claims {
            subject: subject.into(),
            roles: roles(&claims, &self.issuer.roles_claim),
            ends: ends.saturating_add(LEEWAY).min(EXPIRY_MAX),
            key: Arc::clone(key),
        })
    }
}

/// Parses a time claim, given in seconds since the Unix epoch.
fn time(claim: &Value) -> Option<Timestamp> {
    let since = Duration::try_from_secs_f64(claim.as_f64()?).ok()?;
    Some(Timestamp::BEGINNING.saturating_add(since))
}

/// Returns the roles in the claim at `path`, which is an array or a space-separated string.
fn roles(claims: &Map<String, Value>, path: &str) -> Vec<String> {
    // Try the literal name first, because some issuers use URLs, which contain dots, as claim
    // names.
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

/// Describes a validation error without revealing any of the token's content.
fn why(kind: &ErrorKind) -> &'static str {
    match kind {
        ErrorKind::InvalidIssuer => {
            "the JWT's iss claim does not match kvstore.security.jwt.issuer"
        }
        ErrorKind::InvalidAudience => {
            "the JWT's aud claim does not match kvstore.security.jwt.audience"
        }
        ErrorKind::InvalidSignature => "the signature of the JWT is invalid",
        ErrorKind::MissingRequiredClaim(_) => "the JWT lacks one of exp, iss, aud and sub",
        _ => "the JWT is malformed",
    }
}

#[cfg(test)]
pub(super) mod tests;
