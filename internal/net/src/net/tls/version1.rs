//! Verifies client certificates of X.509 version 1, and leaves all others to webpki.
//!
//! `openssl x509 -req` without extensions creates such certificates before OpenSSL 3.2. etcd accepts
//! them, but webpki parses only version 3. A version 1 certificate has no extensions, so path
//! validation (RFC 5280, section 6) reduces to the validity period, the issuer and the signature, for
//! which this module uses the same algorithms as webpki. It builds no paths and evaluates no
//! constraints: the issuer must be in `ca.crt` itself, and must have no name constraints.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::certificate::Validity;

use super::provider;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const SEQUENCE: u8 = 0x30;

/// A DER value.
#[derive(Clone, Copy, Default)]
struct Element<'a> {
    /// The tag, the length and the content.
    encoded: &'a [u8],
    content: &'a [u8],
}

/// Splits `input`, which must consist of exactly one value for each of `tags`.
fn elements<const N: usize>(mut input: &[u8], tags: [u8; N]) -> Option<[Element<'_>; N]> {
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

/// A certificate with neither a version field nor extensions.
struct Version1<'a> {
    signed: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
    issuer: &'a [u8],
    validity: Validity,
    key_info: Element<'a>,
}

impl<'a> Version1<'a> {
    fn parse(certificate: &'a [u8]) -> Option<Self> {
        let [outer] = elements(certificate, [SEQUENCE])?;
        let [signed, algorithm, signature] =
            elements(outer.content, [SEQUENCE, SEQUENCE, BIT_STRING])?;
        let [_serial, signed_algorithm, issuer, validity, _subject, key_info] =
            elements(signed.content, [INTEGER, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE])?;
        if signed_algorithm.content != algorithm.content {
            return None;
        }

        Some(Self {
            signed: signed.encoded,
            algorithm: algorithm.content,
            signature: signature.content.strip_prefix(&[0])?,
            issuer: issuer.content,
            validity: Validity::from_der(validity.encoded).ok()?.1,
            key_info,
        })
    }

    fn verify(&self, roots: &RootCertStore, now: UnixTime) -> Result<(), CertificateError> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < self.validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet);
        }
        if now > self.validity.not_after.timestamp() {
            return Err(CertificateError::Expired);
        }

        let mut algorithms = provider().signature_verification_algorithms.all.to_vec();
        algorithms.retain(|algorithm| *algorithm.signature_alg_id() == *self.algorithm);

        let mut error = CertificateError::UnknownIssuer;
        for root in &roots.roots {
            let key_info: &[u8] = &root.subject_public_key_info;
            // As in webpki, a CA's own certificate is not a client certificate.
            let is_own = key_info == self.key_info.content;
            if *root.subject != *self.issuer || root.name_constraints.is_some() || is_own {
                continue;
            }
            if is_signed(key_info, &algorithms, self.signed, self.signature) {
                return Ok(());
            }
            error = CertificateError::BadSignature;
        }
        Err(error)
    }
}

/// True if one of `algorithms` verifies `signature` with the key in `key_info`, which is the content
/// of a `SubjectPublicKeyInfo`.
fn is_signed(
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

/// True if `certificate` has the structure of X.509 version 1.
pub fn is_version1(certificate: &CertificateDer<'_>) -> bool {
    Version1::parse(certificate).is_some()
}

/// Verifies the certificate of a client, if the client presents one.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    roots: Arc<RootCertStore>,
    webpki: Arc<dyn ClientCertVerifier>,
}

impl ClientVerifier {
    pub(super) fn new(roots: Arc<RootCertStore>) -> Result<Self, String> {
        let builder =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider()));
        let webpki = builder.build().map_err(|error| error.to_string())?;
        Ok(Self { roots, webpki })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(parsed) = Version1::parse(certificate) else {
            return self.webpki.verify_client_cert(certificate, intermediates, now);
        };

        parsed.verify(&self.roots, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = Version1::parse(certificate) else {
            return self.webpki.verify_tls12_signature(message, certificate, signed);
        };

        let mut schemes = provider().signature_verification_algorithms.mapping.iter();
        let is_valid = schemes.any(|(scheme, algorithms)| {
            *scheme == signed.scheme
                && is_signed(parsed.key_info.content, algorithms, message, signed.signature())
        });
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = Version1::parse(certificate) else {
            return self.webpki.verify_tls13_signature(message, certificate, signed);
        };

        let key_info = SubjectPublicKeyInfoDer::from(parsed.key_info.encoded);
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key_info, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
