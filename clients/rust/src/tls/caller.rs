//! Client-side security: the CAs trusted for nodes, and the client's credential.
//!
//! A client authenticates with its token if it has one. Otherwise it proves knowledge of the
//! cluster secret, which authenticates it as the operator. With neither, it uses its client
//! certificate.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use sha2::Sha256;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::either::Either;

use super::dial::{Stream, key_of, secure};
use super::files::{CA, CERTIFICATE, CommonFiles, SecurityDirError, TOKEN};
use super::provider;
use super::secrets::parse_token;
use super::validity::Validity;
use crate::endpoint::{Endpoint, connect};

/// The ALPN protocol id of the public API.
const PROTOCOL: &[u8] = b"h2";

/// The credential sent with each request.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    /// A bearer token.
    Token(String),
    /// The cluster secret. Only a proof of it is sent, never the secret itself.
    Operator(String),
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Token(_) => "Token(******)",
            Self::Operator(_) => "Operator(******)",
        })
    }
}

impl Credential {
    /// Returns the `authorization` header value for a connection with the channel binding
    /// `channel`. Returns `None` if the credential needs a channel binding and there is none.
    pub fn authorization(&self, channel: Option<&[u8; 32]>) -> Option<String> {
        match self {
            Self::Token(token) => Some(format!("Bearer {token}")),
            Self::Operator(secret) => Some(format!("Bearer {}", operator_proof(secret, channel?))),
        }
    }
}

/// Computes the proof that a client knows the cluster secret: the HMAC-SHA256 of the TLS channel
/// binding, keyed with the secret. The proof is valid only on that TLS connection.
pub fn operator_proof(secret: &str, channel: &[u8; 32]) -> String {
    let mut mac =
        Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC accepts keys of any length");
    mac.update(channel);
    format!("kvo_{}", URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes()))
}

/// A client's TLS configuration and credential. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CallerSecurity {
    client: Arc<ClientConfig>,
    /// `None` without a security directory.
    pub(super) loaded: Option<Arc<LoadedFiles>>,
    credential: Option<Credential>,
}

/// The files from which a configuration was created.
pub(super) struct LoadedFiles {
    pub(super) files: CommonFiles,
    pub(super) read_at: Instant,
    /// The certificate that the client presents, if any.
    certificate: Option<CertificateDer<'static>>,
}

impl fmt::Debug for LoadedFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadedFiles")
            .field("directory", &self.files.directory)
            .finish_non_exhaustive()
    }
}

impl CallerSecurity {
    /// Reads a client's security directory. Given a node's security directory instead, the client
    /// authenticates as the operator with the cluster secret. Performs blocking I/O.
    pub fn read(directory: &Path) -> Result<Self, SecurityDirError> {
        Self::parse(&CommonFiles::read(directory)?)
    }

    pub(super) fn parse(files: &CommonFiles) -> Result<Self, SecurityDirError> {
        let roots = match files.authorities()? {
            Some(roots) => roots,
            None => system_authorities().map_err(|why| files.file_error(CA, why))?,
        };
        let token = files.token.as_deref().map(parse_token).transpose();
        let credential = match token.map_err(|why| files.file_error(TOKEN, why))? {
            Some(Some(token)) => Some(Credential::Token(token)),
            // A user whose token was lost must not become the operator.
            Some(None) if !files.secrets()?.is_empty() => {
                let why = "is empty; delete it to authenticate as the operator with cluster-secret";
                return Err(files.file_error(TOKEN, why));
            }
            Some(None) | None => files.secrets()?.into_iter().next().map(Credential::Operator),
        };

        // The certificate accompanies another credential only on request, because a node
        // rejects a client with an invalid certificate even if its other credential is valid.
        let identity =
            files.key_pair()?.filter(|_| credential.is_none() || files.presents_certificate);
        if files.presents_certificate && identity.is_none() {
            return Err(files.file_error(CERTIFICATE, "is missing beside present-certificate"));
        }
        let certificate = identity.as_ref().map(|identity| identity.chain[0].clone());

        // Each configuration has its own TLS session cache, so a renewed certificate never resumes
        // a session of its predecessor.
        let client = match identity {
            Some(identity) => builder(roots).with_client_auth_cert(identity.chain, identity.key),
            None => Ok(builder(roots).with_no_client_auth()),
        };
        let client = client.map_err(|error| files.file_error(CERTIFICATE, error))?;

        let loaded = LoadedFiles { files: files.clone(), read_at: Instant::now(), certificate };
        Ok(Self { client: with_alpn(client), loaded: Some(Arc::new(loaded)), credential })
    }

