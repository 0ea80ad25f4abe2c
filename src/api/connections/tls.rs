//! TLS for both ports, configured from the node's security directory.
//!
//! * The first byte of a connection distinguishes TLS from plaintext. Plaintext is always accepted
//!   from loopback addresses, and from other addresses only if `kvstore.security.required` is
//!   false.
//! * Peers negotiate the ALPN protocol `kvstore-peer`, which gives access only to the peer service.
//! * The directory is reloaded every few seconds and on SIGHUP. Changed files are validated
//!   together and then used for new connections. If any file is invalid, the old ones stay in use.
//! * A file that goes missing or is truncated never widens access, not even after a restart: see
//!   [`InheritedSecurity`].
//! * Removing a CA or revoking a certificate also closes the open connections that depend on it.
//!
//! Readiness does not depend on certificates, because their expiry would take all nodes out of
//! service at once.

mod expiry;
mod issuers;
mod jwks;
mod key_source;
#[cfg(test)]
mod node_tests;
mod rejections;
#[cfg(test)]
mod reload_tests;
mod saved_state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use kvstore_config::{ClientCertificates, NodeSettings};
use kvstore_core::access::{
    Access, COMMON_NAME_PREFIX, Certificate, Connection, LastToken, Secrets,
};
use kvstore_core::telemetry::Metrics;
use kvstore_core::telemetry::registration::{int_gauge, int_gauges};
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::peers::TlsInfo;
use kvstore_net::tls::{
    CA, CERTIFICATE, ClientVerifier, ClusterSecrets, Files, ISSUER_CA, ISSUER_KEYS, ISSUER_TOKEN,
    InheritedSecurity, KEY, NodeFiles, NodeRequirements, NodeSecurity, PEER_PROTOCOL, Revocable,
    SECRET, SecurityDirError, Trust, TrustWatch, channel_key, common_name, facts,
};
use kvstore_storage::util::time::{Clock, SystemClock, Timestamp};
use parking_lot::Mutex;
use prometheus::{IntGauge, IntGaugeVec};
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use self::expiry::{ExpiryNotice, Urgency};
use self::jwks::KeyFetcher;
use self::key_source::KeySource;
use self::rejections::RejectionLog;
use self::saved_state::SavedState;
use super::connection::close_lingering;
use crate::{CertificateExpiry, ClientCertificate, certificate_id};

/// Timeout for a connection's first byte and TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// How often the directory is polled. File notifications are not used, because mounted files are
/// replaced by swapping symlinks, which produces no event for the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Delay before invalid security files are read again. The files may have been invalid only because
/// they were still being copied.
const RELOAD_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a peer connection may outlive its certificate. The peer normally replaces it earlier.
const PEER_GRACE: Duration = Duration::from_secs(10);

/// The first byte of a TLS connection: a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// The first two bytes of the HTTP/2 preface, `PRI`. They identify HTTP/2, because no supported
/// HTTP/1.1 method begins with `PR`.
const HTTP2_PREFACE: &[u8] = b"PR";

/// The response to plaintext HTTP/1.1 from another machine.
const USE_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 43\r\nconnection: close\r\n\r\nthis port speaks TLS; begin with https://\r\n";

/// The response to plaintext HTTP/2 from another machine: empty SETTINGS, then GOAWAY with
/// INADEQUATE_SECURITY.
const GO_AWAY: &[u8] = b"\0\0\0\x04\0\0\0\0\0\0\0\x31\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0cthis port speaks TLS; begin with https://";

/// A plaintext or TLS connection. The TLS state is boxed, because it is large and would otherwise
/// increase the size of plaintext connections.
pub(super) type Stream = Either<TcpStream, Box<Revocable<TlsStream<TcpStream>>>>;

/// Information about an accepted connection.
#[derive(Debug, Clone)]
pub(super) struct AcceptedStream {
    pub(super) is_tls: bool,
    pub(super) connection: Arc<Connection>,
    pub(super) kind: Kind,
    /// `None` if the remote end has no certificate and needs none.
    pub(super) certificate: Option<ClientCertificate>,
}

