//! TLS on both ports, from the node's security directory.
//!
//! * The first byte of a connection tells TLS from plain. Plain connections are taken from this
//!   machine. Those from elsewhere are taken while `kvstore.security.required` is false.
//! * Nodes ask for the protocol `kvstore-peer` and reach the service for peers, and nothing else.
//! * The directory is compared with its last state every few seconds, and at SIGHUP. Its files are
//!   checked as a whole and then used for new connections. If anything is wrong, the old ones stay.
//!
//! Readiness does not depend on certificates: it would take all nodes out at once.

#[cfg(test)]
mod node_tests;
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
use parking_lot::Mutex;
use prometheus::{IntGauge, IntGaugeVec, Opts};
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::Error;
use crate::access::{Certificate, Connection, Issuer, IssuerKeys, LastToken};
use crate::config::{Config, Jwt};
use crate::net::tls::{
    CERTIFICATE, Files, ISSUER_KEYS, KEY, NodeFiles, NodeRequirements, NodeSecurity, PEER_PROTOCOL,
    SECRET, SecurityDirError, channel_key, facts,
};
use crate::peers::TlsInfo;
use crate::telemetry::Metrics;
use crate::util::time::{Clock, SystemClock, Timestamp};

/// Time for the first byte of a connection and for its handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Time between two looks at the directory. Mounted files are exchanged by links, so the system
/// reports no change of theirs.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);

/// Time before files that do not fit are looked at again. They are copied one after the other.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

const DAY: Duration = Duration::from_hours(24);

/// Days before the end of a certificate from which the log warns, and from which it reports errors.
const WARN_DAYS: u64 = 30;
const ERROR_DAYS: u64 = 7;

/// The first byte of a TLS connection: a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// The first byte of HTTP/2, `PRI`. No method of HTTP/1.1 that is served begins with `PR`.
const HTTP2_PREFACE: &[u8] = b"PR";

/// Answer to plain HTTP/1.1 from another machine.
const USE_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 43\r\nconnection: close\r\n\r\nthis port speaks TLS; begin with https://\r\n";

/// Answer to plain HTTP/2 from another machine: empty SETTINGS, then GOAWAY with
/// INADEQUATE_SECURITY.
const GO_AWAY: &[u8] = b"\0\0\0\x04\0\0\0\0\0\0\0\x31\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0cthis port speaks TLS; begin with https://";

/// A connection as the ports serve it. The state of TLS is large, and a plain connection does not
/// pay for it.
pub(super) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// A connection that may be served.
#[derive(Debug, Clone)]
pub(super) struct AcceptedStream {
    /// True if it came in on a loopback address.
    pub(super) on_loopback: bool,
    pub(super) connection: Arc<Connection>,
    pub(super) kind: Kind,
}

/// The kind of process at the other end.
#[derive(Debug, Clone)]
pub(super) enum Kind {
    /// A caller, over TLS or on this machine.
    Caller,
    /// A caller or a node, without TLS.
    Anybody,
    /// A node over TLS.
    Peer(TlsInfo),
}

/// The ports' TLS.
pub(super) struct Tls {
    security: Arc<NodeSecurity>,
    directory: PathBuf,
    jwt: Jwt,
    ports: ArcSwap<Ports>,
    watched: Mutex<DirectoryWatch>,
    gauges: Gauges,
}

/// The configurations of one state of the directory.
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

/// The last looks at the directory.
struct DirectoryWatch {
    /// The files in use.
    used: Files,
    /// The reason why the files of the last look could not be used.
    unfit: Option<SecurityDirError>,
    is_reported: bool,
    /// The end of each certificate that was warned of, with the days that were left.
    warned: BTreeMap<&'static str, u64>,
}

struct Gauges {
    reload_failed: IntGauge,
    ends: IntGaugeVec,
}

