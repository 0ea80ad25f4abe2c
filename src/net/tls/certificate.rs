//! Extracts the X.509 certificate fields that kvstore displays or uses for authentication.

use std::time::Duration;

use kvstore_storage::util::time::Timestamp;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::issue::{BACKDATE, LIFETIME};

/// The relevant fields of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Subject alternative names, prefixed with their type: `DNS:localhost`, `IP:::1`,
    /// `URI:kvstore:user:ada`.
    pub names: Vec<String>,
    /// Start of the validity period.
    pub begins: Timestamp,
    /// Expiry time.
    pub ends: Timestamp,
    /// The name of the CA that signed it.
    pub issuer: String,
}

impl CertificateInfo {
    /// Extracts the user or node name. Finds the first subject alternative name that starts with
    /// the prefix `kind`, and returns the text after the prefix.
    pub fn named(&self, kind: &str) -> Option<&str> {
        self.names.iter().find_map(|name| name.strip_prefix(kind))
    }

    /// Returns the length of the validity period.
    pub fn lifetime(&self) -> Duration {
        self.ends.saturating_since(self.begins)
    }

    /// Estimates when the certificate was issued. Certificates from `kvstore cert create` are
    /// backdated by a day, and are recognized by the length of their validity period.
    pub fn made(&self) -> Timestamp {
        let is_own = self.lifetime() == BACKDATE + LIFETIME;
        if is_own { self.begins.saturating_add(BACKDATE) } else { self.begins }
    }
}

/// Parses `certificate`.
///
/// # Errors
///
/// Returns a message if the certificate is malformed.
pub fn facts(certificate: &CertificateDer<'_>) -> Result<CertificateInfo, String> {
    let damaged = || "has a certificate that cannot be read".to_owned();
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| damaged())?;
    let names = parsed.subject_alternative_name().map_err(|_| damaged())?;
    let names = names.map_or_default(|names| names.value.general_names.as_slice());
    let validity = parsed.validity();
    let time = |seconds: i64| {
        Timestamp::from_millis(u64::try_from(seconds).unwrap_or_default().saturating_mul(1_000))
    };
    Ok(CertificateInfo {
        names: names.iter().filter_map(format_name).collect(),
        begins: time(validity.not_before.timestamp()),
        ends: time(validity.not_after.timestamp()),
        issuer: parsed.issuer().to_string(),
    })
}

/// Returns the common name of the certificate's subject. A subject with several common names has
/// none, because programs disagree on which of them counts.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let names: Vec<_> = parsed.subject().iter_common_name().collect();
    let [name] = names[..] else { return None };
    name.as_str().ok().map(str::to_owned)
}

/// The TLS roles that a certificate's extended key usage allows.
pub(super) struct Usages {
    pub(super) server: bool,
    pub(super) client: bool,
}

/// Returns whether `certificate` may be used by a TLS server and by a TLS client. Both uses are
/// allowed if it has no extended key usage extension.
pub(super) fn usages(certificate: &CertificateDer<'_>) -> Usages {
    let parsed = X509Certificate::from_der(certificate).ok();
    let usage = parsed.as_ref().and_then(|(_, parsed)| parsed.extended_key_usage().ok()?);
    usage.map_or(Usages { server: true, client: true }, |usage| Usages {
        server: usage.value.server_auth,
        client: usage.value.client_auth,
    })
}

/// Formats a name with its type prefix. Returns `None` for types that identify neither hosts nor
/// clients.
fn format_name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(format!("DNS:{name}")),
        GeneralName::URI(name) => Some(format!("URI:{name}")),
        GeneralName::RFC822Name(name) => Some(format!("email:{name}")),
        GeneralName::IPAddress(bytes) => {
            let address = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
            let address = address.or_else(|_| <[u8; 16]>::try_from(*bytes).map(Into::into));
            address.ok().map(|address| format!("IP:{address}"))
        }
        _ => None,
    }
}