/// The kind of process at the other end.
#[derive(Debug, Clone)]
pub(super) enum Kind {
    /// A client, over TLS or from this machine.
    Caller,
    /// A client or a peer, without TLS.
    Anybody,
    /// A peer over TLS.
    Peer(TlsInfo),
}

/// The TLS state of both ports.
pub struct Tls {
    security: Arc<NodeSecurity>,
    directory: PathBuf,
    key_source: KeySource,
    /// The fetcher of the JWT issuer's keys, if they come from a URL. [`Self::authenticate`]
    /// creates the fetcher, and [`Self::watch`] takes and runs it.
    fetcher: Mutex<Option<KeyFetcher>>,
    ports: ArcSwap<Ports>,
    watched: Mutex<DirectoryWatch>,
    gauges: Gauges,
    rejections: RejectionLog,
    requires_certificates: bool,
    /// The longest time for which a call can run.
    deadline_max: Duration,
}

/// The TLS configurations of both ports, built from one load of the security directory.
struct Ports {
    http: Arc<ServerConfig>,
    grpc: Arc<ServerConfig>,
}

impl Ports {
    fn new(files: &NodeFiles) -> Result<Self, String> {
        Ok(Self {
            http: Arc::new(files.server(&[b"h2", b"http/1.1"])?),
            grpc: Arc::new(files.server(&[b"h2", PEER_PROTOCOL])?),
        })
    }
}

/// The state of directory polling.
struct DirectoryWatch {
    /// The files in use.
    used: Files,
    /// The error from the last reload of the security directory, if that reload failed.
    unfit: Option<SecurityDirError>,
    is_reported: bool,
    /// True if the last poll found `ca.crt` or `jwks.json` emptied.
    was_emptied: bool,
    /// The last expiry warning for each file.
    warned: BTreeMap<&'static str, ExpiryNotice>,
    /// The defects of the secrets and the lists that have been logged.
    logged_defects: Vec<String>,
    saved: SavedState,
}

struct Gauges {
    reload_failed: IntGauge,
    fetch_failed: IntGauge,
    ends: IntGaugeVec,
}

impl Gauges {
    fn new(metrics: &Metrics) -> Self {
        let help = "1 while the files in kvstore.security.dir are invalid and the previous ones remain in use";
        let reload_failed = int_gauge(metrics, "kvstore_security_reload_failed", help);
        let help = "Expiry time of the certificates in a file in kvstore.security.dir";
        let ends =
            int_gauges(metrics, "kvstore_certificate_end_timestamp_seconds", help, &["file"]);
        let help =
            "1 while the JWT issuer's keys cannot be fetched from kvstore.security.jwt.jwks-url";
        let fetch_failed = int_gauge(metrics, "kvstore_jwks_fetch_failed", help);
        Self { reload_failed, fetch_failed, ends }
    }
}

impl AcceptedStream {
    /// A connection to a node without security.
    pub(super) fn open(address: SocketAddr) -> Self {
        let connection = Connection {
            address,
            is_guarded: false,
            channel: None,
            certificate: None,
            last_token: LastToken::default(),
        };
        Self {
            is_tls: false,
            connection: Arc::new(connection),
            kind: Kind::Anybody,
            certificate: None,
        }
    }

    /// True if the remote end negotiated the peer protocol.
    pub(super) const fn is_peer(&self) -> bool {
        matches!(self.kind, Kind::Peer(_))
    }
}

