//! Client credentials: user tokens, and an operator's proof of knowing the cluster secret.
//!
//! | format | presented by | the node stores |
//! |---|---|---|
//! | `kvt_` and 43 base64 characters | a user, on each call | the SHA-256 of the entire token |
//! | `kvo_` and 43 base64 characters | an operator, on one connection | the cluster secret |
//!
//! A token consists of 32 random bytes. It cannot be guessed, so a single fast hash is sufficient.
//! The proof is an HMAC-SHA256 of the TLS channel binding, keyed with the cluster secret, so it
//! cannot be replayed on another connection.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256};

/// The prefix of every token.
pub const TOKEN: &str = "kvt_";

/// The prefix of every operator proof.
pub const PROOF: &str = "kvo_";

/// The number of random bytes in a token.
const RANDOM_BYTES: usize = 32;

/// The SHA-256 of a token. Nodes store only this hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    /// The number of hex digits of the hash that form the token's id.
    const ID_LENGTH: usize = 16;

    /// Hashes a token. Uses the fastest SHA-256 implementation, because this is on the request
    /// path.
    pub fn of(token: &str) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
        Self(hash)
    }

    /// Returns the hash with these bytes; `None` if it has another length.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Reads the hexadecimal form of [`fmt::Display`].
    pub fn parse(text: &str) -> Option<Self> {
        let mut hash = [0; 32];
        hex::decode_to_slice(text, &mut hash).ok()?;
        (!text.contains(char::is_uppercase)).then_some(Self(hash))
    }

    /// The bytes of the hash.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the token's public id, for display and logs. The id does not help to guess the
    /// token.
    pub fn id(&self) -> String {
        let mut id = self.to_string();
        id.truncate(Self::ID_LENGTH);
        id
    }
}

impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Identifies a key without revealing it, by the first 16 hex digits of its SHA-256.
pub fn hash_of_key(key: &[u8]) -> String {
    TokenHash(Sha256::digest(key).into()).id()
}

/// Makes a token from random bytes.
pub fn make_token(random: [u8; RANDOM_BYTES]) -> String {
    format!("{TOKEN}{}", URL_SAFE_NO_PAD.encode(random))
}

/// Creates a proof of knowing `secret` that is bound to the TLS channel binding `channel`.
pub fn make_proof(secret: &str, channel: &[u8; 32]) -> String {
    let mac = keyed(secret).chain_update(channel).finalize().into_bytes();
    format!("{PROOF}{}", URL_SAFE_NO_PAD.encode(mac))
}

fn keyed(secret: &str) -> Hmac<Sha256> {
    Hmac::new_from_slice(secret.as_bytes()).expect("HMAC takes keys of any length")
}

/// The cluster secrets that authenticate operators.
#[derive(Clone, Default)]
pub struct Secrets(pub(super) Vec<Hmac<Sha256>>);

impl Secrets {
    /// Accepts proofs made with any of `secrets`. Empty secrets are ignored.
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a str>) -> Self {
        Self(secrets.into_iter().filter(|secret| !secret.is_empty()).map(keyed).collect())
    }

    /// True if `proof` was made with one of the secrets for the channel binding `channel`.
    pub fn verify(&self, proof: &str, channel: &[u8; 32]) -> bool {
        let encoded = proof.strip_prefix(PROOF).unwrap_or_default();
        let Ok(mac) = URL_SAFE_NO_PAD.decode(encoded) else { return false };
        let fits =
            |keyed: &Hmac<Sha256>| keyed.clone().chain_update(channel).verify_slice(&mac).is_ok();
        self.0.iter().any(fits)
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({} masked)", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_hash_is_its_sha_256() {
        let known = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(TokenHash::of("abc").to_string(), known, "clusters have stored such hashes");
    }

    #[test]
    fn proof_is_bound_to_its_connection_and_secret() {
        let (secrets, channel) = (Secrets::new(["new", "", "old"]), [7; 32]);
        for secret in ["new", "old"] {
            let proof = make_proof(secret, &channel);
            assert!(secrets.verify(&proof, &channel));
            assert!(!secrets.verify(&proof, &[8; 32]), "another connection");
            assert!(!secrets.verify(&proof[..proof.len() - 1], &channel));
        }
        assert!(!secrets.verify(&make_proof("", &channel), &channel), "empty secrets are ignored");
        assert!(!secrets.verify(PROOF, &channel) && !secrets.verify("", &channel));
        assert_eq!(format!("{secrets:?}"), "Secrets(2 masked)");
    }

    #[test]
    fn token_hash_round_trips_through_hex() {
        let token = make_token([1; 32]);
        assert_eq!(token.len(), 47, "it fits one block of SHA-256");
        let hash = TokenHash::of(&token);
        assert_eq!(TokenHash::parse(&hash.to_string()), Some(hash));
        assert!(hash.to_string().starts_with(&hash.id()));
        for wrong in ["", "ab", &"é".repeat(32), &hash.to_string().to_uppercase()] {
            assert_eq!(TokenHash::parse(wrong), None, "{wrong}");
        }
    }
}