impl Gauges {
    fn new(metrics: &Metrics) -> Self {
        let named = "its metrics have names of their own";
        let help = "1 while the files in kvstore.security.dir cannot be used, and older ones are";
        let reload_failed = IntGauge::new("kvstore_security_reload_failed", help).expect(named);
        let help = "Time at which the certificates of a file in kvstore.security.dir end";
        let ends = Opts::new("kvstore_certificate_end_timestamp_seconds", help);
        let ends = IntGaugeVec::new(ends, &["file"]).expect(named);
        metrics.register(Box::new(ends.clone())).expect(named);
        metrics.register(Box::new(reload_failed.clone())).expect(named);
        Self { reload_failed, ends }
    }
}

impl AcceptedStream {
    /// A connection to a node without security.
    pub(super) fn open(address: SocketAddr, on_loopback: bool) -> Self {
        let connection = Connection {
            address,
            is_guarded: false,
            channel: None,
            certificate: None,
            last_token: LastToken::default(),
        };
        Self { on_loopback, connection: Arc::new(connection), kind: Kind::Anybody }
    }

    /// True if a node is at the other end, and has said so in TLS.
    pub(super) const fn is_peer(&self) -> bool {
        matches!(self.kind, Kind::Peer(_))
    }
}

impl Tls {
    /// Reads the directory of `config`; `None` if there is none. Blocks.
    pub(super) fn open(config: &Config, metrics: &Metrics) -> Result<Option<Arc<Self>>, Error> {
        let Some(directory) = config.security.dir.clone() else { return Ok(None) };
        let expected = NodeRequirements {
            node: config.node.id.clone(),
            host: config.node.host.clone(),
            is_required: config.security.required,
            peer_certificates: config.security.peer_certificates,
        };
        let refuse = |why: String| Error::Unsupported(format!("kvstore.security.dir: {why}"));
        let opened = NodeSecurity::open(&directory, expected);
        let (security, used) = opened.map_err(|unfit| refuse(unfit.to_string()))?;
        let ports = Ports::new(&security.current()).map_err(refuse)?;
        let jwt = config.security.jwt.clone();
        let issuer = issuer_keys(&jwt, &security.current());
        issuer
            .map_err(|why| refuse(format!("{}: {why}", directory.join(ISSUER_KEYS).display())))?;
        let watched =
            DirectoryWatch { used, unfit: None, is_reported: false, warned: BTreeMap::default() };
        let tls = Self {
            security: Arc::new(security),
            directory,
            jwt,
            ports: ArcSwap::from_pointee(ports),
            watched: Mutex::new(watched),
            gauges: Gauges::new(metrics),
        };
        tls.tell_modes();
        tls.tell_state(SystemClock.now());
        Ok(Some(Arc::new(tls)))
    }

    /// The security that connections to other nodes use.
    pub(super) fn security(&self) -> &Arc<NodeSecurity> {
        &self.security
    }

    /// Finds out who is at the other end of `stream`. `None` if the connection is not served.
    pub(super) async fn greet(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        on_loopback: bool,
        http1: bool,
    ) -> Option<(Stream, AcceptedStream)> {
        let greeted = timeout(HANDSHAKE_MAX, self.shake(stream, address, on_loopback, http1)).await;
        match greeted {
            Ok(Ok(arrived)) => arrived,
            Ok(Err(error)) => {
                tracing::debug!(%address, %error, "no TLS connection came about");
                None
            }
            Err(_) => {
                tracing::debug!(%address, "nothing was said, or no handshake ended in time");
                None
            }
        }
    }

