//! Reads the certificate revocation lists (RFC 5280, section 5) in `ca.crl`.
//!
//! rustls's webpki validates and searches each list, except for lists without extensions, which it
//! cannot parse. `trust` does the lookups instead of passing the lists to rustls's verifier. That
//! verifier uses only the first list with the issuer's name, confuses CAs that share a name,
//! ignores a list that encodes the name differently, and checks neither version 1
//! certificates nor the intermediates in `ca.crt`.
//!
//! Signatures are verified when the file is loaded, so a list that applies to no CA is an error.

use std::collections::HashSet;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use webpki::{CertRevocationList, OwnedCertRevocationList};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::revocation_list::CertificateRevocationList;

use super::path::{PathCertificate, quote, timestamp};
use super::signed::{SEQUENCE, SignedData};
use crate::util::time::Timestamp;

const MALFORMED: &str = "is not a complete revocation list in PEM, DER or Base64; check it with `openssl crl -noout -text`";

/// A revocation list whose signature has been verified.
#[derive(Debug)]
pub(super) struct RevocationList {
    pub(super) signer: PathCertificate,
    pub(super) next_update: Timestamp,
    serials: Serials,
}

#[derive(Debug)]
enum Serials {
    Extended(Box<CertRevocationList<'static>>),
    /// The entries of a list without extensions, such as `openssl ca -gencrl` writes by default.
    Plain(HashSet<Vec<u8>>),
}

impl RevocationList {
    /// Parses `file`. Each list must be signed by one of `authorities` or by a certificate in the
    /// file. Such a certificate gains no trust, because its list applies only to what it has issued.
    pub(super) fn parse_all(
        file: &[u8],
        authorities: &[PathCertificate],
    ) -> Result<Vec<Self>, String> {
        let (lists, mut signers) = decode(file)?;
        signers.extend_from_slice(authorities);
        lists.iter().map(|der| Self::parse(der, &signers)).collect()
    }

    fn parse(der: &[u8], signers: &[PathCertificate]) -> Result<Self, String> {
        let signed = SignedData::parse(der).ok_or(MALFORMED)?;
        let (_, parsed) = CertificateRevocationList::from_der(der).map_err(|_| MALFORMED)?;
        let issuer = quote(parsed.issuer());
        let serials = Serials::parse(der, &parsed).map_err(|error| {
            format!("has an unsupported list of {issuer} ({error}); use a complete list that the CA itself has issued")
        })?;

        let authority = find_signer(&signed, parsed.issuer().as_raw(), signers)
            .map_err(|why| format!("has a list of {issuer}, {why}"))?;
        let next_update = parsed.next_update().map_or(Timestamp::NEVER, timestamp);
        Ok(Self { signer: authority.clone(), next_update, serials })
    }

    /// True if the list has the serial number of `certificate`. The caller checks the issuer.
    pub(super) fn contains(&self, certificate: &PathCertificate) -> bool {
        match &self.serials {
            Serials::Extended(list) => !matches!(list.find_serial(&certificate.serial), Ok(None)),
            Serials::Plain(serials) => serials.contains(&certificate.serial),
        }
    }
}

impl Serials {
    fn parse(der: &[u8], parsed: &CertificateRevocationList<'_>) -> Result<Self, webpki::Error> {
        if !parsed.extensions().is_empty() {
            return Ok(Self::Extended(Box::new(OwnedCertRevocationList::from_der(der)?.into())));
        }

        let entries = || parsed.iter_revoked_certificates();
        if entries().any(|entry| entry.extensions().iter().any(|it| it.critical)) {
            return Err(webpki::Error::UnsupportedCriticalExtension);
        }
        Ok(Self::Plain(entries().map(|entry| entry.raw_serial().to_vec()).collect()))
    }
}

/// Returns the CA that has signed `list`. The name `issuer` only selects among CAs that share a key,
/// because cfssl and other Go programs encode that name differently from the CA's certificate.
fn find_signer<'a>(
    list: &SignedData<'_>,
    issuer: &[u8],
    signers: &'a [PathCertificate],
) -> Result<&'a PathCertificate, &'static str> {
    let has_name = |it: &&PathCertificate| it.subject == issuer;
    let has_signed = |it: &&PathCertificate| list.is_signed_by(&it.key_info);
    if let Some(signer) = signers.iter().filter(has_name).find(has_signed) {
        return Ok(signer);
    }

    let candidates: Vec<_> = signers.iter().filter(has_signed).collect();
    match candidates.first() {
        Some(first) if candidates.iter().all(|it| it.is_same_authority(first)) => Ok(first),
        Some(_) => Err(
            "whose key belongs to several CAs; issue the list with the exact name of one of them",
        ),
        None if signers.iter().any(|it| has_name(&it)) => Err(
            "with an invalid signature; sign it with the key of that CA in ca.crt, and with SHA-256 or better",
        ),
        None => Err(
            "which is not in ca.crt; remove the list, or append that CA's certificate to this file in PEM",
        ),
    }
}

/// Splits a file into its lists, of which there is at least one, and its certificates.
fn decode(file: &[u8]) -> Result<(Vec<Vec<u8>>, Vec<PathCertificate>), &'static str> {
    if file.first() == Some(&SEQUENCE) {
        return Ok((split_der(file).ok_or(MALFORMED)?, Vec::new()));
    }
    if file.starts_with(b"\xff\xfe") || file.starts_with(b"\xfe\xff") {
        return Err("is encoded in UTF-16; save it as UTF-8");
    }

    // Concatenated files can have a byte order mark before each list.
    let mut text = String::from_utf8_lossy(file).replace('\u{feff}', "");
    if text.trim().is_empty() {
        return Err("is empty; delete the file if no certificate is revoked");
    }
    // The PEM parser would skip a DER list that was appended to the text.
    if text.chars().any(|it| it.is_ascii_control() && !it.is_ascii_whitespace()) {
        return Err(
            "mixes text and binary data; convert each list to PEM with `openssl crl -inform DER`",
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
        return Err(MALFORMED);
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
    RevocationList::parse_all(file, &[]).map(|lists| lists.len())
}
