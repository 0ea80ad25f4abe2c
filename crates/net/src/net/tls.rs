//! The security directory: the certificates, keys and secrets that a process uses to authenticate
//! itself and its peers.
//!
//! | file | on a node | on a client |
//! |---|---|---|
//! | `ca.crt` | CAs trusted for client certificates | CAs trusted for nodes; the system CAs if absent |
//! | `tls.crt`, `tls.key` | the node's certificate and key | the user's certificate and key |
//! | `cluster-secret` | secrets that authenticate nodes, one per line | authenticates as the operator |
//! | `token` | - | a bearer token |
//! | `jwks.json` | the keys of the trusted JWT issuer | - |
//! | `jwks-ca.crt` | CAs trusted for the issuer's JWKS URL; the system CAs if absent | - |
//!
//! The file names match those of mounted Kubernetes secrets. A directory is first read in full
//! ([`Files`]), and then validated for a node ([`NodeFiles`]) or a client ([`CallerSecurity`]).
//!
//! Error messages never include any part of a key, secret or token.

mod caller;
mod certificate;
mod dial;
mod issue;
mod node;
mod revocable;

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use rustls::RootCertStore;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};

pub use self::caller::{CallerSecurity, ClientConnection, Credential, connect_as, operator_proof};
pub use self::certificate::{CertificateInfo, facts};
pub use self::dial::{Stream, channel_key, connect_secured, key_of, plaintext_hint, speaks_no_tls};
pub use self::issue::{Authority, IssuedCertificate, Subject};
pub use self::node::{
    NodeFiles, NodeRequirements, NodeSecurity, PEER_PROTOCOL, SECRETS_MAX, is_of_node,
};
#[doc(hidden)]
pub use self::revocable::{Certified, Revocable, TrustWatch};
pub use crate::compat::net_tls::*;

/// Name of the file with the CA certificates.
pub const CA: &str = "ca.crt";

/// Name of the file with this process's certificate and any intermediate certificates.
pub const CERTIFICATE: &str = "tls.crt";

/// Name of the file with the certificate's private key.
pub const KEY: &str = "tls.key";

/// Name of the file with the cluster secrets, which authenticate nodes.
pub const SECRET: &str = "cluster-secret";

/// Name of the file with a bearer token.
pub const TOKEN: &str = "token";

/// Name of the file with the JWT issuer's public keys.
pub const ISSUER_KEYS: &str = "jwks.json";

/// Name of the file with the CA certificates for the JWT issuer's JWKS URL.
#[doc(hidden)]
pub const ISSUER_CA: &str = "jwks-ca.crt";

/// Maximum file size. A bundle of all public CAs is about a quarter of this.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The reason why a security directory cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub struct SecurityDirError {
    /// The file or directory.
    pub path: PathBuf,
    /// The reason, and what to do.
    pub why: String,
}

/// A snapshot of the files in a security directory. Missing files are `None`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Files {
    directory: PathBuf,
    ca: Option<Vec<u8>>,
    certificate: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
    secret: Option<Vec<u8>>,
    token: Option<Vec<u8>>,
    issuer_keys: Option<Vec<u8>>,
    issuer_ca: Option<Vec<u8>>,
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Files").field(&self.directory).finish()
    }
}

impl Files {
    /// Reads the certificates, keys and secrets in `directory`. Performs blocking I/O.
    pub fn read(directory: &Path) -> Result<Self, SecurityDirError> {
        let unfit =
            |path: PathBuf, error: io::Error| SecurityDirError { path, why: error.to_string() };
        std::fs::read_dir(directory).map_err(|error| unfit(directory.to_owned(), error))?;
        let read = |name: &str| {
            let path = directory.join(name);
            let mut bytes = Vec::new();
            match File::open(&path)
                .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            {
                Ok(_) if bytes.len() as u64 > FILE_BYTES_MAX => Err(SecurityDirError {
                    path,
                    why: format!("has more than {FILE_BYTES_MAX} bytes"),
                }),
                Ok(_) => Ok(Some(bytes)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(unfit(path, error)),
            }
        };
        Ok(Self {
            directory: directory.to_owned(),
            ca: read(CA)?,
            certificate: read(CERTIFICATE)?,
            key: read(KEY)?,
            secret: read(SECRET)?,
            token: read(TOKEN)?,
            issuer_keys: read(ISSUER_KEYS)?,
            issuer_ca: read(ISSUER_CA)?,
        })
    }

    /// True if `ca.crt` or `jwks.json` is now empty or missing, but had content when the directory
    /// was previously read (`before`).
    #[doc(hidden)]
    pub fn has_emptied(&self, before: &Self) -> bool {
        [(&self.ca, &before.ca), (&self.issuer_keys, &before.issuer_keys)].iter().any(
            |(now, before)| {
                content(now.as_deref()).is_none() && content(before.as_deref()).is_some()
            },
        )
    }

    fn file_error(&self, name: &str, why: impl fmt::Display) -> SecurityDirError {
        SecurityDirError { path: self.directory.join(name), why: why.to_string() }
    }

    /// Parses `ca.crt`. Returns `None` if the file is missing.
    fn authorities(&self) -> Result<Option<Arc<RootCertStore>>, SecurityDirError> {
        self.ca.as_deref().map(|pem| self.roots(CA, pem)).transpose()
    }

    fn roots(&self, name: &str, pem: &[u8]) -> Result<Arc<RootCertStore>, SecurityDirError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates(name, pem)? {
            let added = roots.add(certificate);
            added.map_err(|error| {
                self.file_error(name, format!("has an unusable certificate: {error}"))
            })?;
        }
        Ok(Arc::new(roots))
    }

