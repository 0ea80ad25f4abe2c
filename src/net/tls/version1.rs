//! Verifies client certificates of X.509 version 1, and leaves all others to webpki.
//!
//! `openssl x509 -req` without extensions creates such certificates before OpenSSL 3.2. etcd accepts
//! them, but webpki parses only version 3. A version 1 certificate has no extensions, so path
//! validation (RFC 5280, section 6) reduces to the validity period, the issuer and the signature, for
//! which this module uses the same algorithms as webpki. It builds no paths and evaluates no
//! constraints: the issuer must be in `ca.crt` itself, and must have no name constraints.

use rustls::pki_types::{CertificateDer, TrustAnchor};

use super::signed::{Element, INTEGER, SEQUENCE, SignedData, elements};

/// A certificate with neither a version field nor extensions.
pub(super) struct Version1<'a> {
    signed: SignedData<'a>,
    issuer: &'a [u8],
    pub(super) key_info: Element<'a>,
}

impl<'a> Version1<'a> {
    pub(super) fn parse(certificate: &'a [u8]) -> Option<Self> {
        let signed = SignedData::parse(certificate)?;
        let [_serial, algorithm, issuer, _validity, _subject, key_info] = elements(
            signed.body.content,
            [INTEGER, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE],
        )?;
        let is_consistent = algorithm.content == signed.algorithm;
        is_consistent.then_some(Self { signed, issuer: issuer.content, key_info })
    }

    /// Checks that `root` has issued the certificate. The caller checks the validity period.
    pub(super) fn verify(&self, root: &TrustAnchor<'_>) -> Result<(), webpki::Error> {
        let key_info: &[u8] = &root.subject_public_key_info;
        // As in webpki, a CA's own certificate is not a client certificate.
        let is_own = key_info == self.key_info.content;
        if *root.subject != *self.issuer || root.name_constraints.is_some() || is_own {
            return Err(webpki::Error::UnknownIssuer);
        }
        if !self.signed.is_signed_by(key_info) {
            return Err(webpki::Error::InvalidSignatureForPublicKey);
        }
        Ok(())
    }
}

/// True if `certificate` has the structure of X.509 version 1.
pub fn is_version1(certificate: &CertificateDer<'_>) -> bool {
    Version1::parse(certificate).is_some()
}
