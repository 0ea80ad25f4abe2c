//! Issues certificates: a self-signed CA, and the node and user certificates that it signs.

use std::time::Duration;

use kvstore_storage::util::time::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, SignatureAlgorithm,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// The algorithm of all keys: the fastest that every client supports. It is set explicitly because
/// rcgen's default depends on the crypto backend.
static KIND: &SignatureAlgorithm = &PKCS_ECDSA_P256_SHA256;

const DAY: Duration = Duration::from_hours(24);

/// Validity period of a certificate. Apple platforms accept at most 825 days.
pub(super) const LIFETIME: Duration = DAY.saturating_mul(800);

/// Validity period of a CA.
const CA_LIFETIME: Duration = DAY.saturating_mul(3_650);

/// Certificates are backdated by this much to tolerate clock skew.
pub(super) const BACKDATE: Duration = DAY;

/// Loopback names included in every node certificate.
const OWN_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A CA with its key. It signs certificates of nodes and users.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

/// A certificate and its key, in PEM.
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
}

/// The owner of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A node, and the host names and addresses at which it is reachable.
    Node(String, Vec<String>),
    /// A user.
    User(String),
}

impl Subject {
    /// The URI that identifies the subject in its certificate.
    pub fn uri(&self) -> String {
        match self {
            Self::Node(name, _) => format!("kvstore:node:{name}"),
            Self::User(name) => format!("kvstore:user:{name}"),
        }
    }
}

impl Authority {
    /// Creates a CA that is valid from `now`.
    pub fn new(now: Timestamp) -> Result<Self, String> {
        let key = KeyPair::generate_for(KIND).map_err(|error| error.to_string())?;
        // A random suffix keeps CA names distinct.
        let mark = format!("kvstore CA {:08x}", rand::random::<u32>());
        let mut parameters = parameters(&mark, now, CA_LIFETIME);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = parameters.self_signed(&key).map_err(|error| error.to_string())?;
        Ok(Self { certificate: certificate.pem(), issuer: Issuer::new(parameters, key) })
    }

    /// Loads the CA whose private key is `key`. `certificates` may also contain other CAs.
    pub fn read(certificates: &str, key: &str) -> Result<Self, String> {
        use rcgen::PublicKeyData as _;
        use x509_parser::prelude::{FromDer as _, X509Certificate};

        let is_encrypted = super::is_encrypted(key.as_bytes());
        let why = if is_encrypted { super::ENCRYPTED } else { "has no private key in PEM" };
        let key = KeyPair::from_pem(key).map_err(|_| why.to_owned())?;
        let public = key.subject_public_key_info();
        for certificate in CertificateDer::pem_slice_iter(certificates.as_bytes()).flatten() {
            let Ok((_, parsed)) = X509Certificate::from_der(&certificate) else { continue };
            if parsed.public_key().raw == public {
                let issuer = Issuer::from_ca_cert_der(&certificate, key);
                let issuer = issuer.map_err(|error| error.to_string())?;
                return Ok(Self { issuer, certificate: certificates.to_owned() });
            }
        }
        Err("does not match any certificate in ca.crt".to_owned())
    }

    /// The certificate of the CA, in PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// The key of the CA, in PEM.
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Creates a key and a certificate for `subject`, valid from `now`.
    pub fn issue(&self, subject: &Subject, now: Timestamp) -> Result<IssuedCertificate, String> {
        let failed = |error: rcgen::Error| error.to_string();
        let (name, hosts) = match subject {
            Subject::Node(name, hosts) => (name, hosts.as_slice()),
            Subject::User(name) => (name, [].as_slice()),
        };
        let mut parameters = parameters(name, now, LIFETIME);
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let uri = subject.uri().try_into().map_err(failed)?;
        parameters.subject_alt_names = vec![SanType::URI(uri)];
        if let Subject::Node(..) = subject {
            parameters.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            for host in hosts.iter().map(String::as_str).chain(OWN_HOSTS) {
                let name = match host.parse() {
                    Ok(address) => SanType::IpAddress(address),
                    Err(_) => SanType::DnsName(host.try_into().map_err(failed)?),
                };
                if !parameters.subject_alt_names.contains(&name) {
                    parameters.subject_alt_names.push(name);
                }
            }
        }
        parameters.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(KIND).map_err(failed)?;
        let certificate = parameters.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(IssuedCertificate { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

/// Returns the parameters of a certificate for `name`, issued at `now` and valid for `lifetime`.
fn parameters(name: &str, now: Timestamp, lifetime: Duration) -> CertificateParams {
    // Certificate times are in whole seconds. Round up so that a certificate never appears older
    // than it is.
    let now = Duration::from_secs(now.as_millis().div_ceil(1_000));
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let mut parameters = CertificateParams::default();
    parameters.not_before = epoch + now.saturating_sub(BACKDATE);
    parameters.not_after = epoch + now + lifetime;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_use_ecdsa_p256() {
        let now = Timestamp::from_millis(1_800_000_000_000);
        let authority = Authority::new(now).expect("a CA");
        let issued = authority.issue(&Subject::User("ada".to_owned()), now).expect("made");
        for key in [authority.key(), issued.key] {
            let key = KeyPair::from_pem(&key).expect("a key");
            assert!(key.is_compatible(&PKCS_ECDSA_P256_SHA256));
        }
    }

    #[test]
    fn issue_time_is_derived_from_the_validity_period() {
        let now = Timestamp::from_millis(1_800_000_000_001);
        let authority = Authority::new(now).expect("a CA");
        let issued = authority.issue(&Subject::User("ada".to_owned()), now).expect("made");
        let read = |pem: &str| {
            let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).expect("one");
            crate::tls::facts(&certificate).expect("it can be read")
        };
        let facts = read(&issued.certificate);
        assert_eq!(facts.made(), Timestamp::from_millis(1_800_000_001_000), "never too old");
        assert_eq!(facts.made().saturating_since(facts.begins), BACKDATE);
        assert_eq!(facts.ends.saturating_since(facts.made()), LIFETIME);
        // `made` corrects for backdating only in node and user certificates. For a CA certificate,
        // it returns the start of the validity period.
        let authority = read(authority.certificate());
        assert_eq!(authority.made(), authority.begins);
    }
}