    /// Returns the certificate that the client presents, if any.
    pub(crate) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.loaded.as_ref()?.certificate.as_ref()
    }

    /// Returns an error that names the certificate's file if the certificate has expired.
    pub(crate) fn expiry_error(&self) -> Option<SecurityDirError> {
        let Validity::Expired { seconds_ago } = Validity::of(self.certificate()?) else {
            return None;
        };
        let why = format!(
            "expired {seconds_ago} s ago; replace it and tls.key with a valid pair, for example from `kvstore cert create --renew`"
        );
        Some(self.loaded.as_ref()?.files.file_error(CERTIFICATE, why))
    }

    /// True if a reload may replace `previous` with this configuration. A file that is being
    /// replaced can be briefly empty or missing, and the client must not fall back to another
    /// identity or to the system CAs then. A valid certificate also stays until its successor is valid.
    pub(super) fn may_replace(&self, previous: &Self) -> bool {
        let is_valid = |certificate| Validity::of(certificate) == Validity::Valid;
        let keeps_certificate = match (previous.certificate(), self.certificate()) {
            (Some(old), Some(new)) => is_valid(new) || !is_valid(old),
            (Some(_), None) => self.credential.is_some(),
            (None, _) => true,
        };
        let loses_credential = matches!(
            (&previous.credential, &self.credential),
            (Some(Credential::Token(_)), Some(Credential::Operator(_))) | (Some(_), None)
        );
        let loses_authorities = previous.authorities().is_some() && self.authorities().is_none();

        keeps_certificate && !loses_credential && !loses_authorities
    }

    /// Creates the configuration for a client without a security directory. The client trusts the
    /// system CAs. Performs blocking I/O.
    ///
    /// # Errors
    ///
    /// Fails if the system has no CA certificates.
    pub fn of_system() -> Result<Self, String> {
        let client = builder(system_authorities()?).with_no_client_auth();
        Ok(Self { client: with_alpn(client), loaded: None, credential: None })
    }

    /// Creates the configuration for a client that has at most a token. Loads the system CAs only
    /// if the client `uses_tls`.
    pub(crate) fn of_token(token: Option<String>, uses_tls: bool) -> Result<Self, String> {
        let roots = if uses_tls { system_authorities()? } else { Arc::new(RootCertStore::empty()) };
        let client = with_alpn(builder(roots).with_no_client_auth());
        Ok(Self { client, loaded: None, credential: token.map(Credential::Token) })
    }

    /// True if the client has a security directory or a token, and therefore expects TLS.
    const fn expects_tls(&self) -> bool {
        self.loaded.is_some() || self.credential.is_some()
    }

    /// Returns the endpoint as this client connects to it, which for `host:port` is with TLS.
    pub fn resolve(&self, endpoint: Endpoint) -> Endpoint {
        if self.expects_tls() { endpoint.secured_by_default() } else { endpoint }
    }

    /// Checks that this client may connect to a [resolved](Self::resolve) endpoint.
    ///
    /// # Errors
    ///
    /// Fails if the client expects TLS, but its requests would cross the network in plaintext.
    pub fn check_private(&self, endpoint: &Endpoint) -> Result<(), String> {
        if endpoint.is_private() || !self.expects_tls() {
            return Ok(());
        }

        Err(format!(
            "the client has a security directory or a token, but its requests would be sent unencrypted to {}; use https://{endpoint}",
            endpoint.url()
        ))
    }

    /// The contents of `ca.crt`, or `None` if the system CAs are used.
    pub fn authorities(&self) -> Option<&[u8]> {
        self.loaded.as_ref()?.files.ca.as_deref()
    }

    /// The configuration of outgoing connections.
    pub fn client(&self) -> &Arc<ClientConfig> {
        &self.client
    }

    /// Returns the `authorization` header value for requests to `endpoint` on a connection with the
    /// channel binding `channel`. Returns `None` if the client has no credential besides its
    /// certificate, or if the credential would cross the network in plaintext.
    pub fn authorization(&self, endpoint: &Endpoint, channel: Option<&[u8; 32]>) -> Option<String> {
        self.credential.as_ref().filter(|_| endpoint.is_private())?.authorization(channel)
    }
}

/// An open client connection.
pub struct ClientConnection {
    /// The stream, which uses TLS for `https://` endpoints.
    pub stream: Either<TcpStream, Box<Stream>>,
    /// The `authorization` header value for requests on this connection.
    pub authorization: Option<String>,
}

/// Connects to `endpoint` with the client identity in `security`.
///
/// # Errors
///
/// Returns the operating system's error or the TLS handshake error.
pub async fn connect_as(
    endpoint: &Endpoint,
    security: Option<&CallerSecurity>,
) -> io::Result<ClientConnection> {
    handshake(connect(endpoint).await?, endpoint, security).await
}

/// The part of [`connect_as`] that follows the TCP connection.
pub(crate) async fn handshake(
    socket: TcpStream,
    endpoint: &Endpoint,
    security: Option<&CallerSecurity>,
) -> io::Result<ClientConnection> {
    if let Some(security) = security {
        security.check_private(endpoint).map_err(io::Error::other)?;
    }

    let (stream, channel) = if endpoint.is_secure() {
        let client = match security {
            Some(security) => Arc::clone(&security.client),
            None => CallerSecurity::of_system().map_err(io::Error::other)?.client,
        };
        let stream = secure(socket, endpoint, &client).await?;
        let channel = key_of(&stream);
        (Either::Right(stream), channel)
    } else {
        (Either::Left(socket), None)
    };
    let authorization =
        security.and_then(|security| security.authorization(endpoint, channel.as_ref()));
    Ok(ClientConnection { stream, authorization })
}

/// Starts a TLS configuration that trusts `roots`.
pub fn builder(
    roots: Arc<RootCertStore>,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    ClientConfig::builder_with_provider(Arc::clone(provider()))
        .with_safe_default_protocol_versions()
        .expect("the crypto provider has cipher suites for TLS 1.2 and 1.3")
        .with_root_certificates(roots)
}

fn with_alpn(mut client: ClientConfig) -> Arc<ClientConfig> {
    client.alpn_protocols = vec![PROTOCOL.to_vec()];
    Arc::new(client)
}

/// Loads the system's CA certificates.
pub fn system_authorities() -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err("is missing, and the system trust store has no CAs".to_owned());
    }
    Ok(Arc::new(roots))
}
