//! Tests fetching keys from a mock issuer on a loopback port.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp};
use kvstore_core::access::Document;
use kvstore_core::error::Reason;
use kvstore_net::tls::{Authority, CA, ISSUER_CA};
use parking_lot::Mutex;
use rcgen::{KeyPair, PKCS_ED25519};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::connections::tls::tests::{fill, node, now, open};
use crate::connections::tls::{AcceptedStream, Tls};

/// Returns a key set with one new key, and a token signed with that key.
fn key_and_token(kid: &str) -> (String, String) {
    let pair = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let x = URL_SAFE_NO_PAD.encode(pair.public_key_raw());
    let set = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": kid, "x": x }] });
    let claims =
        json!({ "iss": "i", "aud": "a", "sub": "ada", "exp": get_current_timestamp() + 600 });
    let header = Header { kid: Some(kid.to_owned()), ..Header::new(Algorithm::EdDSA) };
    let key = EncodingKey::from_ed_der(&pair.serialize_der());
    (set.to_string(), jsonwebtoken::encode(&header, &claims, &key).expect("signed"))
}

/// A fetcher and the mock issuer that it fetches from.
struct Fixture {
    directory: TempDir,
    tls: Arc<Tls>,
    fetcher: KeyFetcher,
    response: Arc<Mutex<String>>,
    _server: AbortOnDropHandle<()>,
}

impl Fixture {
    /// With `https`, the issuer uses the node's own certificate.
    async fn new(scheme: &'static str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        fill(directory.path(), &Authority::new(now()).expect("a CA"), &node("n1"), now());
        let tls = open(directory.path()).expect("valid files");
        let acceptor = TlsAcceptor::from(Arc::clone(&tls.ports.load().http));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("{scheme}://{}/keys?v=1", listener.local_addr().expect("bound"));
        let response = Arc::new(Mutex::new(String::new()));
        let shared = Arc::clone(&response);
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stream = if scheme == "https" {
                    let Ok(stream) = Box::pin(acceptor.accept(stream)).await else { continue };
                    Either::Right(Box::new(stream))
                } else {
                    Either::Left(stream)
                };
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut head).await.is_ok_and(|bytes| bytes > 2) {}
                assert!(head.starts_with("GET /keys?v=1 HTTP/1.1\r\nhost: 127.0.0.1:"), "{head}");
                let response = shared.lock().clone();
                // The fetcher disconnects if the response is too large.
                let _ = stream.write_all(response.as_bytes()).await;
                let _ = stream.shutdown().await;
            }
        });
        let access = Arc::new(Access::default());
        access.follow(Some(&Document::default()));
        let [name, audience, roles_claim] = ["i", "a", "roles"].map(str::to_owned);
        let fetcher = KeyFetcher::new(
            JwksUrl::parse(&url).expect("a valid URL"),
            Issuer { name, audience, roles_claim },
            Arc::clone(&tls.security),
            access,
            tls.gauges.fetch_failed.clone(),
        );
        Self { directory, tls, fetcher, response, _server: AbortOnDropHandle::new(server) }
    }

    fn respond(&self, status: &str, body: &str) {
        let length = body.len();
        *self.response.lock() =
            format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}");
    }

    fn identify(&self, token: &str) -> Result<(), Reason> {
        let connection = AcceptedStream::open(([127, 0, 0, 1], 1).into()).connection;
        let caller = self.fetcher.access.identify(&connection, Some(token), now());
        caller.map(drop).map_err(|error| error.reason())
    }
}

