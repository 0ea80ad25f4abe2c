//! Tests both OTLP transports against a collector that requires mutual TLS.

use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use kvstore_net::tls::{Authority, IssuedCertificate, Subject, provider};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use prost::Message as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::*;

const PROTOCOLS: [&str; 2] = ["grpc", "http/protobuf"];

fn authority() -> Authority {
    Authority::new(SystemClock.now()).expect("a CA")
}

fn for_loopback(ca: &Authority) -> IssuedCertificate {
    let subject = Subject::Node("collector".to_owned(), vec!["127.0.0.1".to_owned()]);
    ca.issue(&subject, SystemClock.now()).expect("a certificate")
}

/// Starts a collector that presents `issued` and trusts the clients of `ca`. Returns its URL as well.
async fn collector(ca: &Authority, issued: &IssuedCertificate) -> (Arc<Collected>, String) {
    let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate");
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).expect("a key");
    let mut roots = RootCertStore::empty();
    roots.add(der(ca.certificate())).expect("a CA");
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(provider()));
    let mut tls = ServerConfig::builder_with_provider(Arc::clone(provider()))
        .with_safe_default_protocol_versions()
        .expect("supported versions")
        .with_client_cert_verifier(clients.build().expect("a verifier"))
        .with_single_cert(vec![der(&issued.certificate)], key)
        .expect("the key matches");
    tls.alpn_protocols = vec!["h2".into(), "http/1.1".into()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let url = format!("https://{}", listener.local_addr().expect("it is bound"));
    let collected = Arc::new(Collected::default());
    let shared = Arc::clone(&collected);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(acceptor.clone(), stream, Arc::clone(&shared)));
        }
    });
    (collected, url)
}

/// Serves OTLP/gRPC or OTLP/HTTP on one connection, as negotiated with ALPN.
async fn serve(acceptor: TlsAcceptor, stream: TcpStream, collected: Arc<Collected>) {
    let Ok(stream) = acceptor.accept(stream).await else { return };
    let is_grpc = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let io = TokioIo::new(stream);
    if is_grpc {
        let service = TowerToHyperService::new(TraceServiceServer::from_arc(collected));
        tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(io, service));
        return;
    }
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        let collected = Arc::clone(&collected);
        async move {
            let body = request.into_body().collect().await.expect("a body").to_bytes();
            let request = Request::new(ExportRequest::decode(body).expect("OTLP"));
            collected.export(request).await.map(|_| http::Response::new(Empty::<Bytes>::new()))
        }
    });
    tokio::spawn(http1::Builder::new().serve_connection(io, service));
}

/// Configures a node that trusts the PEM `trusted` and has a client certificate from `issuer`.
fn configure(url: &str, protocol: &str, trusted: &str, issuer: &Authority) -> (Config, TempDir) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let client = issuer.issue(&Subject::User("node".to_owned()), SystemClock.now()).expect("valid");
    let mut settings = vec![
        format!("kvstore.traces.endpoint={url}"),
        format!("kvstore.traces.protocol={protocol}"),
    ];
    for (name, pem) in [("ca", trusted), ("certificate", &client.certificate), ("key", &client.key)]
    {
        let path = directory.path().join(name);
        std::fs::write(&path, pem).expect("writable");
        settings.push(format!("kvstore.traces.{name}-file={}", path.display()));
    }
    (load(&directory, &settings).config, directory)
}

#[tokio::test]
async fn spans_are_exported_over_mutual_tls() {
    let ca = authority();
    let (collected, url) = collector(&ca, &for_loopback(&ca)).await;
    for protocol in PROTOCOLS {
        let (config, _directory) = configure(&url, protocol, ca.certificate(), &ca);
        let (tracer, _exporter) = start(&config, &Metrics::new()).expect("valid settings");
        let trace = TraceId::random();
        let context = TraceContext { trace, span: SpanId::random(), state: String::new() };
        drop(tracer.begin(context, None, protocol));
        assert_eq!(collected.wait_for(trace).await[0].1.name, protocol);
    }
}

#[tokio::test]
async fn untrusted_collector_is_rejected_until_the_ca_file_is_renewed() {
    let (ca, request) = (authority(), ExportRequest::default());
    let (_, url) = collector(&ca, &for_loopback(&ca)).await;
    for protocol in PROTOCOLS {
        let (config, directory) = configure(&url, protocol, authority().certificate(), &ca);
        let mut transport = Transport::new(&url, &config.traces).expect("valid settings");
        let error = transport.export(&request).await.expect_err(protocol).message;
        assert!(error.contains("certificate"), "{protocol}: {error}");
        std::fs::write(directory.path().join("ca"), ca.certificate()).expect("writable");
        transport.export(&request).await.map_err(|error| error.message).expect(protocol);
    }
}

#[tokio::test]
async fn collector_certificate_must_match_the_host() {
    let ca = authority();
    let made = rcgen::generate_simple_self_signed(["collector.invalid".to_owned()]).expect("valid");
    let issued =
        IssuedCertificate { certificate: made.cert.pem(), key: made.signing_key.serialize_pem() };
    let (_, url) = collector(&ca, &issued).await;
    for protocol in PROTOCOLS {
        let (config, _directory) = configure(&url, protocol, &issued.certificate, &ca);
        let mut transport = Transport::new(&url, &config.traces).expect("valid settings");
        let error = transport.export(&ExportRequest::default()).await.expect_err(protocol).message;
        assert!(error.contains("collector.invalid"), "{protocol}: {error}");
    }
}