impl Tls {
    /// Loads the security directory of `settings`, or returns `None` if none is configured. Performs
    /// blocking I/O.
    pub fn open(settings: &NodeSettings, metrics: &Metrics) -> Result<Option<Arc<Self>>, String> {
        let config = &settings.config;
        let Some(directory) = config.security.dir.clone() else { return Ok(None) };
        let expected = NodeRequirements {
            node: config.node.id.clone(),
            host: config.node.host.clone(),
            is_required: config.security.required,
            peer_certificates: config.security.peer_certificates,
        };
        let refuse = |why: String| format!("kvstore.security.dir: {why}");
        let opened = NodeSecurity::open(&directory, expected);
        let (security, used) = opened.map_err(|unfit| refuse(unfit.to_string()))?;
        let key_source = KeySource::new(config)?;

        let (saved, inherited) = SavedState::open(config)?;
        check_token(&security.current(), &key_source).map_err(|unfit| refuse(unfit.to_string()))?;
        let checked = check_successor(&used, &inherited, &security, &key_source);
        security.exchange(checked.map_err(|unfit| refuse(format!("{unfit}; {}", saved.remedy())))?);
        let ports = Ports::new(&security.current()).map_err(refuse)?;
        key_source
            .check(&security.current())
            .map_err(|why| refuse(format!("{}: {why}", directory.join(ISSUER_KEYS).display())))?;

        let watched = DirectoryWatch {
            used,
            unfit: None,
            is_reported: false,
            was_emptied: false,
            warned: BTreeMap::default(),
            logged_defects: Vec::new(),
            saved,
        };
        let tls = Self {
            security: Arc::new(security),
            directory,
            key_source,
            fetcher: Mutex::default(),
            ports: ArcSwap::from_pointee(ports),
            watched: Mutex::new(watched),
            gauges: Gauges::new(metrics),
            rejections: RejectionLog::default(),
            requires_certificates: config.security.client_certificates
                == ClientCertificates::Required,
            deadline_max: config.limits.deadline_max,
        };
        if tls.requires_certificates && Trust::of(&tls.security.current()).is_empty() {
            let why =
                "is missing or empty; kvstore.security.client-certificates: required needs it";
            return Err(refuse(format!("{}: {why}", tls.directory.join(CA).display())));
        }

        tls.warn_world_readable();
        tls.report_expiry(SystemClock.now());
        tls.record_files();
        Ok(Some(Arc::new(tls)))
    }

    /// Starts to save what a restart must know of the security files. The process must have locked the
    /// data directory. Performs blocking I/O.
    pub fn start_saving(&self) {
        self.watched.lock().saved.is_writable = true;
        self.record_files();
    }

    /// Returns the credentials used for connections to peers.
    pub fn security(&self) -> &Arc<NodeSecurity> {
        &self.security
    }

    /// Supplies `access` with the cluster secrets and the JWT issuer's keys, now and after every
    /// reload. Must be called only once, before [`Self::watch`].
    pub fn authenticate(&self, access: Arc<Access>) {
        if let KeySource::Url(issuer, url) = self.key_source.clone() {
            let security = Arc::clone(&self.security);
            let failed = self.gauges.fetch_failed.clone();
            *self.fetcher.lock() =
                Some(KeyFetcher::new(*url, issuer, security, Arc::clone(&access), failed));
        }

        let source = self.key_source.clone();
        self.security.listen(move |files| {
            access.trust(Secrets::new(files.secrets().iter().map(String::as_str)));
            source.install(files, &access);
        });
    }

    /// Performs the TLS handshake, if any, and identifies the remote end. Returns `None` if the
    /// connection should be dropped.
    pub(super) async fn greet(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        http1: bool,
    ) -> Option<(Stream, AcceptedStream)> {
        let greeted = timeout(HANDSHAKE_MAX, self.shake(stream, address, http1)).await;
        match greeted {
            Ok(Ok(arrived)) => arrived,
            Ok(Err(error)) => {
                tracing::debug!(%address, %error, "connection failed during setup");
                None
            }
            Err(_) => {
                tracing::debug!(%address, "timed out waiting for the first byte or the TLS handshake");
                None
            }
        }
    }