    fn certificates(
        &self,
        name: &str,
        pem: &[u8],
    ) -> Result<Vec<CertificateDer<'static>>, SecurityDirError> {
        let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        match read {
            Ok(all) if all.is_empty() => Err(self.file_error(name, "has no certificate in PEM")),
            Ok(all) => Ok(all),
            Err(error) => Err(self.file_error(name, format!("is malformed: {error}"))),
        }
    }

    /// Parses this process's certificate chain and private key. Returns `None` if both files are
    /// missing.
    fn identity(&self) -> Result<Option<Identity>, SecurityDirError> {
        let (certificate, key) = match (&self.certificate, &self.key) {
            (None, None) => return Ok(None),
            (Some(_), None) => return Err(self.file_error(KEY, "is missing beside tls.crt")),
            (None, Some(_)) => {
                return Err(self.file_error(CERTIFICATE, "is missing beside tls.key"));
            }
            (Some(certificate), Some(key)) => (certificate, key),
        };
        let chain = self.certificates(CERTIFICATE, certificate)?;
        let unusable = |why| self.file_error(KEY, if is_encrypted(key) { ENCRYPTED } else { why });
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| unusable("has no private key in PEM"))?;
        let signer = provider().key_provider.load_private_key(key.clone_key());
        signer.map_err(|_| unusable("has an unsupported key type"))?;
        let fits = rustls::sign::CertifiedKey::from_der(chain.clone(), key.clone_key(), provider());
        fits.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                self.file_error(KEY, "does not belong to the certificate in tls.crt")
            }
            error => self.file_error(CERTIFICATE, error),
        })?;
        let facts = facts(&chain[0]).map_err(|why| self.file_error(CERTIFICATE, why))?;
        Ok(Some(Identity { chain, key, facts }))
    }

    /// Describes this process's certificate. Returns `None` if there is none.
    pub fn certificate(&self) -> Result<Option<CertificateInfo>, SecurityDirError> {
        Ok(self.identity()?.map(|identity| identity.facts))
    }

    /// Describes all certificates, each with the path of its file.
    pub fn inspect(&self) -> Result<Vec<(PathBuf, CertificateInfo)>, SecurityDirError> {
        let mut found = Vec::new();
        if let Some(pem) = content(self.ca.as_deref()) {
            for certificate in self.certificates(CA, pem)? {
                let facts = facts(&certificate).map_err(|why| self.file_error(CA, why))?;
                found.push((self.directory.join(CA), facts));
            }
        }
        let own = self.certificate()?;
        found.extend(own.map(|facts| (self.directory.join(CERTIFICATE), facts)));
        Ok(found)
    }

    /// Returns the non-empty lines of `cluster-secret`.
    fn secrets(&self) -> Result<Vec<String>, SecurityDirError> {
        let text = self.text(SECRET, self.secret.as_deref())?;
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        Ok(lines.map(str::to_owned).collect())
    }

    fn text<'a>(&self, name: &str, bytes: Option<&'a [u8]>) -> Result<&'a str, SecurityDirError> {
        std::str::from_utf8(bytes.unwrap_or_default())
            .map_err(|_| self.file_error(name, "is not UTF-8"))
    }
}

/// Returns the bytes of a file, or `None` if it is missing or has only whitespace.
fn content(file: Option<&[u8]>) -> Option<&[u8]> {
    file.filter(|bytes| !bytes.trim_ascii().is_empty())
}

/// The error for a private key that needs a passphrase.
const ENCRYPTED: &str = "is encrypted with a passphrase, which is not supported; decrypt it with `openssl pkey -in FILE -out NEW_FILE`";

/// True if `pem` has an encrypted private key, in PKCS #8 or in OpenSSL's traditional format.
fn is_encrypted(pem: &[u8]) -> bool {
    let text = String::from_utf8_lossy(pem);
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED")
}

/// True if `host` is a valid DNS name or IP address for a certificate.
pub fn is_host(host: &str) -> bool {
    ServerName::try_from(host).is_ok()
}

/// A certificate chain and its matching private key.
struct Identity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    facts: CertificateInfo,
}

/// Returns the crypto provider for all connections. It is chosen explicitly because rustls has no
/// default when a build includes two providers.
pub fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));
    &PROVIDER
}
