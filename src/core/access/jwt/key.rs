//! An issuer's public key, and verification of JWT signatures with it.

use std::sync::atomic::AtomicBool;

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use serde::Deserialize as _;
use serde_json::Value;

/// The algorithms allowed for RSA keys. The library requires keys of at least 2,048 bits.
const RSA_ALGORITHMS: &[&str] = &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];

/// The only algorithm that `jsonwebtoken` lacks. It is verified with `aws-lc-rs` directly.
const ES512: &str = "ES512";

/// Length of a P-521 coordinate.
const P521_BYTES: usize = 66;

/// A key of the issuer.
#[derive(Debug)]
pub(super) struct Key {
    jwk: Jwk,
    decoding: DecodingKey,
    /// The algorithms that tokens signed with this key may use.
    algorithms: Vec<&'static str>,
    pub(super) is_dropped: AtomicBool,
}

impl Key {
    /// Creates a key, or returns `None` if the JWK is not a supported signing key.
    pub(super) fn new(json: &Value) -> Option<Self> {
        let jwk = Jwk::deserialize(json).ok()?;
        if jwk.common.public_key_use.as_ref().is_some_and(|it| *it != PublicKeyUse::Signature) {
            return None;
        }

        let mut decoding = DecodingKey::from_jwk(&jwk).ok()?;
        let mut algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(key) => {
                let (modulus, exponent) = (rsa_integer(&key.n)?, rsa_integer(&key.e)?);
                decoding = DecodingKey::from_rsa_raw_components(&modulus, &exponent);
                RSA_ALGORITHMS.to_vec()
            }
            AlgorithmParameters::EllipticCurve(key) => match key.curve {
                EllipticCurve::P256 => vec!["ES256"],
                EllipticCurve::P384 => vec!["ES384"],
                EllipticCurve::P521 => {
                    let point = [vec![4], p521_coordinate(&key.x)?, p521_coordinate(&key.y)?];
                    decoding = DecodingKey::from_ec_der(&point.concat());
                    vec![ES512]
                }
                _ => return None,
            },
            AlgorithmParameters::OctetKeyPair(_) => vec!["EdDSA"],
            _ => return None,
        };
        if let Some(only) = json["alg"].as_str() {
            algorithms.retain(|algorithm| *algorithm == only);
        }

        let is_dropped = AtomicBool::new(false);
        (!algorithms.is_empty()).then_some(Self { jwk, decoding, algorithms, is_dropped })
    }

    /// Returns the key's `kid`.
    pub(super) fn id(&self) -> Option<&str> {
        self.jwk.common.key_id.as_deref()
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.jwk == other.jwk && self.algorithms == other.algorithms
    }

    pub(super) fn allows(&self, algorithm: &str) -> bool {
        self.algorithms.contains(&algorithm)
    }

    /// True if `signature`, in Base64, is this key's signature of `message` with an allowed
    /// `algorithm`.
    pub(super) fn verifies(&self, algorithm: &str, message: &[u8], signature: &str) -> bool {
        if !self.allows(algorithm) {
            return false;
        }
        if algorithm == ES512 {
            let (point, signature) =
                (self.decoding.try_get_as_bytes(), URL_SAFE_NO_PAD.decode(signature));
            let (Ok(point), Ok(signature)) = (point, signature) else { return false };
            let key = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point);
            return key.verify(message, &signature).is_ok();
        }
        let verified = algorithm.parse().and_then(|algorithm| {
            jsonwebtoken::crypto::verify(signature, message, &self.decoding, algorithm)
        });
        verified.unwrap_or(false)
    }
}

/// Decodes an integer and removes leading zeros, which the verifier rejects. An issuer that encodes
/// signed integers, as Java's `BigInteger` does, puts a zero byte before every modulus.
fn rsa_integer(text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Decodes a coordinate and restores leading zeros. Half of all P-521 coordinates begin with a zero
/// byte, which an issuer that encodes them as integers omits.
fn p521_coordinate(text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    Some([vec![0; P521_BYTES.checked_sub(bytes.len())?], bytes].concat())
}
