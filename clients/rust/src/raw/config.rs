//! Creates clients, and clones with their own timeout, deadline or headers.

use std::env;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};

use super::hook::{Hook, TRACE_HEADERS};
use super::peer::Peer;
use super::request_ids::RequestIds;
use super::router::{EPOCH_HEADER, Router};
use super::{Client, Failure, Shared, failover};
use crate::Endpoint;
use crate::tls::{CallerSecurity, SecuritySource};

/// How long a call retries if no endpoint accepts a connection. The call fails within a second, but
/// survives a quick restart.
const UNREACHABLE_MAX: Duration = Duration::from_millis(900);

/// Longer timeouts are shortened to this, so that `Duration::MAX` does not overflow a deadline.
const TIMEOUT_MAX: Duration = Duration::from_hours(10 * 365 * 24);

/// Headers that the transport sets or that HTTP/2 forbids, besides those that start with `grpc-`.
const RESERVED_HEADERS: [&str; 12] = [
    "authorization",
    "connection",
    "content-length",
    "content-type",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
    "user-agent",
    EPOCH_HEADER,
];

/// The settings of the typed client's transport.
#[derive(Clone)]
pub(crate) struct Config {
    /// If empty, `KVSTORE_ENDPOINTS` or else the default endpoint.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) timeout: Duration,
    /// If `None`, `KVSTORE_SECURITY_DIR`.
    pub(crate) security_dir: Option<PathBuf>,
    /// A token that replaces the credential in the security directory.
    pub(crate) token: Option<String>,
    /// Whether calls go directly to the replicas of their shard.
    pub(crate) routing: bool,
    /// Whether small calls share a stream.
    pub(crate) pipelining: bool,
    pub(crate) hook: Option<Hook>,
    /// Whether the environment variables above apply.
    pub(crate) reads_environment: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            timeout: Client::TIMEOUT,
            security_dir: None,
            token: None,
            routing: true,
            pipelining: true,
            hook: None,
            reads_environment: true,
        }
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

impl Shared {
    fn new(endpoints: Vec<Endpoint>, security: SecuritySource, routing: bool) -> Arc<Self> {
        assert!(!endpoints.is_empty(), "a client needs at least one endpoint");
        // The ring's addresses have no scheme, so routing needs endpoints that agree on TLS.
        let uses_tls = endpoints[0].is_secure();
        let routing = routing && endpoints.iter().all(|endpoint| endpoint.is_secure() == uses_tls);
        Arc::new(Self {
            peers: endpoints.into_iter().map(Peer::new).collect(),
            turn: AtomicUsize::new(0),
            request_ids: RequestIds::default(),
            security,
            router: routing.then(|| Router::new(uses_tls)),
            hedging_resumes: parking_lot::Mutex::default(),
            lock_ttl: AtomicU32::new(0),
            received_bytes: Arc::default(),
            closed: CancellationToken::new(),
        })
    }
}

impl Client {
    /// Default timeout of a call, including all retries.
    pub const TIMEOUT: Duration = Duration::from_secs(5);

