//! The client and its configuration.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::request::{Call, TIMEOUT_MAX};
use super::{CallTrace, Error, Result};
use crate::proto::v1 as pb;
use crate::raw;

/// A client of one cluster. Clones are cheap and share their connections.
///
/// Most methods return a builder, which sends its request when it is awaited. Dropping the future
/// cancels the call, but a cancelled write may still be applied.
///
/// Calls need a Tokio runtime. Several runtimes can share a client, but a stream, session, cache or
/// lease depends on the runtime that opened it.
#[derive(Debug, Clone)]
pub struct Client {
    pub(super) raw: raw::Client,
}

impl Client {
    /// Returns a builder, whose defaults come from the environment.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Creates a client from `KVSTORE_ENDPOINTS` and `KVSTORE_SECURITY_DIR`. The default endpoint is
    /// `127.0.0.1:9090`.
    pub fn from_env() -> Result<Self> {
        Self::builder().build()
    }

    /// Returns a clone whose calls have another timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { raw: self.raw.with_timeout(timeout.min(TIMEOUT_MAX)) }
    }

    /// Returns a clone that adds a header, such as `traceparent`, to its calls. With a header other
    /// than `traceparent` and `tracestate`, each call is an RPC of its own, which costs more.
    pub fn with_header(&self, name: &str, value: &str) -> Result<Self> {
        Ok(Self { raw: self.raw.with_header(name, value)? })
    }

    /// Returns the statistics of the responding node.
    pub async fn stats(&self) -> Result<pb::StatsResponse> {
        Ok(self.raw.stats(pb::StatsRequest {}).await?)
    }

    /// Closes this client and all its clones. Their calls, streams and caches then fail, and their
    /// leases expire. Dropping all clones and handles closes the connections too.
    pub fn close(&self) {
        self.raw.close();
    }

    /// Returns the underlying client, which takes protobuf messages and has the admin API.
    pub fn raw(&self) -> &raw::Client {
        &self.raw
    }

    pub(super) fn call(&self) -> Call {
        Call::new(self.raw.clone())
    }
}

/// Configures a [`Client`].
///
/// ```
/// # use std::time::Duration;
/// # use kvstore_client::Client;
/// let client = Client::builder()
///     .endpoints(["http://kv1.example:9090", "http://kv2.example:9090"])
///     .timeout(Duration::from_secs(2))
///     .build()?;
/// # Ok::<(), kvstore_client::Error>(())
/// ```
#[derive(Default)]
#[must_use]
pub struct ClientBuilder {
    endpoints: Option<Vec<String>>,
    config: raw::Config,
}

impl ClientBuilder {
    /// Returns a builder for one endpoint that takes nothing from the environment.
    pub(super) fn isolated(endpoint: &str) -> Self {
        let config = raw::Config { reads_environment: false, ..raw::Config::default() };
        Self { endpoints: Some(vec![endpoint.to_owned()]), config }
    }

    /// Sets the nodes, as `http://host:port`, `https://host:port` or `host:port`. The default is the
    /// comma-separated list in `KVSTORE_ENDPOINTS`, or else `127.0.0.1:9090`. `host:port` uses TLS if
    /// the client has a security directory or a token.
    pub fn endpoints(mut self, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.endpoints = Some(endpoints.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the timeout of each call, including its retries. The default is 5 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.config.timeout = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Sets the directory with `ca.crt` and either `token` or `tls.crt` and `tls.key`. The default is
    /// `KVSTORE_SECURITY_DIR`.
    pub fn security_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.config.security_dir = Some(directory.into());
        self
    }

    /// Authenticates with a token, which requires `https://` or loopback endpoints.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.config.token = Some(token.into());
        self
    }

    /// Sets whether calls go directly to the nodes that hold their shard. The default is true.
    pub fn routing(mut self, enabled: bool) -> Self {
        self.config.routing = enabled;
        self
    }

    /// Sets whether small calls share one stream to each node. The default is true.
    pub fn pipelining(mut self, enabled: bool) -> Self {
        self.config.pipelining = enabled;
        self
    }

    /// Sets a function that runs at the start of each call, for spans and metrics. It receives the
    /// method's name, such as `Put`, and runs in the task that awaits the call.
    ///
    /// A call includes its retries. Each page of a range is a call, and so is each operation of a
    /// session, which ends when its result is awaited. For a watch, the call ends once it is open.
    ///
    /// ```
    /// # use std::time::Instant;
    /// # use kvstore_client::{CallTrace, Client};
    /// let builder = Client::builder().call_hook(|method| {
    ///     let started = Instant::now();
    ///     CallTrace::new().on_end(move |error| println!("{method}: {:?}, {error:?}", started.elapsed()))
    /// });
    /// ```
    pub fn call_hook(
        mut self,
        hook: impl Fn(&'static str) -> CallTrace + Send + Sync + 'static,
    ) -> Self {
        self.config.hook = Some(Arc::new(move |method| hook(method).0));
        self
    }

    /// Validates the configuration and reads the security directory. Connections open on first use.
    pub fn build(mut self) -> Result<Client> {
        if self.endpoints.as_ref().is_some_and(Vec::is_empty) {
            return Err(Error::invalid("INVALID_REQUEST", "a client needs at least one endpoint"));
        }
        for (index, text) in self.endpoints.iter().flatten().enumerate() {
            // The message omits the text, because a malformed URL may contain a password.
            self.config.endpoints.push(text.parse().map_err(|cause| {
                Error::invalid(
                    "INVALID_REQUEST",
                    format!("endpoint {} is invalid: {cause}", index + 1),
                )
            })?);
        }
        Ok(Client { raw: raw::Client::from_config(self.config)? })
    }
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}