    async fn shake(
        &self,
        mut stream: TcpStream,
        address: SocketAddr,
        http1: bool,
    ) -> io::Result<Option<(Stream, AcceptedStream)>> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Ok(None);
        }

        let is_required = self.security.expected().is_required;
        if first[0] != TLS_HANDSHAKE {
            if is_required && !address.ip().to_canonical().is_loopback() {
                refuse_plain(&mut stream).await?;
                return Ok(None);
            }
            let kind = if is_required { Kind::Caller } else { Kind::Anybody };
            let connection = self.connection(address, None, None);
            let certificate = self.requires_certificates.then_some(ClientCertificate::Missing);
            let arrived = AcceptedStream { is_tls: false, connection, kind, certificate };
            return Ok(Some((Either::Left(stream), arrived)));
        }

        let trust = TrustWatch::new(&self.security);
        let verifier = ClientVerifier::new(&self.security.current());
        let ports = self.ports.load_full();
        let config = verifier.configure(if http1 { &ports.http } else { &ports.grpc });

        let record = |error: &io::Error| self.rejections.record(address, error, &verifier);
        let stream = match Box::pin(TlsAcceptor::from(config).accept(stream).into_fallible()).await
        {
            Ok(stream) => stream,
            Err((error, socket)) => {
                record(&error);
                // A TLS 1.3 client sends requests before it learns that its certificate is rejected.
                if verifier.certificate().is_some() {
                    close_lingering(socket).await;
                }
                return Err(error);
            }
        };

        let arrived = self.identify(stream.get_ref().1, &verifier, address).inspect_err(record)?;
        Ok(Some((Either::Right(Box::new(trust.guard(stream))), arrived)))
    }

    fn connection(
        &self,
        address: SocketAddr,
        channel: Option<[u8; 32]>,
        certificate: Option<Certificate>,
    ) -> Arc<Connection> {
        let is_guarded = self.security.expected().is_required;
        let last_token = LastToken::default();
        Arc::new(Connection { address, is_guarded, channel, certificate, last_token })
    }

    /// Identifies the remote end of a completed handshake.
    fn identify(
        &self,
        session: &ServerConnection,
        verifier: &ClientVerifier,
        address: SocketAddr,
    ) -> io::Result<AcceptedStream> {
        let is_peer = session.alpn_protocol() == Some(PEER_PROTOCOL);
        let channel = channel_key(session);
        let shown = verifier.certificate();
        let subject = shown.and_then(common_name).map(|name| format!("{COMMON_NAME_PREFIX}{name}"));
        let shown = shown.map(facts).transpose().map_err(io::Error::other)?;
        let kind = if is_peer {
            let key =
                channel.ok_or_else(|| io::Error::other("peer connections require TLS 1.3"))?;
            let names = shown.as_ref().map_or_default(|facts| facts.names.clone());
            Kind::Peer(TlsInfo { key, names })
        } else {
            Kind::Caller
        };

        let ends = verifier.result().and_then(Result::ok).map(|chain| chain.ends);
        let certificate = shown.zip(ends).map(|(facts, ends)| Certificate {
            made: facts.made(),
            ends,
            // The first name that is bound to a user counts, so alternative names take precedence.
            names: facts.names.into_iter().chain(subject).collect(),
        });
        let connection = self.connection(address, channel, certificate);
        if let Some(leaf) = verifier.certificate() {
            connection.set_certificate_id(certificate_id(leaf).map_err(io::Error::other)?);
        }

        let certificate = match ends {
            Some(ends) => {
                let grace = if is_peer { PEER_GRACE } else { self.deadline_max };
                let expiry = CertificateExpiry { ends, grace, imminent: CancellationToken::new() };
                Some(ClientCertificate::Verified(Arc::new(expiry)))
            }
            None => (self.requires_certificates && !is_peer).then_some(ClientCertificate::Missing),
        };
        Ok(AcceptedStream { is_tls: true, connection, kind, certificate })
    }

    /// Keeps the files and the issuer's keys up to date, until `stopping` is cancelled.
    pub async fn watch(self: Arc<Self>, stopping: CancellationToken) {
        let fetcher = self.fetcher.lock().take();
        let requested = Notify::new();
        let fetch = async {
            if let Some(fetcher) = fetcher {
                stopping.run_until_cancelled(Box::pin(fetcher.run(&requested))).await;
            }
        };
        tokio::join!(self.watch_directory(&requested, &stopping), fetch);
    }

    /// Reloads the directory periodically and on SIGHUP. Notifies `hung_up` after each SIGHUP.
    async fn watch_directory(self: &Arc<Self>, hung_up: &Notify, stopping: &CancellationToken) {
        let mut hangup = match signal(SignalKind::hangup()) {
            Ok(hangup) => hangup,
            Err(error) => {
                tracing::error!(%error, "cannot handle SIGHUP; certificates will not be reloaded");
                return;
            }
        };

        let mut wait = RELOAD_INTERVAL;
        loop {
            let is_hangup = tokio::select! {
                () = stopping.cancelled() => return,
                () = sleep(wait) => false,
                _ = hangup.recv() => true,
            };

            let this = Arc::clone(self);
            let looked = spawn_blocking(move || this.reload(SystemClock.now())).await;
            wait = if looked.unwrap_or(true) { RELOAD_INTERVAL } else { RELOAD_RETRY_DELAY };
            if is_hangup {
                hung_up.notify_one();
            }
        }
    }

    /// Reloads the directory once. Returns false if the reload should be retried soon. Performs
    /// blocking I/O.
    fn reload(&self, now: Timestamp) -> bool {
        let read = Files::read(&self.directory);
        let mut watched = self.watched.lock();

        // An empty `ca.crt` or `jwks.json` revokes all the CAs or keys that it held, but a file is
        // also briefly empty while it is overwritten. Read the file a second time before revoking
        // anything.
        let is_emptied = read.as_ref().is_ok_and(|files| files.has_emptied(&watched.used));
        let was_emptied = std::mem::replace(&mut watched.was_emptied, is_emptied);
        if is_emptied && !was_emptied {
            return false;
        }

        let is_settled =
            match read.and_then(|files| self.take(&files, now, &watched).map(|()| files)) {
                Ok(files) => {
                    if files != watched.used {
                        tracing::info!(
                            "new connections use the new files in {}",
                            self.directory.display()
                        );
                    } else if watched.is_reported {
                        tracing::info!(
                            "the files in {} are valid again and match the security files in use",
                            self.directory.display()
                        );
                    }
                    watched.used = files;
                    watched.unfit = None;
                    watched.is_reported = false;
                    watched.was_emptied = false;
                    self.gauges.reload_failed.set(0);
                    true
                }
                Err(unfit) if watched.unfit.as_ref() == Some(&unfit) => {
                    if !watched.is_reported {
                        tracing::error!("{unfit}; the node keeps using the previous files");
                        watched.is_reported = true;
                        self.gauges.reload_failed.set(1);
                    }
                    true
                }
                Err(unfit) => {
                    watched.unfit = Some(unfit);
                    watched.is_reported = false;
                    false
                }
            };
        drop(watched);

        self.report_expiry(now);
        self.record_files();
        is_settled
    }

    /// Validates and installs `files`, unless they are already in use.
    fn take(
        &self,
        files: &Files,
        now: Timestamp,
        watched: &DirectoryWatch,
    ) -> Result<(), SecurityDirError> {
        if *files == watched.used {
            return Ok(());
        }

        let inherited = InheritedSecurity::of(&self.security.current());
        let checked = check_successor(files, &inherited, &self.security, &self.key_source)?;
        check_token(&checked, &self.key_source)?;
        let facts = checked.facts();
        let issuer = self.key_source.read(&checked);
        issuer.map_err(|why| SecurityDirError { path: self.directory.join(ISSUER_KEYS), why })?;

        let unfit = |why: &str| SecurityDirError {
            path: self.directory.join(CERTIFICATE),
            why: why.into(),
        };
        if *facts != *self.security.current().facts() {
            if facts.ends <= now {
                return Err(unfit("has expired"));
            }
            if facts.begins > now {
                return Err(unfit("is not valid yet"));
            }
        }
        if self.security.expected().peer_certificates && !checked.trusts_itself(now) {
            return Err(unfit("is not signed by a CA in ca.crt, so peers would reject this node"));
        }
        // A list that revokes the certificate in use must load, so check only a new certificate.
        if self.security.expected().peer_certificates && facts != self.security.current().facts() {
            Trust::verify_own(&checked)
                .map_err(|why| unfit(&format!("would be rejected by peers: {why}")))?;
        }

        let ports = Ports::new(&checked).map_err(|why| unfit(&why))?;
        self.ports.store(Arc::new(ports));
        self.security.exchange(checked);
        Ok(())
    }

    /// Updates the expiry gauges, and warns once a day about certificates that expire soon.
    fn report_expiry(&self, now: Timestamp) {
        let files = self.security.current();
        let mut watched = self.watched.lock();
        for (file, certificate) in files.earliest() {
            let seconds = i64::try_from(certificate.ends.as_millis() / 1_000).unwrap_or(i64::MAX);
            self.gauges.ends.with_label_values(&[file]).set(seconds);

            let Some(notice) = ExpiryNotice::of(certificate, now) else { continue };
            if watched.warned.insert(file, notice) == Some(notice) {
                continue;
            }

            let path = self.directory.join(file);
            let path = path.display();
            let left = notice.time_left(now);
            match notice.urgency {
                Urgency::Warning => tracing::warn!("{path} expires in {left}; see `kvstore cert`"),
                Urgency::Error => tracing::error!("{path} expires in {left}; see `kvstore cert`"),
                Urgency::Expired => tracing::error!(
                    "{path} has expired, so clients reject this node; see `kvstore cert`"
                ),
            }
        }
    }

    /// Saves the state of the files in use, and logs their new defects.
    fn record_files(&self) {
        let files = self.security.current();
        let mut watched = self.watched.lock();
        watched.saved.save(&InheritedSecurity::of(&files));

        let mut defects = ClusterSecrets::of(&files).defects(SECRET);
        let lists = Trust::of(&files).mismatched_lists();
        defects.extend(lists.into_iter().map(|mismatch| format!("{mismatch}, and still applies")));
        for defect in defects.iter().filter(|defect| !watched.logged_defects.contains(defect)) {
            tracing::warn!("{}: {defect}", self.directory.display());
        }
        watched.logged_defects = defects;
    }

    /// Warns about world-readable secret files.
    fn warn_world_readable(&self) {
        for name in [KEY, SECRET, ISSUER_TOKEN] {
            let path = self.directory.join(name);
            if is_open(&path) {
                tracing::warn!("every user of this machine can read {}", path.display());
            }
        }
    }
}

