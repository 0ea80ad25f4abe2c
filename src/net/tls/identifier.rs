//! Extracts the part of a certificate that identifies it.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The part of a certificate that its issuer has signed.
pub struct SignedContent {
    /// The encoded TBSCertificate.
    pub bytes: Vec<u8>,
    /// True if the basic constraints mark the certificate as a CA.
    pub is_authority: bool,
}

impl SignedContent {
    /// Parses a certificate of any X.509 version.
    ///
    /// # Errors
    ///
    /// Returns a message if the certificate is malformed.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let (_, parsed) = X509Certificate::from_der(certificate)
            .map_err(|_| "has a certificate that cannot be read".to_owned())?;
        Ok(Self { bytes: parsed.tbs_certificate.as_ref().to_vec(), is_authority: parsed.is_ca() })
    }
}
