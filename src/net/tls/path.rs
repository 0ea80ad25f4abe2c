//! The certificates of a certification path, and whether each is fit to issue others.
//!
//! webpki reads only the name, the key and the name constraints of a CA in `ca.crt`. Like Go's
//! `crypto/x509`, this module also checks its validity period, basic constraints and key usage.

use std::fmt;

use kvstore_storage::util::time::Timestamp;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{
    ASN1Time, FromDer as _, ParsedExtension, X509Certificate, X509Name, X509Version,
};

use super::signed::{SEQUENCE, SignedData, elements};

/// Maximum length of a subject or a serial number in a message, because anyone can present one.
const SHOWN_CHARS_MAX: usize = 200;

/// The fields of a certificate that path validation needs. Displays its subject and serial number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PathCertificate {
    label: String,
    pub(super) der: Vec<u8>,
    pub(super) subject: Vec<u8>,
    pub(super) serial: Vec<u8>,
    /// The content of the `SubjectPublicKeyInfo`.
    pub(super) key_info: Vec<u8>,
    pub(super) begins: Timestamp,
    pub(super) ends: Timestamp,
    /// The subject's and the issuer's name, as [`comparable`] returns them.
    pub(super) subject_name: String,
    pub(super) issuer_name: String,
    /// The subject key identifier.
    pub(super) key_id: Option<Vec<u8>>,
    issuer: Vec<u8>,
    is_ca: bool,
    may_sign: bool,
    has_alternative_names: bool,
    intermediates_max: Option<u32>,
}

impl PathCertificate {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let [key_info] = elements(parsed.public_key().raw, [SEQUENCE])?;
        let constraints = parsed.basic_constraints().ok().flatten().map(|it| it.value);
        let usage = parsed.key_usage();
        let key_id = parsed.iter_extensions().find_map(|it| match it.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });

        Some(Self {
            label: format!(
                "{} (serial {})",
                quote(parsed.subject()),
                hexadecimal(parsed.raw_serial())
            ),
            der: der.to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            serial: parsed.raw_serial().to_vec(),
            key_info: key_info.content.to_vec(),
            begins: timestamp(parsed.validity().not_before),
            ends: timestamp(parsed.validity().not_after),
            subject_name: comparable(parsed.subject()),
            issuer_name: comparable(parsed.issuer()),
            key_id,
            issuer: parsed.issuer().as_raw().to_vec(),
            // Earlier versions have no extension with which a CA could identify itself.
            is_ca: constraints.map_or(parsed.version() != X509Version::V3, |it| it.ca),
            may_sign: usage.is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign())),
            has_alternative_names: parsed.subject_alternative_name().is_ok_and(|it| it.is_some()),
            intermediates_max: constraints.and_then(|it| it.path_len_constraint),
        })
    }

    /// Returns why the certificate cannot vouch for a path with this many `intermediates` below it.
    pub(super) fn issuer_defect(
        &self,
        intermediates: usize,
        now: Timestamp,
    ) -> Option<&'static str> {
        if now >= self.ends {
            Some("has expired")
        } else if now < self.begins {
            Some("is not valid yet")
        } else if !self.is_ca {
            Some("is not a CA, because it lacks the basic constraint CA:TRUE")
        } else if !self.may_sign {
            Some("lacks the key usage keyCertSign")
        } else if self.intermediates_max.is_some_and(|max| intermediates > max as usize) {
            Some("has a path length constraint that the chain exceeds")
        } else {
            None
        }
    }

    /// True for the self-signed certificate of a node or a client, which is not meant to be a CA.
    pub(super) fn is_self_signed_leaf(&self) -> bool {
        !self.is_ca && self.has_alternative_names && self.is_self_issued()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    /// True if `other` has the same name and key, as a renewed certificate of the same CA does.
    pub(super) fn is_same_authority(&self, other: &Self) -> bool {
        self.subject == other.subject && self.key_info == other.key_info
    }

    pub(super) fn is_issued_by(&self, issuer: &Self) -> bool {
        self.issuer == issuer.subject
            && SignedData::parse(&self.der).is_some_and(|it| it.is_signed_by(&issuer.key_info))
    }
}

impl fmt::Display for PathCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

/// Returns the subject and the serial number of `certificate`, in a form that is safe to log.
pub fn describe_certificate(certificate: &CertificateDer<'_>) -> String {
    PathCertificate::parse(certificate).map_or_else(|| "(malformed)".to_owned(), |it| it.label)
}

/// Returns a form of `name` that does not depend on its case or its string types, because cfssl and
/// other Go programs encode a CA's name differently in its revocation lists.
pub(super) fn comparable(name: &X509Name<'_>) -> String {
    name.to_string().to_lowercase()
}

pub(super) fn quote(name: &X509Name<'_>) -> String {
    let shown: String = name.to_string().chars().take(SHOWN_CHARS_MAX).collect();
    format!("{shown:?}")
}

/// Formats a serial number as `openssl x509 -serial` does.
fn hexadecimal(serial: &[u8]) -> String {
    let unsigned = serial.strip_prefix(&[0]).filter(|rest| !rest.is_empty()).unwrap_or(serial);
    let bytes = unsigned.iter().take(SHOWN_CHARS_MAX / 2);
    bytes.map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().concat()
}

pub(super) fn timestamp(time: ASN1Time) -> Timestamp {
    let seconds = u64::try_from(time.timestamp()).unwrap_or_default();
    Timestamp::from_millis(seconds.saturating_mul(1_000))
}
