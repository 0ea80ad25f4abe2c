//! Verifies the signatures that webpki does not expose, with the same algorithms as webpki.

use rustls::pki_types::SignatureVerificationAlgorithm;
use x509_parser::asn1_rs::{Any, FromDer as _};

use super::provider;

pub(super) const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
pub(super) const SEQUENCE: u8 = 0x30;

/// A DER value.
#[derive(Clone, Copy, Default)]
pub(super) struct Element<'a> {
    /// The tag, the length and the content.
    pub(super) encoded: &'a [u8],
    pub(super) content: &'a [u8],
}

/// Splits `input`, which must consist of exactly one value for each of `tags`.
pub(super) fn elements<const N: usize>(
    mut input: &[u8],
    tags: [u8; N],
) -> Option<[Element<'_>; N]> {
    let mut elements = [Element::default(); N];
    for (element, tag) in elements.iter_mut().zip(tags) {
        if input.first() != Some(&tag) {
            return None;
        }
        let (rest, value) = Any::from_der(input).ok()?;
        *element = Element { encoded: &input[..input.len() - rest.len()], content: value.data };
        input = rest;
    }
    input.is_empty().then_some(elements)
}

/// True if one of `algorithms` verifies `signature` with the key in `key_info`, which is the content
/// of a `SubjectPublicKeyInfo`.
pub(super) fn is_signed(
    key_info: &[u8],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some([key_type, key]) = elements(key_info, [SEQUENCE, BIT_STRING]) else { return false };
    let Some(key) = key.content.strip_prefix(&[0]) else { return false };

    algorithms.iter().any(|algorithm| {
        *algorithm.public_key_alg_id() == *key_type.content
            && algorithm.verify_signature(key, message, signature).is_ok()
    })
}

/// The envelope of a certificate or a revocation list.
pub(super) struct SignedData<'a> {
    pub(super) body: Element<'a>,
    pub(super) algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> SignedData<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let [outer] = elements(der, [SEQUENCE])?;
        let [body, algorithm, signature] =
            elements(outer.content, [SEQUENCE, SEQUENCE, BIT_STRING])?;
        let signature = signature.content.strip_prefix(&[0])?;
        Some(Self { body, algorithm: algorithm.content, signature })
    }

    /// True if the key in `key_info`, the content of a `SubjectPublicKeyInfo`, has signed the body.
    pub(super) fn is_signed_by(&self, key_info: &[u8]) -> bool {
        let mut algorithms = provider().signature_verification_algorithms.all.to_vec();
        algorithms.retain(|algorithm| *algorithm.signature_alg_id() == *self.algorithm);
        is_signed(key_info, &algorithms, self.body.encoded, self.signature)
    }
}
