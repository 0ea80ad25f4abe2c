//! The security of a caller: the CAs of the nodes, and the credential that the caller shows.
//!
//! A caller shows its token. Without one it proves the cluster's secret and is the operator.
//! Without both its certificate tells who it is.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, Mac as _};
use rustls::{ClientConfig, RootCertStore};
use sha2::Sha256;
use tokio::net::TcpStream;
use tokio_util::either::Either;

use super::{CA, Files, SecurityDirError, Stream, TOKEN, connect_secured, key_of, provider};
use crate::net::endpoint::{Endpoint, connect};

/// The protocol of the public API in TLS (ALPN).
const PROTOCOL: &[u8] = b"h2";

/// The credential that goes with each request.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    /// A bearer token.
    Token(String),
    /// The cluster's secret, which is proven and never sent.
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
    /// The value of the header `authorization` over a connection with the key `channel`. `None` if
    /// the credential cannot be shown there.
    pub fn authorization(&self, channel: Option<&[u8; 32]>) -> Option<String> {
        match self {
            Self::Token(token) => Some(format!("Bearer {token}")),
            Self::Operator(secret) => Some(format!("Bearer {}", operator_proof(secret, channel?))),
        }
    }
}

/// The operator's proof: HMAC-SHA256 of a channel's key. It holds on that connection only.
pub fn operator_proof(secret: &str, channel: &[u8; 32]) -> String {
    let mut mac =
        Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("a key may have any length");
    mac.update(channel);
    format!("kvo_{}", URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes()))
}

/// The security of a caller. Clones share it.
#[derive(Debug, Clone)]
pub struct CallerSecurity {
    client: Arc<ClientConfig>,
    /// The text of `ca.crt`, if there is one.
    authorities: Option<Arc<[u8]>>,
    credential: Option<Credential>,
}

impl CallerSecurity {
    /// Reads the security directory of a caller, or of a node whose operator calls. Blocks.
    pub fn read(directory: &Path) -> Result<Self, SecurityDirError> {
        let files = Files::read(directory)?;
        let roots = match files.authorities()? {
            Some(roots) => roots,
            None => system_authorities().map_err(|why| files.unfit(CA, why))?,
        };
        let token = files.text(TOKEN, files.token.as_deref())?.trim();
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(files.unfit(TOKEN, "has more than one word, or is no token"));
        }
        let credential = if token.is_empty() {
            files.secrets()?.into_iter().next().map(Credential::Operator)
        } else {
            Some(Credential::Token(token.to_owned()))
        };
        let builder = builder(roots);
        let client = match files.identity()? {
            // A wrong credential is refused, so only the one that counts is shown.
            Some(identity) if credential.is_none() => {
                builder.with_client_auth_cert(identity.chain, identity.key)
            }
            _ => Ok(builder.with_no_client_auth()),
        };
        let client = client.map_err(|error| files.unfit(super::CERTIFICATE, error))?;
        let authorities = files.ca.as_deref().map(Arc::from);
        Ok(Self { client: offering(client), authorities, credential })
    }

    /// The security of a caller without a directory: nodes need a certificate of a CA that this
    /// system knows. Blocks.
    ///
    /// # Errors
    ///
    /// When the system has no such list.
    pub fn of_system() -> Result<Self, String> {
        let client = builder(system_authorities()?).with_no_client_auth();
        Ok(Self { client: offering(client), authorities: None, credential: None })
    }

    /// The text of the directory's `ca.crt`; `None` if the system's CAs count.
    pub fn authorities(&self) -> Option<&[u8]> {
        self.authorities.as_deref()
    }

    /// The configuration of outgoing connections.
    pub fn client(&self) -> &Arc<ClientConfig> {
        &self.client
    }

    /// The value of the header `authorization` for requests to `endpoint`, over a connection with
    /// the key `channel`. `None` if the certificate says all, or if others could read the
    /// credential.
    pub fn authorization(&self, endpoint: &Endpoint, channel: Option<&[u8; 32]>) -> Option<String> {
        let is_private = endpoint.is_secure() || endpoint.is_loopback();
        self.credential.as_ref().filter(|_| is_private)?.authorization(channel)
    }
}

/// An open connection of a caller.
pub struct ClientConnection {
    /// The connection, over TLS to `https://`.
    pub stream: Either<TcpStream, Box<Stream>>,
    /// The value of the header `authorization` for its requests.
    pub authorization: Option<String>,
}

/// Connects to `endpoint` as the caller that `security` describes.
///
/// # Errors
///
/// That of the operating system, or the reason why one side refused the other.
pub async fn connect_as(
    endpoint: &Endpoint,
    security: Option<&CallerSecurity>,
) -> io::Result<ClientConnection> {
    let (stream, channel) = if endpoint.is_secure() {
        let client = match security {
            Some(security) => Arc::clone(&security.client),
            None => CallerSecurity::of_system().map_err(io::Error::other)?.client,
        };
        let stream = connect_secured(endpoint, &client).await?;
        let channel = key_of(&stream);
        (Either::Right(stream), channel)
    } else {
        (Either::Left(connect(endpoint).await?), None)
    };
    let authorization =
        security.and_then(|security| security.authorization(endpoint, channel.as_ref()));
    Ok(ClientConnection { stream, authorization })
}

fn builder(
    roots: Arc<RootCertStore>,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    ClientConfig::builder_with_provider(Arc::clone(provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider has suites for both versions")
        .with_root_certificates(roots)
}

fn offering(mut client: ClientConfig) -> Arc<ClientConfig> {
    client.alpn_protocols = vec![PROTOCOL.to_vec()];
    Arc::new(client)
}

/// The CAs that this system knows.
fn system_authorities() -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err("is missing, and this system has no list of CAs".to_owned());
    }
    Ok(Arc::new(roots))
}