    async fn shake(
        &self,
        mut stream: TcpStream,
        address: SocketAddr,
        on_loopback: bool,
        http1: bool,
    ) -> io::Result<Option<(Stream, AcceptedStream)>> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Ok(None);
        }
        let is_required = self.security.expected().is_required;
        let connection = |channel, certificate| {
            Arc::new(Connection {
                address,
                is_guarded: is_required,
                channel,
                certificate,
                last_token: LastToken::default(),
            })
        };
        if first[0] != TLS_HANDSHAKE {
            if is_required && !address.ip().to_canonical().is_loopback() {
                refuse_plain(&mut stream).await?;
                return Ok(None);
            }
            let kind = if is_required { Kind::Caller } else { Kind::Anybody };
            let arrived = AcceptedStream { on_loopback, connection: connection(None, None), kind };
            return Ok(Some((Either::Left(stream), arrived)));
        }
        let ports = self.ports.load_full();
        let config = if http1 { &ports.http } else { &ports.grpc };
        let stream = Box::pin(TlsAcceptor::from(Arc::clone(config)).accept(stream)).await?;
        let session = stream.get_ref().1;
        let channel = channel_key(session);
        let shown = session.peer_certificates().and_then(<[_]>::first);
        let shown = shown.map(facts).transpose().map_err(io::Error::other)?;
        let kind = if session.alpn_protocol() == Some(PEER_PROTOCOL) {
            let key = channel.ok_or_else(|| io::Error::other("nodes speak TLS 1.3"))?;
            let names = shown.as_ref().map(|facts| facts.names.clone()).unwrap_or_default();
            Kind::Peer(TlsInfo { key, names })
        } else {
            Kind::Caller
        };
        let certificate = shown.map(|facts| Certificate {
            made: facts.made(),
            ends: facts.ends,
            names: facts.names,
        });
        let arrived =
            AcceptedStream { on_loopback, connection: connection(channel, certificate), kind };
        Ok(Some((Either::Right(Box::new(stream)), arrived)))
    }

    /// Looks at the directory again and again, and uses what is new.
    pub(super) async fn watch(self: Arc<Self>, stopping: CancellationToken) {
        let mut hangup = match signal(SignalKind::hangup()) {
            Ok(hangup) => hangup,
            Err(error) => {
                tracing::error!(%error, "new certificates are not noticed");
                return;
            }
        };
        let mut wait = LOOK_INTERVAL;
        loop {
            tokio::select! {
                () = stopping.cancelled() => return,
                () = sleep(wait) => {}
                _ = hangup.recv() => {}
            }
            let this = Arc::clone(&self);
            let looked = tokio::task::spawn_blocking(move || this.look(SystemClock.now())).await;
            wait = if looked.unwrap_or(true) { LOOK_INTERVAL } else { LOOK_AGAIN };
        }
    }

    /// Looks at the directory once. False if it should be looked at again soon. Blocks.
    fn look(&self, now: Timestamp) -> bool {
        let read = Files::read(&self.directory);
        let mut watched = self.watched.lock();
        let is_settled =
            match read.and_then(|files| self.take(&files, now, &watched).map(|()| files)) {
                Ok(files) => {
                    if files != watched.used {
                        tracing::info!(
                            "new connections use the new files in {}",
                            self.directory.display()
                        );
                    } else if watched.is_reported {
                        tracing::info!("the files in {} are as before", self.directory.display());
                    }
                    (watched.used, watched.unfit, watched.is_reported) = (files, None, false);
                    self.gauges.reload_failed.set(0);
                    true
                }
                Err(unfit) if watched.unfit.as_ref() == Some(&unfit) => {
                    if !watched.is_reported {
                        tracing::error!("{unfit}; the node goes on with the files that it had");
                        watched.is_reported = true;
                        self.gauges.reload_failed.set(1);
                    }
                    true
                }
                Err(unfit) => {
                    (watched.unfit, watched.is_reported) = (Some(unfit), false);
                    false
                }
            };
        drop(watched);
        self.tell_state(now);
        is_settled
    }

    /// Checks `files` and uses them, unless they are in use.
    fn take(
        &self,
        files: &Files,
        now: Timestamp,
        watched: &DirectoryWatch,
    ) -> Result<(), SecurityDirError> {
        if *files == watched.used {
            return Ok(());
        }
        let checked = NodeFiles::check(files, self.security.expected())?;
        let facts = checked.facts();
        let issuer = issuer_keys(&self.jwt, &checked);
        issuer.map_err(|why| SecurityDirError { path: self.directory.join(ISSUER_KEYS), why })?;
        let unfit = |why: &str| SecurityDirError {
            path: self.directory.join(CERTIFICATE),
            why: why.into(),
        };
        if *facts != *self.security.current().facts() {
            if facts.ends <= now {
                return Err(unfit("has ended"));
            }
            if facts.begins > now {
                return Err(unfit("does not hold yet"));
            }
        }
        let ports = Ports::new(&checked).map_err(|why| unfit(&why))?;
        self.security.exchange(checked);
        self.ports.store(Arc::new(ports));
        Ok(())
    }

    /// Sets the gauges of the files in use, and warns once a day of certificates that end soon.
    fn tell_state(&self, now: Timestamp) {
        let files = self.security.current();
        let mut watched = self.watched.lock();
        for (file, end) in files.ends() {
            let seconds = i64::try_from(end.as_millis() / 1_000).unwrap_or(i64::MAX);
            self.gauges.ends.with_label_values(&[file]).set(seconds);
            let left = end.saturating_since(now).as_secs() / DAY.as_secs();
            if left >= WARN_DAYS || watched.warned.insert(file, left) == Some(left) {
                continue;
            }
            let path = self.directory.join(file);
            let path = path.display();
            if *end <= now {
                tracing::error!("{path} has ended: callers refuse this node; see `kvstore cert`");
            } else if left < ERROR_DAYS {
                tracing::error!("{path} ends in {left} days; see `kvstore cert`");
            } else {
                tracing::warn!("{path} ends in {left} days; see `kvstore cert`");
            }
        }
        if files.is_guessable() && !watched.warned.contains_key(SECRET) {
            watched.warned.insert(SECRET, 0);
            let path = self.directory.join(SECRET);
            tracing::warn!("{} is short: somebody could guess it", path.display());
        }
    }

    /// Warns of secret files that every user of this machine can read.
    fn tell_modes(&self) {
        for name in [KEY, SECRET] {
            let path = self.directory.join(name);
            if is_open(&path) {
                tracing::warn!("every user of this machine can read {}", path.display());
            }
        }
    }
}

