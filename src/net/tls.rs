//! The security directory: the certificates, keys and secrets that a process uses to authenticate
//! itself and its peers.
//!
//! | file | on a node | on a client |
//! |---|---|---|
//! | `ca.crt` | CAs trusted for client certificates | CAs trusted for nodes; the system CAs if absent |
//! | `ca.crl` | certificate revocation lists | - |
//! | `tls.crt`, `tls.key` | the node's certificate and key | the user's certificate and key |
//! | `cluster-secret` | secrets that authenticate nodes, one per line | authenticates as the operator |
//! | `token` | - | a bearer token |
//! | `jwks.json` | the keys of the trusted JWT issuer | - |
//! | `jwks-ca.crt` | CAs trusted for the issuer's JWKS URL; the system CAs if absent | - |
//! | `jwks-token` | a bearer token for the issuer's JWKS URL | - |
//!
//! The file names match those of mounted Kubernetes secrets. A directory is first read in full
//! ([`Files`]), and then validated for a node ([`NodeFiles`]) or a client ([`CallerSecurity`]).
//!
//! Error messages never include any part of a key, secret or token.

mod certificate;
mod crl;
mod handshake;
mod identifier;
mod inherited;
mod issue;
mod node;
mod path;
mod renewal;
mod revocable;
mod secrets;
mod signed;
mod trust;
mod version1;

use std::fmt;
use std::path::{Path, PathBuf};

pub use kvstore_client::tls::caller::{
    CallerSecurity, ClientConnection, Credential, connect_as, operator_proof,
};
pub use kvstore_client::tls::dial::{
    Stream, channel_key, connect_secured, key_of, plaintext_hint, speaks_no_tls,
};
pub use kvstore_client::tls::files::{CA, CERTIFICATE, KEY, SECRET, SecurityDirError, TOKEN};
use kvstore_client::tls::files::{CommonFiles, ENCRYPTED, KeyPair, is_encrypted, read_file};
pub use kvstore_client::tls::provider;
pub use kvstore_client::tls::secrets::{secret_lines, without_byte_order_marks};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};

pub use self::certificate::{CertificateInfo, common_name, facts};
pub use self::crl::count_revocation_lists;
pub use self::handshake::ClientVerifier;
pub use self::identifier::SignedContent;
pub use self::inherited::InheritedSecurity;
pub use self::issue::{Authority, IssuedCertificate, Subject};
pub use self::node::{NodeFiles, NodeRequirements, NodeSecurity, PEER_PROTOCOL, is_of_node};
pub use self::path::describe_certificate;
pub use self::renewal::drain_lead;
pub use self::revocable::{Certified, Revocable, TrustWatch};
pub use self::secrets::{ClusterSecrets, SECRETS_MAX, read_password, weakness};
pub use self::trust::{Rejection, Trust, VerifiedChain};
pub use self::version1::is_version1;

/// Name of the file with the certificate revocation lists.
const REVOCATIONS: &str = "ca.crl";

/// Name of the file with the JWT issuer's public keys.
pub const ISSUER_KEYS: &str = "jwks.json";

/// Name of the file with the CA certificates for the JWT issuer's JWKS URL.
pub const ISSUER_CA: &str = "jwks-ca.crt";

/// Name of the file with the bearer token for the JWT issuer's JWKS URL.
pub const ISSUER_TOKEN: &str = "jwks-token";

/// A snapshot of the files in a security directory. Missing files are `None`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Files {
    common: CommonFiles,
    revocations: Option<Vec<u8>>,
    issuer_keys: Option<Vec<u8>>,
    issuer_ca: Option<Vec<u8>>,
    issuer_token: Option<Vec<u8>>,
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Files").field(&self.common.directory).finish()
    }
}

impl Files {
    /// Reads the certificates, keys and secrets in `directory`. Performs blocking I/O.
    pub fn read(directory: &Path) -> Result<Self, SecurityDirError> {
        Ok(Self {
            common: CommonFiles::read(directory)?,
            revocations: read_file(directory, REVOCATIONS)?,
            issuer_keys: read_file(directory, ISSUER_KEYS)?,
            issuer_ca: read_file(directory, ISSUER_CA)?,
            issuer_token: read_file(directory, ISSUER_TOKEN)?,
        })
    }

    /// True if `ca.crt`, `ca.crl` or `jwks.json` is now empty or missing, but had content when the directory
    /// was previously read (`before`).
    pub fn has_emptied(&self, before: &Self) -> bool {
        let files = [
            (&self.common.ca, &before.common.ca),
            (&self.revocations, &before.revocations),
            (&self.issuer_keys, &before.issuer_keys),
        ];
        files.iter().any(|(now, before)| {
            content(now.as_deref()).is_none() && content(before.as_deref()).is_some()
        })
    }

    /// Parses this process's certificate chain and private key. Returns `None` if both files are
    /// missing.
    fn identity(&self) -> Result<Option<Identity>, SecurityDirError> {
        let Some(KeyPair { chain, key }) = self.common.key_pair()? else { return Ok(None) };
        let facts = facts(&chain[0]).map_err(|why| self.file_error(CERTIFICATE, why))?;
        Ok(Some(Identity { chain, key, facts }))
    }

    /// Parses `jwks-token`. Returns `None` if the file is missing.
    fn issuer_token(&self) -> Result<Option<String>, SecurityDirError> {
        let Some(file) = &self.issuer_token else { return Ok(None) };
        let lines = secret_lines(file).map_err(|why| self.file_error(ISSUER_TOKEN, why))?;

        match &lines[..] {
            [(_, token)] if token.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Ok(Some(token.clone()))
            }
            _ => Err(self.file_error(
                ISSUER_TOKEN,
                "must contain a single token of printable ASCII characters",
            )),
        }
    }

    fn file_error(&self, name: &str, why: impl fmt::Display) -> SecurityDirError {
        self.common.file_error(name, why)
    }

    /// Describes this process's certificate. Returns `None` if there is none.
    pub fn certificate(&self) -> Result<Option<CertificateInfo>, SecurityDirError> {
        Ok(self.identity()?.map(|identity| identity.facts))
    }

    /// Describes all certificates, each with the path of its file.
    pub fn inspect(&self) -> Result<Vec<(PathBuf, CertificateInfo)>, SecurityDirError> {
        let mut found = Vec::new();
        if let Some(pem) = content(self.common.ca.as_deref()) {
            for certificate in self.common.certificates(CA, pem)? {
                let facts = facts(&certificate).map_err(|why| self.file_error(CA, why))?;
                found.push((self.common.directory.join(CA), facts));
            }
        }
        let own = self.certificate()?;
        found.extend(own.map(|facts| (self.common.directory.join(CERTIFICATE), facts)));
        Ok(found)
    }
}

/// Returns the bytes of a file, or `None` if it is missing or has only whitespace and a byte order mark.
fn content(file: Option<&[u8]>) -> Option<&[u8]> {
    let text = file.map(|bytes| bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes));
    text.filter(|bytes| !bytes.trim_ascii().is_empty())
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