/// Validates `files`, and compares them with the state `inherited` from the previous load.
fn check_successor(
    files: &Files,
    inherited: &InheritedSecurity,
    security: &NodeSecurity,
    key_source: &KeySource,
) -> Result<NodeFiles, SecurityDirError> {
    let checked = inherited.check(files, security.expected())?;

    let has_lost_issuer_ca =
        inherited.has_issuer_ca && !InheritedSecurity::of(&checked).has_issuer_ca;
    if has_lost_issuer_ca && matches!(key_source, KeySource::Url(..)) {
        let why = "is missing, so the node would trust every public CA for the JWKS URL; put the issuer's CA there";
        return Err(SecurityDirError { path: ISSUER_CA.into(), why: why.to_owned() });
    }
    Ok(checked)
}

/// Rejects a `jwks-token` that would be unused, or sent in plaintext.
fn check_token(files: &NodeFiles, key_source: &KeySource) -> Result<(), SecurityDirError> {
    if files.issuer_token().is_some() && !key_source.is_https() {
        let why = "is sent only over TLS; set kvstore.security.jwt.jwks-url to an https:// URL, or delete the file";
        return Err(SecurityDirError { path: ISSUER_TOKEN.into(), why: why.to_owned() });
    }
    Ok(())
}

/// True if every user can read the file at `path`.
fn is_open(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o004 != 0)
}

/// Responds to a remote plaintext client that TLS is required, and waits briefly for it to read the
/// response.
async fn refuse_plain(stream: &mut TcpStream) -> io::Result<()> {
    let mut said = [0; 2];
    stream.read_exact(&mut said).await?;
    stream.write_all(if said == HTTP2_PREFACE { GO_AWAY } else { USE_HTTPS }).await?;
    stream.shutdown().await?;
    // Drain the input, because closing with unread bytes would reset the connection and lose the
    // response.
    let mut rest = [0; 1 << 10];
    let read = async { while stream.read(&mut rest).await.is_ok_and(|bytes| bytes > 0) {} };
    let _ = timeout(Duration::from_secs(1), read).await;
    Ok(())
}
