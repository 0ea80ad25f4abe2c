//! Opens connections to etcd, with its TLS and its password authentication.

use std::env;
use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvstore_net::proto::etcd::etcdserverpb::AuthenticateRequest;
use kvstore_net::proto::etcd::etcdserverpb::auth_client::AuthClient;
use kvstore_net::tls::{connect_secured, plaintext_hint, read_password};
use kvstore_net::{self as net, Endpoint, KeepAlive};
use rustls::ClientConfig;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::tls::{SourceTls, TlsFiles, unusable};
use crate::error::{Error, Result};

/// The variable from which etcdctl reads the password too.
const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";

/// By default, etcd closes a connection that pings while idle, or more often than every 5 s.
const KEEP_ALIVE: KeepAlive = KeepAlive {
    interval: Duration::from_secs(10),
    timeout: Duration::from_secs(10),
    while_idle: false,
};

/// Options for connecting to etcd.
#[derive(clap::Args)]
pub(super) struct SourceArgs {
    /// Client URL of an etcd member; may be repeated to fail over to the next member. With
    /// --from-cacert or --from-user, HOST:PORT uses TLS
    #[arg(long, value_name = "URL", value_delimiter = ',', required_unless_present_any = ["give_up", "from_snapshot"])]
    from: Vec<Endpoint>,
    /// CA certificates that verify etcd; defaults to the system's
    #[arg(long = "from-cacert", value_name = "FILE")]
    authorities: Option<PathBuf>,
    /// Client certificate to present to etcd
    #[arg(long = "from-cert", value_name = "FILE", requires_all = ["key", "authorities"])]
    certificate: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long = "from-key", value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    /// etcd user who may read all keys; migrating users needs the role root
    #[arg(long = "from-user", value_name = "NAME")]
    user: Option<String>,
    /// File with the user's password; defaults to the variable ETCDCTL_PASSWORD
    #[arg(long = "from-password-file", value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
}

/// The members of etcd, and the credentials for them.
pub(super) struct Dialer {
    pub(super) endpoints: Vec<Endpoint>,
    /// Present if an endpoint uses TLS.
    tls: Option<SourceTls>,
    login: Option<AuthenticateRequest>,
}

/// An authenticated connection to one member.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl SourceArgs {
    /// Reads the files that the options name.
    pub(super) fn dialer(&self) -> Result<Dialer> {
        let mut endpoints = self.from.clone();
        if self.authorities.is_some() || self.user.is_some() {
            endpoints = endpoints.into_iter().map(Endpoint::secured_by_default).collect();
        }

        let uses_tls = endpoints.iter().any(Endpoint::is_secure);
        if !uses_tls && self.authorities.is_some() {
            return Err(Error::Usage(
                "--from-cacert would have no effect: no --from address uses TLS; write the address as https://HOST:PORT".to_owned(),
            ));
        }
        let mut exposed = endpoints.iter().filter(|endpoint| !endpoint.is_private());
        if let Some(endpoint) = exposed.next().filter(|_| self.authorities.is_some()) {
            return Err(Error::Usage(format!(
                "--from-cacert is set, but {} would be read unencrypted; use https://{endpoint}",
                endpoint.url()
            )));
        }

        let tls = uses_tls.then(|| self.tls()).transpose()?;
        let login = self.user.as_deref().map(|user| self.login(user)).transpose()?;
        Ok(Dialer { endpoints, tls, login })
    }

    fn tls(&self) -> Result<SourceTls> {
        let Self { authorities, certificate, key, .. } = self;
        let files = TlsFiles::open(authorities.as_deref(), certificate.as_deref(), key.as_deref())?;
        SourceTls::new(files)
    }

    fn login(&self, user: &str) -> Result<AuthenticateRequest> {
        let password = match &self.password_file {
            Some(file) => {
                let opened = File::open(file).map_err(|error| unusable(file, error))?;
                read_password(BufReader::new(opened)).map_err(|why| unusable(file, why))?
            }
            None => env::var(PASSWORD_VARIABLE).unwrap_or_default(),
        };

        if password.is_empty() {
            return Err(Error::Usage(format!(
                "--from-user needs a password; put it into --from-password-file or {PASSWORD_VARIABLE}"
            )));
        }
        Ok(AuthenticateRequest { name: user.to_owned(), password })
    }
}

impl Dialer {
    /// Returns the configuration for a new connection, if an endpoint uses TLS.
    pub(super) fn tls_config(&self) -> Option<Arc<ClientConfig>> {
        self.tls.as_ref().map(SourceTls::current)
    }

    /// Connects to `endpoint`, and obtains a token if there is a user.
    pub(super) async fn dial(&self, endpoint: &Endpoint) -> Result<Session, Status> {
        let channel = self.open(endpoint).await.map_err(Status::unavailable)?;
        let Some(login) = self.login.clone() else { return Ok(Session { channel, token: None }) };

        let token = AuthClient::new(channel.clone()).authenticate(login).await?.into_inner().token;
        let token = token.parse().map_err(|_| Status::data_loss("the token is malformed"))?;
        Ok(Session { channel, token: Some(token) })
    }

    async fn open(&self, endpoint: &Endpoint) -> Result<Channel, String> {
        let Some(tls) = self.tls_config().filter(|_| endpoint.is_secure()) else {
            return net::open(endpoint, KEEP_ALIVE).await;
        };

        let stream = connect_secured(endpoint, &tls).await.map_err(|error| {
            plaintext_hint(&error).map_or_else(|| error.to_string(), str::to_owned)
        })?;
        net::open_over(endpoint, KEEP_ALIVE, stream).await
    }
}

impl Session {
    /// Returns whether etcd has issued a JWT, or `None` without a login.
    pub(super) fn has_signed_token(&self) -> Option<bool> {
        // A JWT starts with `{"` in Base64.
        let token = self.token.as_ref()?.to_str().ok()?;
        Some(token.starts_with("eyJ") && token.split('.').count() == 3)
    }

    /// Wraps a message. The request fails on a member without a leader, instead of waiting there.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}
