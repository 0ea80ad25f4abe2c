//! Reads the facts of a certificate that this program shows and decides by.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::issue::{EARLY, LIFETIME};
use crate::util::time::Timestamp;

/// The facts of one certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Its alternative names, with their kind: `DNS:localhost`, `IP:::1`, `URI:kvstore:user:ada`.
    pub names: Vec<String>,
    /// The time from which it holds.
    pub begins: Timestamp,
    /// The time at which it ends.
    pub ends: Timestamp,
    /// The name of the CA that signed it.
    pub issuer: String,
}

impl CertificateInfo {
    /// The user or node in its names: the rest of the first one that begins with `kind`.
    pub fn named(&self, kind: &str) -> Option<&str> {
        self.names.iter().find_map(|name| name.strip_prefix(kind))
    }

    /// The time at which it was made, as far as it tells. Those of `kvstore cert create` begin a
    /// day before, and are known by how long they hold.
    pub fn made(&self) -> Timestamp {
        let is_own = self.ends.saturating_since(self.begins) == EARLY + LIFETIME;
        if is_own { self.begins.saturating_add(EARLY) } else { self.begins }
    }
}

/// Reads the facts of `certificate`.
///
/// # Errors
///
/// When it is damaged, in a sentence.
pub fn facts(certificate: &CertificateDer<'_>) -> Result<CertificateInfo, String> {
    let damaged = || "has a certificate that cannot be read".to_owned();
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| damaged())?;
    let names = parsed.subject_alternative_name().map_err(|_| damaged())?;
    let names = names.map(|names| names.value.general_names.as_slice()).unwrap_or_default();
    let validity = parsed.validity();
    let time = |seconds: i64| {
        Timestamp::from_millis(u64::try_from(seconds).unwrap_or_default().saturating_mul(1_000))
    };
    Ok(CertificateInfo {
        names: names.iter().filter_map(written).collect(),
        begins: time(validity.not_before.timestamp()),
        ends: time(validity.not_after.timestamp()),
        issuer: parsed.issuer().to_string(),
    })
}

/// Writes a name with its kind; `None` for kinds that name neither hosts nor callers.
fn written(name: &GeneralName<'_>) -> Option<String> {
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
