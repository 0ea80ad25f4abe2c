//! Tests TLS: HTTP clients, the CLI, certificate rotation, and enabling and disabling TLS on a
//! running cluster.

use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo};
use kvstore_net::proto::v1::GetRequest;
use kvstore_net::tls::{CallerSecurity, connect_secured};
use kvstore_net::{Client, Endpoint};
use rustix::process::Signal;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::harness::ports::free_ports;
use crate::support::node::{TestNode, WAIT_TIMEOUT, eventually, get, put};
use crate::support::process::Program;

/// Runs the program with a security directory.
fn run(security: Option<&Path>, arguments: &[&str]) -> Output {
    let mut command = crate::harness::program();
    command.args(arguments);
    if let Some(security) = security {
        command.env("KVSTORE_SECURITY_DIR", security);
    }
    command.output().expect("the program is built")
}

/// Creates security directories for `nodes` (all on localhost) and for the user admin.
fn certificates(nodes: &[&str]) -> TempDir {
    let place = tempfile::tempdir().expect("a directory");
    let out = place.path().display().to_string();
    let nodes: Vec<String> = nodes.iter().map(|node| format!("{node}=127.0.0.1")).collect();
    let arguments = ["cert", "create", "--out", &out].into_iter();
    let made = run(None, &arguments.chain(nodes.iter().map(String::as_str)).collect::<Vec<_>>());
    assert!(made.status.success(), "{made:?}");
    place
}

fn client(endpoints: &[&str], security: Option<&Path>) -> Client {
    let endpoints = endpoints.iter().map(|endpoint| endpoint.parse().expect("an address"));
    let client = Client::new(endpoints, WAIT_TIMEOUT);
    match security {
        Some(directory) => client.secured(&CallerSecurity::read(directory).expect("it fits")),
        None => client,
    }
}

fn secured(url: &str) -> String {
    url.replace("http://", "https://")
}

