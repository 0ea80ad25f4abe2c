//! Tests TLS between nodes, and between clients and nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::cluster::{ClusterIdentity, Incarnation, MembershipState, NodeName};
use kvstore_db::budget::{Budget, ClientId};
use kvstore_net::peers::transport::{Failure, Lane, Receiver, Transport as _};
use kvstore_net::peers::{LocalPeer, PeerIdentity, PeerService, PeerTransport, Secret};
use kvstore_net::proto::raft::raft_service_client::RaftServiceClient;
use kvstore_net::tls::{Authority, CallerSecurity, Subject, TOKEN, connect_secured, provider};
use kvstore_net::{Endpoint, KeepAlive, connect, open_over};
use kvstore_storage::util::fs::RealFileSystem;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion, version};
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;
use tonic::service::Routes;
use tower::layer::util::Identity;
use uuid::Uuid;

use super::tests::{config, fill, long_ago, node, now, open};
use super::*;
use crate::InFlight;
use crate::connections::connection::Protocol;
use crate::connections::listen::{Listener, Shared};
use crate::connections::ports::grpc_service;
use crate::connections::workers::Workers;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Echoes every message.
struct Echo;

impl Receiver for Echo {
    fn receive(&self, _: &NodeName, message: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(message))
    }

    fn staging(&self, _: &NodeName, _: &Bytes) -> Result<PathBuf, Bytes> {
        Err(Bytes::from_static(b"no files are wanted here"))
    }

    fn received_files(&self, _: &NodeName, header: Bytes, _: PathBuf) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(header))
    }
}

/// A node's `required` and `peer-certificates` settings, or `None` if security is disabled.
type Security = Option<(bool, bool)>;

const REQUIRED: Security = Some((true, false));
const CHANGING: Security = Some((false, false));
const CERTIFIED: Security = Some((true, true));

/// A node of the cluster of n1 and n2, with its own directory.
struct Node {
    local: Arc<LocalPeer>,
    transport: PeerTransport,
    tls: Option<Arc<Tls>>,
    endpoint: Endpoint,
    /// Connection slots for clients and peers.
    connections: Arc<Budget>,
    directory: TempDir,
    stopping: CancellationToken,
}