#[tokio::test]
async fn keys_are_cached_and_follow_a_rotation() {
    let mut fixture = Fixture::new("http").await;
    let ((old_keys, old), (new_keys, new)) = (key_and_token("1"), key_and_token("2"));
    assert_eq!(fixture.identify(&old), Err(Reason::NotServing), "nothing is fetched yet");
    let start = Instant::now();
    fixture.respond("200 OK", &old_keys);
    fixture.fetcher.refresh(start).await;
    assert_eq!(fixture.identify(&old), Ok(()));
    assert!(!fixture.fetcher.is_due(start) && fixture.fetcher.is_due(start + REFRESH_INTERVAL));

    fixture.respond("200 OK", &new_keys);
    assert_eq!(fixture.identify(&new), Err(Reason::BadCredential));
    assert!(fixture.fetcher.is_due(start), "a token named an unknown key");
    fixture.fetcher.refresh(start).await;
    assert!(!fixture.fetcher.is_due(start));
    assert_eq!(fixture.identify(&new), Ok(()));
    assert_eq!(fixture.identify(&old), Err(Reason::BadCredential));

    fixture.respond("200 OK", r#"{"keys": []}"#);
    fixture.fetcher.refresh(start).await;
    assert_eq!(fixture.identify(&new), Err(Reason::BadCredential));
}

#[tokio::test]
async fn failed_fetches_keep_the_keys_for_a_limited_time() {
    let mut fixture = Fixture::new("http").await;
    let ((keys, token), start) = (key_and_token("1"), Instant::now());
    fixture.respond("200 OK", &keys);
    fixture.fetcher.refresh(start).await;
    let large = format!(r#"{{"keys": []}}{}"#, " ".repeat(BODY_BYTES_MAX));
    for (status, body, cause) in [
        ("503 Service Unavailable", r#"{"keys": []}"#, "status 503"),
        ("302 Found\r\nlocation: /other", "", "redirect"),
        ("200 OK", "", "not a valid JWK set"),
        ("200 OK", "<html>", "not a valid JWK set"),
        ("200 OK", &large, "more than 1048576 bytes"),
    ] {
        fixture.respond(status, body);
        let why = fixture.fetcher.fetch(start).await.expect_err(cause);
        assert!(why.contains(cause), "{why}");
    }
    fixture.respond("500 Internal Server Error", "");
    fixture.fetcher.refresh(start + STALE_MAX / 2).await;
    assert_eq!((fixture.identify(&token), fixture.fetcher.failed.get()), (Ok(()), 1));
    assert!(fixture.fetcher.is_due(start));
    fixture.fetcher.refresh(start + STALE_MAX).await;
    assert_eq!(fixture.identify(&token), Err(Reason::NotServing));
    fixture.respond("200 OK", &keys);
    fixture.fetcher.refresh(start + STALE_MAX).await;
    assert_eq!((fixture.identify(&token), fixture.fetcher.failed.get()), (Ok(()), 0));
}

#[tokio::test]
async fn issuer_certificate_is_verified() {
    let mut fixture = Fixture::new("https").await;
    let (keys, token) = key_and_token("1");
    fixture.respond("200 OK", &keys);
    let trusted = fixture.directory.path().join(ISSUER_CA);
    std::fs::write(&trusted, Authority::new(now()).expect("a CA").certificate()).expect("written");
    assert!(fixture.tls.reload(now()));
    let why = fixture.fetcher.fetch(Instant::now()).await.expect_err("another CA");
    assert!(why.contains("UnknownIssuer"), "{why}");
    std::fs::copy(fixture.directory.path().join(CA), &trusted).expect("copied");
    assert!(fixture.tls.reload(now()));
    fixture.fetcher.fetch(Instant::now()).await.expect("a trusted CA");
    assert_eq!(fixture.identify(&token), Ok(()));
}

#[test]
fn url_must_be_https_or_loopback() {
    for (url, endpoint) in [
        ("https://id.example/keys", "https://id.example:443"),
        ("https://id.example:8443", "https://id.example:8443"),
        ("http://localhost/keys", "http://localhost:80"),
        ("http://[::1]/keys", "http://[::1]:80"),
    ] {
        assert_eq!(JwksUrl::parse(url).expect(url).endpoint.url(), endpoint);
    }
    for url in [
        "http://id.example/keys",
        "http://localhost.example/keys",
        "http://localhost:1@id.example/keys",
        "https://me:secret@id.example/keys",
        "ftp://localhost/keys",
        "id.example",
        "/keys",
    ] {
        assert!(!JwksUrl::parse(url).expect_err(url).contains("secret"));
    }
}