    /// Creates a client for the nodes at `endpoints`, which must not be empty. Connects lazily on
    /// the first call, contacts no other nodes, and sends every call as its own RPC.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>, timeout: Duration) -> Self {
        let endpoints = endpoints.into_iter().collect();
        Self::over(Shared::new(endpoints, SecuritySource::Fixed(None), false), timeout)
    }

    fn over(shared: Arc<Shared>, timeout: Duration) -> Self {
        let timeout = timeout.min(TIMEOUT_MAX);
        Self {
            shared,
            timeout,
            deadline: None,
            connects_within: None,
            first_limit: failover::FIRST_LIMIT_MAX,
            headers: None,
            hook: None,
            window: None,
            is_elastic: false,
            pipelines: false,
        }
    }

    /// Validates `config`, and reads the security directory. Needs no runtime.
    pub(crate) fn from_config(config: Config) -> Result<Self, Failure> {
        let Config {
            mut endpoints,
            timeout,
            security_dir,
            token,
            routing,
            pipelining,
            hook,
            reads_environment,
        } = config;
        let variable =
            |name| env::var_os(name).filter(|value| reads_environment && !value.is_empty());
        let security_dir =
            security_dir.or_else(|| variable("KVSTORE_SECURITY_DIR").map(Into::into));
        if endpoints.is_empty() {
            let default =
                if security_dir.is_some() { Endpoint::DEFAULT_SECURE } else { Endpoint::DEFAULT };
            let list = variable("KVSTORE_ENDPOINTS").unwrap_or_else(|| default.into());
            let parsed: Result<_, _> = list.to_string_lossy().split(',').map(str::parse).collect();
            endpoints = parsed.map_err(|why| invalid(format!("KVSTORE_ENDPOINTS: {why}")))?;
        }
        if let Some(token) = &token
            && (token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            return Err(invalid(
                "the token must consist of printable ASCII characters, without spaces",
            ));
        }
        if security_dir.is_some() || token.is_some() {
            endpoints = endpoints.into_iter().map(Endpoint::secured_by_default).collect();
        }
        let (source, security) = if let Some(directory) = security_dir {
            SecuritySource::open(&directory, token).map_err(invalid)?
        } else {
            let security =
                CallerSecurity::of_token(token, endpoints.iter().any(Endpoint::is_secure));
            let security = Arc::new(
                security
                    .map_err(|why| invalid(format!("a security directory with ca.crt {why}")))?,
            );
            (SecuritySource::Fixed(Some(Arc::clone(&security))), security)
        };
        for endpoint in &endpoints {
            security.check_private(endpoint).map_err(invalid)?;
        }
        let client = Self::over(Shared::new(endpoints, source, routing), timeout);
        Ok(Self { pipelines: pipelining, hook, ..client.connects_within(UNREACHABLE_MAX) })
    }

    /// Authenticates with the credential in `security`. Endpoints without a scheme use TLS, and their
    /// nodes must present a certificate signed by one of its CAs. `http://` reaches only loopback.
    /// The result shares nothing with earlier clones.
    #[must_use]
    pub fn secured(self, security: &CallerSecurity) -> Self {
        self.with_security(security, SecuritySource::Fixed(Some(Arc::new(security.clone()))))
    }

    /// Like [`Self::secured`], but also reloads the directory from which `security` was read, so
    /// that a renewed certificate or token takes effect within a second.
    #[must_use]
    pub fn secured_with_reload(self, security: &CallerSecurity) -> Self {
        self.with_security(security, SecuritySource::reloading(Arc::new(security.clone())))
    }

    fn with_security(self, security: &CallerSecurity, source: SecuritySource) -> Self {
        let peers = self.shared.peers.iter();
        let endpoints = peers.map(|peer| security.resolve(peer.endpoint.clone())).collect();
        Self { shared: Shared::new(endpoints, source, self.shared.router.is_some()), ..self }
    }

    /// Fails calls early if no endpoint accepts a connection within the given time. Every endpoint
    /// is still tried at least once.
    #[must_use]
    pub fn connects_within(self, limit: Duration) -> Self {
        Self { connects_within: Some(limit), ..self }
    }

    /// Returns the timeout of a call, including all retries.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns a clone whose calls have another timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(TIMEOUT_MAX), is_elastic: false, ..self.clone() }
    }

    /// Returns a clone whose calls end at `deadline` at the latest, including calls that otherwise
    /// have no deadline. It does not end streams that are already open.
    #[must_use]
    pub fn with_deadline(&self, deadline: Instant) -> Self {
        Self {
            deadline: Some(self.deadline.map_or(deadline, |own| own.min(deadline))),
            is_elastic: false,
            ..self.clone()
        }
    }

    /// Returns a clone that sends a header, such as `traceparent`, with every attempt. Fails if the
    /// header is not valid gRPC text metadata, or is reserved for the transport.
    pub fn with_header(&self, name: &str, value: &str) -> Result<Self, Failure> {
        let key = AsciiMetadataKey::from_bytes(name.as_bytes())
            .map_err(|_| invalid(format!("{name:?} is not a valid name for a text header")))?;
        if key.as_str().starts_with("grpc-") || RESERVED_HEADERS.contains(&key.as_str()) {
            return Err(invalid(format!("the header {key} is reserved for the transport")));
        }
        let value =
            AsciiMetadataValue::try_from(value).ok().filter(|_| value.is_ascii()).ok_or_else(
                || invalid(format!("the value of the header {key} is not printable ASCII")),
            )?;
        let mut client = self.clone();
        // A call on a stream can carry no other header.
        client.pipelines &= TRACE_HEADERS.contains(&key.as_str());
        Arc::make_mut(client.headers.get_or_insert_default()).insert(key, value);
        Ok(client)
    }

    /// Closes this client and all its clones. Their calls and streams fail with `CLIENT_CLOSED`, or
    /// with `OUTCOME_UNKNOWN` for a write in flight. Dropping the last clone also closes the
    /// connections.
    pub fn close(&self) {
        self.shared.closed.cancel();
    }

    /// True once [`Self::close`] has been called.
    pub fn is_closed(&self) -> bool {
        self.shared.closed.is_cancelled()
    }

    /// Waits until [`Self::close`] is called.
    pub async fn closed(&self) {
        self.shared.closed.cancelled().await;
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints: Vec<_> = self.shared.peers.iter().map(|peer| peer.endpoint.url()).collect();
        f.debug_struct("Client")
            .field("endpoints", &endpoints)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

fn invalid(message: impl fmt::Display) -> Failure {
    Failure::new(Code::InvalidArgument, "INVALID_ARGUMENT", message.to_string(), false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the URL to which a client with `token` connects for `endpoint`.
    fn resolved(endpoint: &str, token: Option<&str>) -> Result<String, Failure> {
        let client = Client::from_config(Config {
            endpoints: vec![endpoint.parse().expect("a valid endpoint")],
            token: token.map(str::to_owned),
            reads_environment: false,
            ..Config::default()
        })?;
        Ok(client.shared.peers[0].endpoint.url())
    }

    #[test]
    fn credentials_select_tls_and_forbid_plaintext_to_other_hosts() {
        for (endpoint, token, url) in [
            ("kv.invalid:1", None, "http://kv.invalid:1"),
            ("kv.invalid:1", Some("kvt_a"), "https://kv.invalid:1"),
            ("127.0.0.1:1", Some("kvt_a"), "https://127.0.0.1:1"),
            ("http://127.0.0.1:1", Some("kvt_a"), "http://127.0.0.1:1"),
        ] {
            assert_eq!(resolved(endpoint, token).expect(endpoint), url);
        }

        let error = resolved("http://kv.invalid:1", Some("kvt_a")).expect_err("plaintext");
        assert!(error.to_string().contains("use https://kv.invalid:1"), "{error}");
    }
}
