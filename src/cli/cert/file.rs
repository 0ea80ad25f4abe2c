//! Reads the certificates in one file, which needs no private key beside it.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use kvstore_api::certificate_id;
use kvstore_core::access::{COMMON_NAME_PREFIX, CertificateId};
use kvstore_net::tls::{CertificateInfo, SignedContent, common_name, facts};
use kvstore_tools::error::Result;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::file_error;

/// Maximum size of a certificate file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A certificate in a file.
pub(super) struct FileCertificate {
    pub(super) info: CertificateInfo,
    /// `None` for a CA, which cannot be revoked by id.
    pub(super) id: Option<CertificateId>,
    /// The common name of a client, as `CN:NAME`.
    pub(super) common_name: Option<String>,
}

impl FileCertificate {
    fn parse(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let is_client = !SignedContent::of(certificate)?.is_authority;
        Ok(Self {
            info: facts(certificate)?,
            id: is_client.then_some(certificate_id(certificate)?),
            common_name: common_name(certificate)
                .filter(|_| is_client)
                .map(|name| format!("{COMMON_NAME_PREFIX}{name}")),
        })
    }

    /// Returns the alternative names, or else a client's common name, or else the issuer.
    pub(super) fn label(&self) -> String {
        match &self.common_name {
            _ if !self.info.names.is_empty() => self.info.names.join(" "),
            Some(name) => name.clone(),
            None => self.info.issuer.clone(),
        }
    }
}

/// Returns the certificates in a PEM or DER file. There is at least one.
pub(super) fn read(path: &Path) -> Result<Vec<FileCertificate>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| file_error(path, &error.to_string()))?;
    parse(&bytes).map_err(|why| file_error(path, &why))
}

fn parse(bytes: &[u8]) -> Result<Vec<FileCertificate>, String> {
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("has more than {FILE_BYTES_MAX} bytes"));
    }
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = bytes {
        return Err("is encoded in UTF-16; save it as UTF-8".to_owned());
    }
    if let Ok(certificate) = FileCertificate::parse(&CertificateDer::from(bytes)) {
        return Ok(vec![certificate]);
    }

    // A concatenation of files can have a byte order mark before each certificate.
    let text = String::from_utf8_lossy(bytes).replace('\u{feff}', "");
    let mut certificates = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let certificate = certificate.map_err(|error| format!("is malformed: {error}"))?;
        certificates.push(FileCertificate::parse(&certificate)?);
    }

    if certificates.is_empty() {
        return Err("has no certificate in PEM or DER".to_owned());
    }
    Ok(certificates)
}