/// Reads the keys of the issuer whose tokens are taken; `None` if the settings name none.
///
/// # Errors
///
/// A sentence about [`ISSUER_KEYS`].
pub(super) fn issuer_keys(jwt: &Jwt, files: &NodeFiles) -> Result<Option<IssuerKeys>, String> {
    if jwt.issuer.is_empty() {
        return Ok(None);
    }
    let missing = "is missing; kvstore.security.jwt.issuer needs the issuer's public keys there";
    let keys = files.issuer_keys().ok_or(missing)?;
    let Jwt { issuer, audience, roles_claim } = jwt.clone();
    IssuerKeys::new(Issuer { name: issuer, audience, roles_claim }, keys).map(Some)
}

/// True if every user can read the file at `path`.
fn is_open(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o004 != 0)
}

/// Tells a plain caller from another machine what to do, and waits a moment for it to read that.
async fn refuse_plain(stream: &mut TcpStream) -> io::Result<()> {
    let mut said = [0; 2];
    stream.read_exact(&mut said).await?;
    stream.write_all(if said == HTTP2_PREFACE { GO_AWAY } else { USE_HTTPS }).await?;
    stream.shutdown().await?;
    // Closed with unread bytes, the connection would be reset, and the answer lost.
    let mut rest = [0; 1 << 10];
    let read = async { while stream.read(&mut rest).await.is_ok_and(|bytes| bytes > 0) {} };
    let _ = timeout(Duration::from_secs(1), read).await;
    Ok(())
}
