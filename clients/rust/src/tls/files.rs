//! Reads and parses the files of a security directory that both clients and nodes use.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::provider;
use super::secrets::{secret_lines, without_byte_order_marks};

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

/// Name of the file whose existence makes a client present its certificate beside a token.
const PRESENT_CERTIFICATE: &str = "present-certificate";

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

/// A snapshot of the files. Missing files are `None`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CommonFiles {
    /// The security directory.
    pub directory: PathBuf,
    /// The content of `ca.crt`.
    pub ca: Option<Vec<u8>>,
    certificate: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
    secret: Option<Vec<u8>>,
    pub(super) token: Option<Vec<u8>>,
    pub(super) presents_certificate: bool,
}

/// A certificate chain and its matching private key.
pub struct KeyPair {
    /// The certificate, followed by any intermediate certificates.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
}

impl CommonFiles {
    /// Reads the files in `directory`. Performs blocking I/O.
    pub fn read(directory: &Path) -> Result<Self, SecurityDirError> {
        std::fs::read_dir(directory).map_err(|error| SecurityDirError {
            path: directory.to_owned(),
            why: error.to_string(),
        })?;
        Ok(Self {
            directory: directory.to_owned(),
            ca: read_file(directory, CA)?,
            certificate: read_file(directory, CERTIFICATE)?,
            key: read_file(directory, KEY)?,
            secret: read_file(directory, SECRET)?,
            token: read_file(directory, TOKEN)?,
            presents_certificate: read_file(directory, PRESENT_CERTIFICATE)?.is_some(),
        })
    }

    /// Returns an error that names the file `name`.
    pub fn file_error(&self, name: &str, why: impl fmt::Display) -> SecurityDirError {
        SecurityDirError { path: self.directory.join(name), why: why.to_string() }
    }

    /// Parses `ca.crt`. Returns `None` if the file is missing.
    pub(super) fn authorities(&self) -> Result<Option<Arc<RootCertStore>>, SecurityDirError> {
        self.ca.as_deref().map(|pem| self.roots(CA, pem)).transpose()
    }

    /// Parses the CA certificates in `pem`, the content of the file `name`.
    pub fn roots(&self, name: &str, pem: &[u8]) -> Result<Arc<RootCertStore>, SecurityDirError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates(name, pem)? {
            let added = roots.add(certificate);
            added.map_err(|error| {
                self.file_error(name, format!("has an unusable certificate: {error}"))
            })?;
        }
        Ok(Arc::new(roots))
    }

    /// Parses the certificates in `pem`, the content of the file `name`.
    pub fn certificates(
        &self,
        name: &str,
        pem: &[u8],
    ) -> Result<Vec<CertificateDer<'static>>, SecurityDirError> {
        // The PEM parser would skip a certificate that follows a byte order mark.
        let pem = without_byte_order_marks(pem).map_err(|why| self.file_error(name, why))?;
        let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
        match read {
            Ok(all) if all.is_empty() => Err(self.file_error(name, "has no certificate in PEM")),
            Ok(all) => Ok(all),
            Err(error) => Err(self.file_error(name, format!("is malformed: {error}"))),
        }
    }

    /// Parses this process's certificate chain and private key. Returns `None` if both files are
    /// missing.
    pub fn key_pair(&self) -> Result<Option<KeyPair>, SecurityDirError> {
        let (certificate, key) = match (&self.certificate, &self.key) {
            (None, None) => return Ok(None),
            (Some(_), None) => return Err(self.file_error(KEY, "is missing beside tls.crt")),
            (None, Some(_)) => {
                return Err(self.file_error(CERTIFICATE, "is missing beside tls.key"));
            }
            (Some(certificate), Some(key)) => (certificate, key),
        };
        let chain = self.certificates(CERTIFICATE, certificate)?;
        let key = &without_byte_order_marks(key).map_err(|why| self.file_error(KEY, why))?;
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
        Ok(Some(KeyPair { chain, key }))
    }

    /// Returns the lines of `cluster-secret`, without blank lines and comments.
    pub fn secrets(&self) -> Result<Vec<String>, SecurityDirError> {
        let lines = secret_lines(self.secret_file()).map_err(|why| self.file_error(SECRET, why))?;
        Ok(lines.into_iter().map(|(_, secret)| secret).collect())
    }

    /// Returns the content of `cluster-secret`, which is empty if the file is missing.
    pub fn secret_file(&self) -> &[u8] {
        self.secret.as_deref().unwrap_or_default()
    }
}

/// Reads one file of a security directory. Returns `None` only if the directory has no such entry,
/// because treating an unreadable file as absent could widen access.
pub fn read_file(directory: &Path, name: &str) -> Result<Option<Vec<u8>>, SecurityDirError> {
    let path = directory.join(name);
    let mut bytes = Vec::new();
    match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(_) if bytes.len() as u64 > FILE_BYTES_MAX => {
            Err(SecurityDirError { path, why: format!("has more than {FILE_BYTES_MAX} bytes") })
        }
        Ok(_) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.is_symlink() => {
            Err(SecurityDirError { path, why: "is a link whose target is missing".to_owned() })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(SecurityDirError { path, why: error.to_string() }),
    }
}

/// The error for a private key that needs a passphrase.
pub const ENCRYPTED: &str = "is encrypted with a passphrase, which is not supported; decrypt it with `openssl pkey -in FILE -out NEW_FILE`";

/// True if `pem` has an encrypted private key, in PKCS #8 or in OpenSSL's traditional format.
pub fn is_encrypted(pem: &[u8]) -> bool {
    let text = String::from_utf8_lossy(pem);
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED")
}
