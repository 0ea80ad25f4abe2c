//! Tests `jwks-token` against a mock of Kubernetes' API server, which serves its keys only to
//! service accounts.

use std::sync::Arc;

use kvstore_net::tls::provider;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::pki::{Holder, authority, node};
use super::site::{Site, await_log, security_directory};
use crate::security::identities::{JWT_SETTINGS, Signer};
use crate::support::node::eventually;

/// A mock API server, and the heads of the requests that it has received.
struct ApiServer {
    url: String,
    requests: Arc<Mutex<String>>,
}

impl ApiServer {
    /// Starts a server with a certificate of `ca`. `respond` maps a request's head to the status
    /// and the body of the response.
    async fn start(
        ca: &Holder,
        respond: impl Fn(&str) -> (String, String) + Send + 'static,
    ) -> Self {
        let holder = ca.issue(node("apiserver"));
        let certificate = CertificateDer::from_pem_slice(holder.pem.as_bytes()).expect("PEM");
        let key = PrivateKeyDer::Pkcs8(holder.key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()
            .expect("known versions")
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key);
        let acceptor = TlsAcceptor::from(Arc::new(config.expect("a matching key")));

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}/openid/v1/jwks", listener.local_addr().expect("bound"));
        let requests = Arc::<Mutex<String>>::default();
        let received = Arc::clone(&requests);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = Box::pin(acceptor.accept(stream)).await else { continue };
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut head).await.is_ok_and(|bytes| bytes > 2) {}
                received.lock().push_str(&head);

                let (status, body) = respond(&head);
                let length = body.len();
                let response =
                    format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}");
                let _ = stream.write_all(response.as_bytes()).await;
                let _ = stream.shutdown().await;
            }
        });
        Self { url, requests }
    }
}

/// Starts a node that trusts `issuer_ca` for `url`, and has the token `first`.
fn start(url: &str, issuer_ca: &Holder) -> Result<Site, String> {
    let ca = Holder::self_signed(authority("root"));
    let directory = security_directory(&ca, "node1");
    for (file, text) in [("jwks-ca.crt", &*issuer_ca.pem), ("jwks-token", "first\n")] {
        std::fs::write(directory.path().join(file), text).expect("written");
    }

    let url = format!("kvstore.security.jwt.jwks-url={url}");
    Site::try_start(ca, directory, &[&JWT_SETTINGS[..], &[&url]].concat())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_fetched_with_the_current_service_account_token() {
    let (ca, signer) = (Holder::self_signed(authority("kubernetes")), Signer::new("1"));
    let keys = signer.key_set();
    let server = ApiServer::start(&ca, move |head| {
        if head.contains("\r\nauthorization: Bearer rotated\r\n") {
            ("200 OK".to_owned(), keys.clone())
        } else {
            ("401 Unauthorized".to_owned(), String::new())
        }
    });
    let site = start(&server.await.url, &ca).expect("the node starts");
    await_log(&site.server, &["status 401", "jwks-token"]).await;

    site.install("jwks-token", "rotated").await;
    let jwt = signer.sign("system:serviceaccount:reader:web", "reader");
    let url = format!("{}/api/v1/whoami", site.server.http);
    let whoami = async || reqwest::Client::new().get(&url).bearer_auth(&jwt).send().await;
    eventually("the keys", async || whoami().await.expect("a response").status() == 200).await;
    assert!(!site.server.log().contains("rotated"), "the token is not logged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_reaches_no_other_server_and_is_never_sent_in_plaintext() {
    let ca = Holder::self_signed(authority("kubernetes"));
    let other = ApiServer::start(&ca, |_| ("200 OK".to_owned(), String::new())).await;
    let redirect = format!("307 Temporary Redirect\r\nlocation: {}", other.url);
    let redirecting = ApiServer::start(&ca, move |_| (redirect.clone(), String::new())).await;

    let site = start(&redirecting.url, &ca).expect("the node starts");
    await_log(&site.server, &["is a redirect"]).await;
    assert!(redirecting.requests.lock().contains("Bearer first"));

    let site = start(&other.url, &Holder::self_signed(authority("stranger")));
    await_log(&site.expect("the node starts").server, &["UnknownIssuer"]).await;

    let error = start(&other.url.replace("https:", "http:"), &ca).err().expect("no start");
    assert!(error.contains("jwks-token") && error.contains("only over TLS"), "{error}");
    assert_eq!(*other.requests.lock(), "");
}