impl Node {
    async fn start(name: &str, authority: &Authority, how: Security) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        fill(directory.path(), authority, &node(name), now());
        let incarnation = |number: u128| Incarnation(Uuid::from_u128(number));
        let members = [("n1".into(), incarnation(1)), ("n2".into(), incarnation(2))];
        let own = incarnation(if name == "n1" { 1 } else { 2 });
        let who = PeerIdentity { node: name.into(), incarnation: own, shards: 4 };
        let mut formed = ClusterIdentity::new(members.into(), 4);
        formed.cluster = Uuid::from_u128(7);
        let standing = MembershipState::Formed(formed);
        let local = LocalPeer::new(who, Secret::new("plain"), standing, BTreeMap::new(), None);
        let tls = how.and_then(|(required, peer_certificates)| {
            let mut settings = config(directory.path(), required, peer_certificates);
            name.clone_into(&mut settings.config.node.id);
            Tls::open(&settings, &Metrics::new()).expect("it fits")
        });
        if let Some(tls) = &tls {
            local.secure_with(Arc::clone(tls.security()));
        }
        let stopping = CancellationToken::new();
        let fs = Arc::new(RealFileSystem);
        let service = PeerService::new(Arc::clone(&local), fs.clone(), None, stopping.clone());
        service.receive_with(Arc::new(Echo));
        let in_flight = InFlight::new(9, 1 << 20, stopping.clone());
        let connections = Budget::new("connections", "connections", 100);
        let shared = Shared {
            connections: Arc::clone(&connections),
            in_flight: Arc::clone(&in_flight),
            workers: Arc::new(Workers::start(1).expect("a thread")),
            stopping: stopping.clone(),
            tls: tls.clone(),
            held: Metrics::new().held,
            lanes: crate::connections::peer_streams::PeerStreamAcceptor {
                service: service.clone(),
                runtime: tokio::runtime::Handle::current(),
            },
        };
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).await.expect("a port");
        let endpoint = listener.address.to_string().parse().expect("an address");
        let http2 = NodeSettings::default().config.http2;
        let traffic = crate::TrafficGate::new(&CancellationToken::new());
        let stream_window = crate::connections::connection::STREAM_WINDOW;
        let protocol = Protocol {
            http1: false,
            idle_timeout: TIMEOUT,
            http2,
            stream_window,
            stream_slots: None,
            traffic,
        };
        listener.serve(
            grpc_service(
                &Identity::new(),
                Routes::default(),
                &Routes::prepare,
                service,
                &in_flight,
            ),
            protocol,
            &shared,
        );
        let transport = PeerTransport::new(Arc::clone(&local), fs, None);
        Self { local, transport, tls, endpoint, connections, directory, stopping }
    }

    /// Calls n2 at `endpoint`. Returns the reason when it cannot be reached.
    async fn call(&self, endpoint: &Endpoint) -> Result<(), String> {
        self.local.set_addresses([("n2".into(), endpoint.clone())].into());
        let message = Bytes::from_static(b"hello");
        let call = self.transport.call(&"n2".into(), Lane::Control, message.clone(), TIMEOUT);
        match call.await {
            Ok(reply) => {
                assert_eq!(reply, message);
                Ok(())
            }
            Err(Failure::Unreachable(why) | Failure::Lost(why)) => Err(why),
        }
    }

    /// Writes the cluster secrets and reloads them.
    fn set_secrets(&self, secrets: &str) {
        std::fs::write(self.directory.path().join(SECRET), secrets).expect("written");
        assert!(self.tls.as_ref().expect("it is secured").reload(now()));
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stopping.cancel();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_connect_over_tls_and_during_migration_to_tls() {
    let authority = Authority::new(now()).expect("a CA");
    for (first, second, is_reached) in [
        (REQUIRED, REQUIRED, true),
        (REQUIRED, CHANGING, true),
        (CHANGING, None, true),
        (None, CHANGING, true),
        (CERTIFIED, CERTIFIED, true),
        (CERTIFIED, REQUIRED, true),
        (REQUIRED, None, false),
        // The first node presents no certificate.
        (REQUIRED, CERTIFIED, false),
    ] {
        let n1 = Node::start("n1", &authority, first).await;
        let n2 = Node::start("n2", &authority, second).await;
        let reached = n1.call(&n2.endpoint).await;
        assert_eq!(reached.is_ok(), is_reached, "{first:?} {second:?}: {reached:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_reject_foreign_certificates() {
    let (authority, foreign) = (Authority::new(now()), Authority::new(now()));
    let (authority, foreign) = (authority.expect("a CA"), foreign.expect("a CA"));
    let n2 = Node::start("n2", &authority, CERTIFIED).await;
    let n1 = Node::start("n1", &foreign, CERTIFIED).await;
    let why = n1.call(&n2.endpoint).await.expect_err("another CA");
    assert!(why.contains("its issuer is unknown"), "{why}");
    // The node's new certificate is for a different node id.
    let n1 = Node::start("n1", &authority, CERTIFIED).await;
    fill(n2.directory.path(), &authority, &node("n3"), now());
    let tls = n2.tls.as_ref().expect("it is secured");
    assert!(!tls.reload(now()), "a node does not take the certificate of another");
    n1.call(&n2.endpoint).await.expect("the old one is still served");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_stay_connected_during_secret_rotation() {
    let authority = Authority::new(now()).expect("a CA");
    let n2 = Node::start("n2", &authority, REQUIRED).await;
    for (ours, theirs, is_reached) in [
        ("old", "old\nnew", true),
        ("new\nold", "old\nnew", true),
        ("new", "new\nold", true),
        ("new", "new", true),
        ("old", "new", false),
    ] {
        let n1 = Node::start("n1", &authority, REQUIRED).await;
        // Short secrets could not replace the strong one that the nodes start with.
        let lengthen =
            |names: &str| format!("{names}\n").replace('\n', "-0123456789abcdef0123456789abcdef\n");
        n1.set_secrets(&lengthen(ours));
        n2.set_secrets(&lengthen(theirs));
        let reached = n1.call(&n2.endpoint).await;
        assert_eq!(reached.is_ok(), is_reached, "{ours:?} {theirs:?}: {reached:?}");
    }
}

/// Starts a man-in-the-middle proxy that terminates TLS and forwards to `to` over a new TLS
/// connection.
async fn relay(authority: &Authority, to: &Endpoint) -> Endpoint {
    let place = tempfile::tempdir().expect("a directory");
    fill(place.path(), authority, &node("n2"), now());
    let tls = open(place.path()).expect("it fits");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let to = to.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let config = Arc::clone(&tls.ports.load().grpc);
            let Ok(mut from) = TlsAcceptor::from(config).accept(stream).await else { continue };
            let onward = connect_secured(&to, &tls.security.peer_client()).await;
            let mut onward = onward.expect("the other node listens");
            tokio::spawn(async move { copy_bidirectional(&mut from, &mut onward).await });
        }
    });
    address.parse().expect("an address")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_reject_a_tls_terminating_proxy() {
    let authority = Authority::new(now()).expect("a CA");
    let n1 = Node::start("n1", &authority, REQUIRED).await;
    let n2 = Node::start("n2", &authority, REQUIRED).await;
    let between = relay(&authority, &n2.endpoint).await;
    let why = n1.call(&between).await.expect_err("a proxy terminates TLS");
    assert!(why.contains("a proxy between the two nodes terminates TLS"), "{why}");
    let n1 = Node::start("n1", &authority, REQUIRED).await;
    n1.call(&n2.endpoint).await.expect("a direct connection works");
}

/// A client certificate: its CA, its subject, and its issue time.
type Shown<'a> = (&'a Authority, &'a Subject, Timestamp);

/// Connects to a node over TLS and returns the first HTTP/2 frame header of its response.
async fn ask(
    node: &Node,
    authority: &Authority,
    protocol: &[u8],
    versions: &[&'static SupportedProtocolVersion],
    shown: Option<Shown<'_>>,
) -> io::Result<[u8; 9]> {
    let read = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).expect("one");
    let mut roots = RootCertStore::empty();
    roots.add(read(authority.certificate())).expect("a CA");
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider()))
        .with_protocol_versions(versions)
        .expect("known versions")
        .with_root_certificates(roots);
    let mut client = match shown {
        None => builder.with_no_client_auth(),
        Some((authority, subject, time)) => {
            let issued = authority.issue(subject, time).expect("a certificate");
            let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).expect("a key");
            let chain = vec![read(&issued.certificate)];
            builder.with_client_auth_cert(chain, key).expect("they fit")
        }
    };
    client.alpn_protocols = vec![protocol.to_vec()];
    let stream = connect(&node.endpoint).await?;
    let name = ServerName::try_from("localhost").expect("a name");
    let mut stream = TlsConnector::from(Arc::new(client)).connect(name, stream).await?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await?;
    let mut answer = [0; 9];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshake_checks_tls_version_protocol_and_client_certificate() {
    let (authority, foreign) = (Authority::new(now()), Authority::new(now()));
    let (authority, foreign) = (authority.expect("a CA"), foreign.expect("a CA"));
    let n1 = Node::start("n1", &authority, REQUIRED).await;
    let ada = Subject::User("ada".to_owned());
    let both: &[_] = &[&version::TLS13, &version::TLS12];
    let old: &[_] = &[&version::TLS12];
    let (fits, ended) = ((&authority, &ada, now()), (&authority, &ada, long_ago()));
    for (number, (protocol, versions, shown, is_served)) in [
        (&b"h2"[..], both, None, true),
        (b"h2", both, Some(fits), true),
        (b"h2", old, None, true),
        (b"h2", old, Some(fits), true),
        (b"h2", both, Some(ended), false),
        (b"h2", both, Some((&foreign, &ada, now())), false),
        (b"http/1.1", both, None, false),
        (PEER_PROTOCOL, both, None, true),
        (PEER_PROTOCOL, old, None, false),
    ]
    .into_iter()
    .enumerate()
    {
        let served = ask(&n1, &authority, protocol, versions, shown).await;
        assert_eq!(served.is_ok(), is_served, "case {number}: {served:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_connect_when_clients_exhaust_the_connection_limit() {
    let authority = Authority::new(now()).expect("a CA");
    let n1 = Node::start("n1", &authority, REQUIRED).await;
    let n2 = Node::start("n2", &authority, REQUIRED).await;
    let _taken = n2.connections.account(&ClientId::IN_PROCESS).force(100);
    let versions = &[&version::TLS13];
    ask(&n2, &authority, b"h2", versions, None).await.expect_err("the connection limit is reached");
    n1.call(&n2.endpoint).await.expect("peers have reserved slots");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_1_1_is_refused() {
    let authority = Authority::new(now()).expect("a CA");
    let n1 = Node::start("n1", &authority, REQUIRED).await;
    let mut stream = connect(&n1.endpoint).await.expect("it listens");
    // ClientHello: version 3.2, 32 random bytes, no session, two suites, no compression.
    let mut hello = vec![0x16, 3, 1, 0, 47, 1, 0, 0, 43, 3, 2];
    hello.extend([7; 32]);
    hello.extend([0, 0, 4, 0xc0, 0x13, 0, 0x2f, 1, 0]);
    stream.write_all(&hello).await.expect("sent");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.expect("it ends in order");
    assert_eq!(answer.first(), Some(&0x15), "an alert: {answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_cannot_reach_the_peer_service() {
    let authority = Authority::new(now()).expect("a CA");
    let n1 = Node::start("n1", &authority, REQUIRED).await;
    let place = tempfile::tempdir().expect("a directory");
    fill(place.path(), &authority, &node("n1"), now());
    std::fs::write(place.path().join(TOKEN), "kvt_any").expect("written");
    let security = CallerSecurity::read(place.path()).expect("it fits");
    let stream = connect_secured(&n1.endpoint, security.client()).await.expect("a caller");
    let second = Duration::from_secs(1);
    let keep_alive = KeepAlive { interval: second, timeout: second, while_idle: false };
    let channel = open_over(&n1.endpoint, keep_alive, stream).await.expect("it speaks HTTP/2");
    let steps = futures::stream::empty();
    let refused = RaftServiceClient::new(channel).handshake(steps).await.expect_err("no node");
    assert_eq!(refused.code(), tonic::Code::Unimplemented);
}
