//! Reads the certificate revocation lists (RFC 5280, section 5) in `ca.crl`, and decides which of the
//! node's earlier lists still apply.
//!
//! As in RFC 5280, a list covers every certificate that was issued under its CA's name, with any of the
//! CA's keys. rustls's verifier is not used, because it takes only the first list with the issuer's
//! name, rejects some complete lists, and checks neither version 1 certificates nor the intermediates
//! in `ca.crt`.
//!
//! A list only ever denies access, so it applies even if its signer is unknown, as it does in etcd.
//! That lets `ca.crt` and `ca.crl` change in either order. The signature shows that a list is intact,
//! and that it may replace an earlier one. Only a newer list lifts a revocation, because an old list
//! keeps its valid signature forever.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::sync::Arc;

use kvstore_storage::util::time::Timestamp;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::OID_X509_EXT_DELTA_CRL_INDICATOR;
use x509_parser::revocation_list::CertificateRevocationList;

use super::path::{PathCertificate, comparable, quote, timestamp};
use super::signed::{SEQUENCE, SignedData};
use super::without_byte_order_marks;

const MALFORMED: &str = "is not a complete revocation list in PEM, DER or Base64; check it with `openssl crl -noout -text`";

/// A revocation list that applies. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RevocationList {
    content: Arc<Content>,
    /// The certificate whose key has signed the list, if the node has it.
    signer: Option<Arc<PathCertificate>>,
    /// True if the list has belonged to a CA in `ca.crt`, its issuer or its direct subordinate.
    was_anchored: bool,
    /// Set if the list is from an earlier load.
    retention: Option<Retention>,
}

/// The reason why a list applies although it is not in `ca.crl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retention {
    Missing,
    /// `ca.crl` has a list of the same key that is not newer.
    RolledBack,
}

#[derive(Debug, PartialEq, Eq)]
struct Content {
    der: Vec<u8>,
    /// The issuer's name, for messages.
    label: String,
    issuer_name: String,
    /// The authority key identifier.
    key_id: Option<Vec<u8>>,
    /// The CRL number, which version 1 lacks.
    number: Option<BigUint>,
    this_update: Timestamp,
    next_update: Timestamp,
    serials: HashSet<Vec<u8>>,
}

/// The stored form of a list, in protobuf. Its tags never change.
#[derive(prost::Message)]
pub(super) struct SavedList {
    #[prost(bytes = "vec", tag = "1")]
    der: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "2")]
    signer: Option<Vec<u8>>,
    #[prost(bool, tag = "3")]
    was_anchored: bool,
}

impl RevocationList {
    /// Parses `file`, and finds each list's signer among `authorities` and the certificates in the file.
    /// Such a certificate gains no trust.
    pub(super) fn parse_all(
        file: &[u8],
        authorities: &[PathCertificate],
    ) -> Result<Vec<Self>, String> {
        let (lists, mut signers) = decode(file)?;
        signers.extend_from_slice(authorities);

        let parse = |der: &Vec<u8>| {
            let content = Arc::new(Content::parse(der)?);
            let signer = content.find_signer(&signers)?.cloned().map(Arc::new);
            let list = Self { content, signer, was_anchored: false, retention: None };
            Ok(Self { was_anchored: list.is_anchored(authorities), ..list })
        };
        lists.iter().map(parse).collect()
    }

    /// Returns the `earlier` lists whose revocations would be lost with only the `current` lists, or
    /// that are newer than those.
    pub(super) fn retain(
        earlier: &[Self],
        current: &[Self],
        authorities: &[PathCertificate],
    ) -> Vec<Self> {
        let retained = |list: &Self| {
            // Whether the CA of a deeper intermediate is still trusted shows only in a client's chain.
            let is_trusted = authorities.is_empty()
                || list.is_anchored(authorities)
                || list.signer.is_some() && !list.was_anchored;
            let is_replaced = current.iter().any(|new| new.replaces(list, authorities));
            let is_rolled_back = current.iter().any(|new| new.is_of_same_key(list));

            let retention = if is_rolled_back { Retention::RolledBack } else { Retention::Missing };
            let matters = is_rolled_back || !list.content.serials.is_empty();
            (is_trusted && !is_replaced && matters)
                .then(|| Self { retention: Some(retention), ..list.clone() })
        };
        earlier.iter().filter_map(retained).collect()
    }

    /// True if the list revokes `certificate`.
    pub(super) fn revokes(&self, certificate: &PathCertificate) -> bool {
        self.has_name(&certificate.issuer_name)
            && self.content.serials.contains(&certificate.serial)
    }

    pub(super) fn is_signed_by(&self, authority: &PathCertificate) -> bool {
        self.signer.as_ref().is_some_and(|signer| signer.is_same_authority(authority))
    }