/// Requests `url` as curl would, trusting the CA in `directory` and offering `protocols` through
/// ALPN.
async fn curl(
    directory: &Path,
    url: &str,
    protocols: &[&[u8]],
) -> std::io::Result<(u16, http::Version)> {
    use std::io::Error;

    let mut roots = RootCertStore::empty();
    let authority = CertificateDer::from_pem_file(directory.join("ca.crt")).expect("a CA");
    roots.add(authority).expect("it fits");
    let provider = Arc::clone(kvstore_net::tls::provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("known versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    let uri: http::Uri = url.parse().expect("a URL");
    let endpoint: Endpoint =
        format!("https://{}", uri.authority().expect("a host")).parse().expect("one");
    let stream = connect_secured(&endpoint, &Arc::new(config)).await?;
    let speaks_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let request = http::Request::get(&uri).header("host", endpoint.to_string());
    let request = request.body(http_body_util::Empty::<bytes::Bytes>::new()).expect("legal");
    let io = TokioIo::new(stream);
    let answer = if speaks_http2 {
        let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await;
        let (mut sender, connection) = shaken.map_err(Error::other)?;
        tokio::spawn(connection);
        sender.send_request(request).await
    } else {
        let shaken = hyper::client::conn::http1::handshake(io).await;
        let (mut sender, connection) = shaken.map_err(Error::other)?;
        tokio::spawn(connection);
        sender.send_request(request).await
    };
    let answer = answer.map_err(Error::other)?;
    Ok((answer.status().as_u16(), answer.version()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_reach_both_ports_over_tls() {
    let place = certificates(&["n1"]);
    let directory = format!("kvstore.security.dir={}", place.path().join("n1").display());
    let node = TestNode::with(&[&directory]).await;
    let (grpc, health) = (secured(&node.grpc_url()), node.url("/actuator/health/liveness"));

    for (protocols, version) in [
        (&[&b"h2"[..], b"http/1.1"][..], http::Version::HTTP_2),
        (&[b"http/1.1"], http::Version::HTTP_11),
        (&[], http::Version::HTTP_11),
    ] {
        let answer = curl(&place.path().join("admin"), &secured(&health), protocols).await;
        assert_eq!(answer.expect("an answer"), (200, version));
    }
    let other = certificates(&["n1"]);
    let stranger = curl(&other.path().join("admin"), &secured(&health), &[]).await;
    stranger.expect_err("the node is of another CA");
    let plain = reqwest::get(&health).await.expect("probes of this machine need no TLS");
    assert_eq!(plain.status(), 200);

    let admin = place.path().join("admin");
    let caller = client(&[&grpc], Some(&admin));
    caller.put(put("city/Bonn", "1")).await.expect("stored");
    assert!(caller.get(get("city/Bonn")).await.expect("read").is_some());
    let refused = client(&[&grpc], Some(&other.path().join("admin")));
    let refused = refused.connects_within(Duration::ZERO).get(get("city/Bonn")).await;
    let refused = refused.expect_err("the node is of another CA").to_string();
    assert!(refused.contains("UnknownIssuer"), "{refused}");

    let read = run(Some(&admin), &["get", "city/Bonn", "--endpoint", &grpc]);
    assert_eq!(String::from_utf8_lossy(&read.stdout).trim(), "1", "{read:?}");
    let shown = run(Some(&admin), &["cert", "show"]);
    assert!(String::from_utf8_lossy(&shown.stdout).contains("URI:kvstore:user:admin"), "{shown:?}");
}

#[test]
fn serving_other_hosts_needs_authentication_or_insecure() {
    let place = certificates(&["node1"]);
    let secured = format!("kvstore.security.dir={}", place.path().join("node1").display());
    let start = |settings: &[&str]| {
        let data = tempfile::tempdir().expect("a directory");
        let settings = [&["server.address=0.0.0.0"], settings].concat();
        Program::try_start(data.path(), &settings).map(Program::stop)
    };

    for settings in [
        &[][..],
        &["kvstore.cluster.secret=a-secret-for-peers-only"],
        &["kvstore.etcd.enabled=true", "kvstore.etcd.port=0"],
        &[&secured, "kvstore.security.required=false"],
    ] {
        let error = start(settings).expect_err("the node would be open");
        assert!(error.contains("kvstore.cluster.insecure"), "{error}");
    }

    let log = start(&["kvstore.cluster.insecure=true"]).expect("the operator allows it");
    assert!(log.contains("anyone who can reach"), "{log}");
    let log = start(&[&secured]).expect("the node requires authentication");
    assert!(!log.contains("anyone who can reach"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_without_a_scheme_uses_tls_with_a_security_directory() {
    let place = certificates(&["n1"]);
    let directory = format!("kvstore.security.dir={}", place.path().join("n1").display());
    let node = TestNode::with(&[&directory]).await;
    let address = node.grpc_url().replace("http://", "");

    // The credential is a client certificate, so these calls succeed only over TLS.
    let admin = place.path().join("admin");
    for command in ["put a 1", "doctor -o json", "bench --duration 100ms --warmup 0s --keys 10"] {
        let words: Vec<&str> = command.split(' ').chain(["--endpoint", &address]).collect();
        let output = run(Some(&admin), &words);
        let stdout = String::from_utf8_lossy(&output.stdout);
        // `doctor` also fails for findings about this machine.
        let is_diagnosed = stdout.contains("findings")
            && !["LOGIN_REQUIRED", "unreachable"].iter().any(|word| stdout.contains(word));
        assert!(output.status.success() || is_diagnosed, "{command}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_never_accompany_plaintext_to_another_host() {
    let place = certificates(&["n1"]);
    let admin = place.path().join("admin");
    // Linux connects 0.0.0.0 to this machine, but clients do not count it as loopback.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = format!("0.0.0.0:{}", listener.local_addr().expect("an address").port());
    let first_connection = tokio::spawn(async move { listener.accept().await.map(drop) });

    let ca = admin.join("ca.crt").display().to_string();
    for command in [
        format!("put a 1 --endpoint http://{address}"),
        format!("doctor --endpoint http://{address}"),
        format!("bench --endpoint http://{address}"),
        format!("bench --transport rest --http-endpoint http://{address}"),
        format!("bench --transport rest --http-endpoint {address}"),
        format!(
            "etcd migrate --dry-run --endpoint {address} --from https://{address},http://{address} --from-cacert {ca}"
        ),
    ] {
        let output = run(Some(&admin), &command.split(' ').collect::<Vec<_>>());
        let error = String::from_utf8_lossy(&output.stderr);
        let is_explained = error.contains("unencrypted") || error.contains("not support TLS");
        assert!(!output.status.success() && is_explained, "{command}: {output:?}");
    }

    assert!(!first_connection.is_finished(), "a client has connected");

    let raw = client(&[&format!("http://{address}")], Some(&admin)).connects_within(Duration::ZERO);
    let error = raw.put(put("a", "1")).await.expect_err("the connection is plaintext");
    assert!(error.to_string().contains("unencrypted"), "{error}");
}

/// Writes keys until `stop` is signalled, and returns the number of writes. Every write must
/// succeed.
async fn write(client: impl Fn() -> Client, stop: &AtomicBool) -> u64 {
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        // Reconnect regularly, because only new connections use new certificates.
        let client = client();
        for _ in 0..20 {
            let stored = client.put(put(format!("k{count}"), "1")).await;
            stored.unwrap_or_else(|failure| panic!("write {count}: {failure}"));
            count += 1;
        }
    }
    count
}

/// Returns the certificate that a node presents to new connections.
async fn shown(endpoint: &Endpoint, admin: &Path) -> Vec<u8> {
    let security = CallerSecurity::read(admin).expect("it fits");
    let stream = connect_secured(endpoint, security.client()).await.expect("it listens");
    let certificates = stream.get_ref().1.peer_certificates().expect("a node has one");
    certificates[0].to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_rotated_without_a_failed_call() {
    let place = certificates(&["n1"]);
    let (own, admin) = (place.path().join("n1"), place.path().join("admin"));
    let data = tempfile::tempdir().expect("a directory");
    let directory = format!("kvstore.security.dir={}", own.display());
    let program = Program::start(data.path(), &[&directory]);
    let url = secured(&program.grpc);
    let endpoint: Endpoint = url.parse().expect("an address");
    let first = shown(&endpoint, &admin).await;

    let stop = Arc::new(AtomicBool::new(false));
    let load = {
        let (stop, url, admin) = (Arc::clone(&stop), url.clone(), admin.clone());
        tokio::spawn(async move { write(|| client(&[&url], Some(&admin)), &stop).await })
    };
    let renew = ["cert", "create", "--renew", "n1=127.0.0.1", "--out"];
    let out = place.path().display().to_string();
    let renewed = run(None, &[&renew[..], &[&out]].concat());
    assert!(renewed.status.success(), "{renewed:?}");
    program.signal(Signal::HUP);
    eventually("the new certificate", async || shown(&endpoint, &admin).await != first).await;

    // A key that does not match the certificate is never used, however often the node reloads.
    let second = shown(&endpoint, &admin).await;
    std::fs::copy(admin.join("tls.key"), own.join("tls.key")).expect("copied");
    for _ in 0..3 {
        program.signal(Signal::HUP);
        assert_eq!(shown(&endpoint, &admin).await, second);
    }
    stop.store(true, Ordering::Relaxed);
    assert!(load.await.expect("no write fails") > 0);
}

/// Three local node processes.
struct Cluster {
    ports: Vec<u16>,
    data: Vec<TempDir>,
    certificates: TempDir,
    programs: Vec<Option<Program>>,
}

impl Cluster {
    /// Starts all nodes with `settings`.
    fn new(settings: &[&str]) -> Self {
        let mut cluster = Self {
            ports: free_ports(3).collect(),
            data: (0..3).map(|_| tempfile::tempdir().expect("a directory")).collect(),
            certificates: certificates(&["n0", "n1", "n2"]),
            programs: Vec::new(),
        };
        cluster.programs = std::thread::scope(|scope| {
            let cluster = &cluster;
            let starting: Vec<_> =
                (0..3).map(|index| scope.spawn(move || cluster.start(index, settings))).collect();
            starting.into_iter().map(|it| Some(it.join().expect("it starts"))).collect()
        });
        cluster
    }

    fn endpoints(&self, scheme: &str) -> Vec<String> {
        self.ports.iter().map(|port| format!("{scheme}://127.0.0.1:{port}")).collect()
    }

    /// Starts node `index` with `settings`, and waits until it is ready.
    fn start(&self, index: usize, settings: &[&str]) -> Program {
        let members = self.ports.iter().enumerate();
        let members = members.map(|(index, port)| format!("n{index}=127.0.0.1:{port}"));
        let members = members.collect::<Vec<_>>().join(",");
        let security = self.certificates.path().join(format!("n{index}"));
        let mut all = vec![
            format!("kvstore.node.id=n{index}"),
            format!("kvstore.grpc.port={}", self.ports[index]),
            format!("kvstore.cluster.members={members}"),
        ];
        all.extend(settings.iter().map(|it| it.replace("DIR", &security.display().to_string())));
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        Program::start(self.data[index].path(), &all)
    }

    fn restart(&mut self, index: usize, settings: &[&str]) {
        let program = self.programs[index].take().expect("it runs");
        program.signal(Signal::TERM);
        assert_eq!(program.wait().code(), Some(0));
        self.programs[index] = Some(self.start(index, settings));
    }

    /// Restarts all nodes with `settings`, one after the other, while `client` writes.
    async fn change(&mut self, settings: &[&str], client: impl Fn() -> Client + Send + 'static) {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let load = tokio::spawn(async move { write(client, &stopped).await });
        for index in 0..self.ports.len() {
            self.restart(index, settings);
        }
        stop.store(true, Ordering::Relaxed);
        assert!(load.await.expect("no write fails") > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "long"]
async fn cluster_is_secured_node_by_node_and_back() {
    let mut cluster = Cluster::new(&[]);
    let admin = cluster.certificates.path().join("admin");
    let (plain, tls) = (cluster.endpoints("http"), cluster.endpoints("https"));
    let open = move || client(&plain.iter().map(String::as_str).collect::<Vec<_>>(), None);
    let known = move || client(&tls.iter().map(String::as_str).collect::<Vec<_>>(), Some(&admin));
    let changing = ["kvstore.security.dir=DIR", "kvstore.security.required=false"];
    cluster.change(&changing, open.clone()).await;
    cluster.change(&["kvstore.security.dir=DIR"], known.clone()).await;
    cluster.change(&changing, known).await;
    cluster.change(&[], open.clone()).await;
    let request = GetRequest { key: "k0".to_owned(), ..GetRequest::default() };
    assert!(open().get(request).await.expect("read").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "long"]
async fn secret_and_ca_are_rotated_while_a_cluster_runs() {
    let settings = [
        "kvstore.security.dir=DIR",
        "kvstore.security.peer-certificates=true",
        "logging.file.name=DIR.log",
    ];
    let mut cluster = Cluster::new(&settings);
    let place = cluster.certificates.path().to_owned();
    let (admin, caller) = (place.join("admin"), place.join("caller"));
    let all = cluster.endpoints("https");
    let path = |path: &Path| path.display().to_string();
    let token = ["token", "create", "admin", "--out", &path(&caller), "--endpoint", &all[0]];
    let made = run(Some(&admin), &token);
    assert!(made.status.success(), "{made:?}");

    // Keep copies of the old cluster secret and user certificate, which the rotation must
    // invalidate.
    let kept = tempfile::tempdir().expect("a directory");
    let (operator, user) = (kept.path().join("operator"), kept.path().join("user"));
    for (from, to, file) in [
        (place.join("n0"), &operator, "cluster-secret"),
        (admin.clone(), &user, "tls.crt"),
        (admin.clone(), &user, "tls.key"),
    ] {
        std::fs::create_dir_all(to).expect("made");
        std::fs::copy(from.join(file), to.join(file)).expect("copied");
    }
    let gets_in = async |endpoint: &str, directory: &Path| {
        std::fs::copy(place.join("ca.crt"), directory.join("ca.crt")).expect("copied");
        let client = client(&[endpoint], Some(directory)).connects_within(Duration::ZERO);
        client.get(get("k0")).await
    };

    let stop = Arc::new(AtomicBool::new(false));
    let clients = Arc::new(AtomicU64::new(0));
    let load = {
        let (stop, all, clients) = (Arc::clone(&stop), all.clone(), Arc::clone(&clients));
        let client = move || {
            clients.fetch_add(1, Ordering::SeqCst);
            client(&all.iter().map(String::as_str).collect::<Vec<_>>(), Some(&caller))
        };
        tokio::spawn(async move { write(client, &stop).await })
    };
    let mut exchanged = 0;
    for option in ["--new-secret", "--new-ca"] {
        for step in 1..=3 {
            let made = run(None, &["cert", "create", option, "--out", &path(&place)]);
            let told = String::from_utf8_lossy(&made.stdout).into_owned();
            assert!(told.starts_with(&format!("step {step} of 3: ")), "{made:?}");
            exchanged += 1;
            for (index, program) in cluster.programs.iter().enumerate() {
                program.as_ref().expect("it runs").signal(Signal::HUP);
                let log = place.join(format!("n{index}.log"));
                eventually("the node uses the files", async || {
                    let log = std::fs::read_to_string(&log).expect("a log");
                    log.matches("new connections use the new files").count() == exchanged
                })
                .await;
            }
            for endpoint in &all {
                gets_in(endpoint, &admin).await.unwrap_or_else(|why| panic!("{told}: {why}"));
            }
            if (option, step) == ("--new-ca", 1) {
                // Clients must trust the new CA before the nodes present its certificates.
                let before = clients.load(Ordering::SeqCst);
                eventually("a new client", async || clients.load(Ordering::SeqCst) > before).await;
            }
            if step == 2 {
                // A node restarted with the new files must still connect to peers that were not
                // restarted.
                cluster.restart(0, &settings);
            }
        }
    }
    cluster.restart(1, &settings);
    stop.store(true, Ordering::Relaxed);
    assert!(load.await.expect("no write fails") > 0);
    for endpoint in &all {
        let refused = gets_in(endpoint, &operator).await.expect_err("the secret is another one");
        assert!(refused.to_string().contains("BAD_CREDENTIAL"), "{refused}");
        gets_in(endpoint, &user).await.expect_err("the CA is another one");
    }
}
