//! Checks the validity period of the client's own certificate against the local clock.

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

/// The position of the current time in a certificate's validity period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Validity {
    NotYetValid,
    Valid,
    Expired { seconds_ago: u64 },
}

impl Validity {
    /// rustls exposes the dates only in verification errors. It checks them before the purpose and
    /// the issuer, so a verification without CAs saves applications a dependency on an X.509 parser.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Self {
        let roots = RootCertStore::empty();
        let verified = ParsedCertificate::try_from(certificate).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), &[])
        });

        let Err(Error::InvalidCertificate(error)) = verified else { return Self::Valid };
        match error {
            CertificateError::NotValidYetContext { .. } => Self::NotYetValid,
            CertificateError::ExpiredContext { time, not_after } => {
                Self::Expired { seconds_ago: time.as_secs().saturating_sub(not_after.as_secs()) }
            }
            _ => Self::Valid,
        }
    }
}