    /// Names the list's CA if the list is past its next update.
    pub(super) fn staleness(&self, now: Timestamp) -> Option<String> {
        let name = || self.signer.as_ref().map_or(self.content.label.clone(), ToString::to_string);
        (self.content.next_update <= now).then(name)
    }

    /// Describes why the list applies although it does not match the files, if that is so.
    pub(super) fn mismatch(&self) -> Option<String> {
        let issuer = &self.content.label;
        let problem = match self.retention {
            Some(Retention::Missing) => "is missing from ca.crl",
            Some(Retention::RolledBack) => "was replaced in ca.crl by an older or equally old one",
            None if self.signer.is_none() => "is not signed by a key in ca.crt",
            None => return None,
        };
        Some(format!("the list of {issuer} {problem}"))
    }

    pub(super) fn to_saved(&self) -> SavedList {
        let signer = self.signer.as_ref().map(|signer| signer.der.clone());
        SavedList { der: self.content.der.clone(), signer, was_anchored: self.was_anchored }
    }

    pub(super) fn from_saved(saved: &SavedList) -> Option<Self> {
        let content = Arc::new(Content::parse(&saved.der).ok()?);
        let signer = match &saved.signer {
            Some(der) => Some(Arc::new(PathCertificate::parse(der)?)),
            None => None,
        };
        Some(Self { content, signer, was_anchored: saved.was_anchored, retention: None })
    }

    fn has_name(&self, name: &str) -> bool {
        self.content.issuer_name == name
            || self.signer.as_ref().is_some_and(|signer| signer.subject_name == name)
    }

    fn is_anchored(&self, authorities: &[PathCertificate]) -> bool {
        authorities.iter().any(|authority| {
            self.has_name(&authority.subject_name)
                || self.has_name(&authority.issuer_name)
                || self.signer.as_ref().is_some_and(|it| it.issuer_name == authority.subject_name)
        })
    }

    fn has_same_name(&self, other: &Self) -> bool {
        self.has_name(&other.content.issuer_name) || other.has_name(&self.content.issuer_name)
    }

    /// True if both lists are of the same CA and key, as far as the node can determine that.
    fn is_of_same_key(&self, other: &Self) -> bool {
        let has_same_key = match (&self.signer, &other.signer) {
            (Some(own), Some(other)) => own.is_same_authority(other),
            _ => self.content.key_id == other.content.key_id,
        };
        has_same_key && self.has_same_name(other)
    }

    /// True if this list makes `earlier` obsolete. Lifting a revocation takes a newer, verified list
    /// of the same key, or of another key once the earlier key has left `ca.crt`.
    fn replaces(&self, earlier: &Self, authorities: &[PathCertificate]) -> bool {
        let may_lift = earlier.signer.as_ref().is_none_or(|signer| {
            let is_retired = !authorities.iter().any(|it| it.is_same_authority(signer));
            self.is_signed_by(signer) || self.signer.is_some() && is_retired
        });

        let (new, old) = (&self.content, &earlier.content);
        let keeps_all = new.serials.is_superset(&old.serials);
        if !self.is_of_same_key(earlier) {
            // Each key may have its own sequence of numbers, so only the dates are comparable.
            let lifts = may_lift && new.this_update >= old.this_update;
            return self.has_same_name(earlier) && (keeps_all || lifts);
        }

        match new.issue_order(old) {
            Ordering::Less => false,
            Ordering::Equal => keeps_all,
            Ordering::Greater => keeps_all || may_lift,
        }
    }
}

