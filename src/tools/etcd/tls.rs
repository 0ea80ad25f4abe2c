//! The TLS configuration for connections to etcd, which follows renewed certificate files.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_net::tls::{CallerSecurity, provider, without_byte_order_marks};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::error::{Error, Result};
use crate::output::print_message;

/// The files of `--from-cacert`, `--from-cert` and `--from-key`.
pub(super) struct TlsFiles {
    authorities: Option<PemFile>,
    /// The certificate and its key.
    identity: Option<(PemFile, PemFile)>,
}

/// Provides the configuration for each new connection.
pub(super) struct SourceTls {
    files: TlsFiles,
    last_valid: RefCell<Arc<ClientConfig>>,
    has_warned: Cell<bool>,
}

struct PemFile {
    path: PathBuf,
    /// The contents of a pipe, which can be read only once.
    piped: Option<Vec<u8>>,
}

impl SourceTls {
    pub(super) fn new(files: TlsFiles) -> Result<Self> {
        let last_valid = RefCell::new(files.load()?);
        Ok(Self { files, last_valid, has_warned: Cell::new(false) })
    }

    /// Reads the files again. Keeps the previous configuration while the files are unusable, for
    /// example between the replacement of a certificate and of its key.
    pub(super) fn current(&self) -> Arc<ClientConfig> {
        let loaded = self.files.load();
        let has_warned = self.has_warned.replace(loaded.is_err());
        match loaded {
            Ok(config) => *self.last_valid.borrow_mut() = config,
            Err(_) if has_warned => {}
            Err(error) => print_message(&format!("warning: {error}; using the previous files")),
        }
        Arc::clone(&self.last_valid.borrow())
    }
}

impl TlsFiles {
    pub(super) fn open(
        authorities: Option<&Path>,
        certificate: Option<&Path>,
        key: Option<&Path>,
    ) -> Result<Self> {
        let open = |path: Option<&Path>| path.map(PemFile::open).transpose();
        Ok(Self { authorities: open(authorities)?, identity: open(certificate)?.zip(open(key)?) })
    }

    /// The result has an empty session cache, because a resumed session keeps the old certificate.
    fn load(&self) -> Result<Arc<ClientConfig>> {
        let Some(authorities) = &self.authorities else {
            let system = CallerSecurity::of_system()
                .map_err(|cause| Error::Usage(format!("--from-cacert {cause}")))?;
            return Ok(Arc::clone(system.client()));
        };

        let mut roots = RootCertStore::empty();
        for certificate in authorities.certificates()? {
            roots.add(certificate).map_err(|error| unusable(&authorities.path, error))?;
        }
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()
            .expect("the crypto provider has cipher suites for TLS 1.2 and 1.3")
            .with_root_certificates(roots);

        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => builder
                .with_client_auth_cert(certificate.certificates()?, key.private_key()?)
                .map_err(|error| unusable(&key.path, error))?,
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }
}

impl PemFile {
    fn open(path: &Path) -> Result<Self> {
        let mut file = Self { path: path.to_owned(), piped: None };
        if !path.is_file() {
            file.piped = Some(file.read()?);
        }
        Ok(file)
    }

    fn read(&self) -> Result<Vec<u8>> {
        if let Some(bytes) = &self.piped {
            return Ok(bytes.clone());
        }

        let bytes = fs::read(&self.path).map_err(|error| unusable(&self.path, error))?;
        without_byte_order_marks(&bytes).map_err(|why| unusable(&self.path, why))
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.read()?).collect();
        let certificates = parsed.ok().filter(|certificates| !certificates.is_empty());
        certificates.ok_or_else(|| unusable(&self.path, "it has no PEM certificates"))
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>> {
        // A parse error could quote a line of the key.
        PrivateKeyDer::from_pem_slice(&self.read()?)
            .map_err(|_| unusable(&self.path, "it has no unencrypted PEM private key"))
    }
}

pub(super) fn unusable(file: &Path, cause: impl Display) -> Error {
    Error::Usage(format!("cannot use {}: {cause}", file.display()))
}