impl Content {
    fn parse(der: &[u8]) -> Result<Self, String> {
        let (_, parsed) = CertificateRevocationList::from_der(der).map_err(|_| MALFORMED)?;
        let label = quote(parsed.issuer());

        let of_entries = parsed.iter_revoked_certificates().flat_map(|entry| entry.extensions());
        if let Some(defect) = parsed.extensions().iter().chain(of_entries).find_map(unsupported) {
            return Err(format!(
                "has an unsupported list of {label} ({defect}); use a complete list that the CA itself has issued"
            ));
        }

        let key_id = parsed.extensions().iter().find_map(|it| match it.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                Some(id.key_identifier.as_ref()?.0.to_vec())
            }
            _ => None,
        });
        let serials = parsed.iter_revoked_certificates().map(|entry| entry.raw_serial().to_vec());
        Ok(Self {
            der: der.to_vec(),
            label,
            issuer_name: comparable(parsed.issuer()),
            key_id,
            number: parsed.crl_number().cloned(),
            this_update: timestamp(parsed.last_update()),
            next_update: parsed.next_update().map_or(Timestamp::NEVER, timestamp),
            serials: serials.collect(),
        })
    }

    /// Orders two lists of one key from old to new: by CRL number (RFC 5280, section 5.2.3), and
    /// then by date, because some tools write no number or always the same one.
    fn issue_order(&self, other: &Self) -> Ordering {
        let numbers = self.number.as_ref().zip(other.number.as_ref());
        let by_number = numbers.map_or(Ordering::Equal, |(own, other)| own.cmp(other));
        by_number.then(self.this_update.cmp(&other.this_update))
    }

    /// Returns the certificate whose key has signed the list, preferring one with the issuer's name.
    /// Fails if the list names one of the keys but does not verify, because it is then corrupt.
    fn find_signer<'a>(
        &self,
        signers: &'a [PathCertificate],
    ) -> Result<Option<&'a PathCertificate>, String> {
        let signed = SignedData::parse(&self.der).ok_or(MALFORMED)?;
        let verified = signers.iter().filter(|it| signed.is_signed_by(&it.key_info));
        let signer = verified.min_by_key(|it| it.subject_name != self.issuer_name);

        let is_named = |it: &PathCertificate| it.key_id.is_some() && it.key_id == self.key_id;
        if signer.is_none() && signers.iter().any(is_named) {
            return Err(format!(
                "has a list of {} with an invalid signature; copy it again, or sign it with SHA-256 or better",
                self.label
            ));
        }
        Ok(signer)
    }
}

/// Returns why a list with this extension cannot be applied. A limited scope, such as only user
/// certificates, is no obstacle, because the list's entries are revoked all the same.
fn unsupported(extension: &X509Extension<'_>) -> Option<String> {
    match extension.parsed_extension() {
        _ if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR => Some("a delta list".to_owned()),
        ParsedExtension::IssuingDistributionPoint(scope) if scope.indirect_crl => {
            Some("an indirect list".to_owned())
        }
        ParsedExtension::IssuingDistributionPoint(scope) if scope.only_contains_attribute_certs => {
            Some("a list of attribute certificates".to_owned())
        }
        ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. }
            if extension.critical =>
        {
            Some(format!("the critical extension {}", extension.oid))
        }
        _ => None,
    }
}

/// Splits a file into its lists, of which there is at least one, and its certificates.
fn decode(file: &[u8]) -> Result<(Vec<Vec<u8>>, Vec<PathCertificate>), String> {
    if file.first() == Some(&SEQUENCE) {
        return Ok((split_der(file).ok_or(MALFORMED)?, Vec::new()));
    }

    let mut text = String::from_utf8_lossy(&without_byte_order_marks(file)?).into_owned();
    if text.trim().is_empty() {
        return Err("is empty; use a list without entries if no certificate is revoked".to_owned());
    }
    // The PEM parser would skip a DER list that was appended to the text.
    if text.chars().any(|it| it.is_ascii_control() && !it.is_ascii_whitespace()) {
        return Err(
            "mixes text and binary data; convert each list to PEM with `openssl crl -inform DER`"
                .to_owned(),
        );
    }
    if !text.contains("-----") {
        // `cfssl gencrl` prints bare Base64.
        text = format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", text.trim());
    }

    let mut lists = Vec::new();
    for section in CertificateRevocationListDer::pem_slice_iter(text.as_bytes()) {
        lists.push(section.map_err(|_| MALFORMED)?.to_vec());
    }
    let mut signers = Vec::new();
    for section in CertificateDer::pem_slice_iter(text.as_bytes()) {
        signers.push(section.ok().and_then(|der| PathCertificate::parse(&der)).ok_or(MALFORMED)?);
    }

    if lists.is_empty() || has_skipped_data(&text, lists.len() + signers.len()) {
        return Err(MALFORMED.to_owned());
    }
    Ok((lists, signers))
}

/// True if `text` has more than the `sections` that were parsed, or bare Base64 between them. Other
/// text is allowed, because `openssl crl -text` writes a description before the list.
fn has_skipped_data(text: &str, sections: usize) -> bool {
    let parts: Vec<&str> = text.split("-----").collect();
    let mut outside = parts.iter().step_by(4).flat_map(|part| part.lines());
    parts.len() != 4 * sections + 1
        || outside.any(|line| line.starts_with("MI") && !line.contains(' '))
}

fn split_der(mut file: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut lists = Vec::new();
    while !file.trim_ascii().is_empty() {
        let (rest, _) = Any::from_der(file).ok()?;
        lists.push(file[..file.len() - rest.len()].to_vec());
        file = rest;
    }
    Some(lists)
}

/// Returns the number of lists in a `ca.crl` that contains their signers. For the fuzzer.
pub fn count_revocation_lists(file: &[u8]) -> Result<usize, String> {
    let lists = RevocationList::parse_all(file, &[])?;
    lists.iter().find_map(RevocationList::mismatch).map_or(Ok(lists.len()), Err)
}
