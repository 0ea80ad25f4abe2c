//! Infers a member's TLS settings from the handshakes that it rejects, because no call of etcd
//! returns its flags. These connections carry no credential and no request.
//!
//! Each function returns `None` if the outcome proves nothing, for example after a timeout.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvstore_net::Endpoint;
use kvstore_net::tls::{connect_secured, provider};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::version::TLS12;
use rustls::{AlertDescription as Alert, ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The HTTP/2 client preface, and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The ciphers that a node accepts, as they appear in the names of the cipher suites.
pub(super) const CIPHERS: [&str; 3] = ["AES_128_GCM", "AES_256_GCM", "CHACHA20_POLY1305"];

/// Returns whether the member rejects a client that has `config`, but no certificate.
pub(super) async fn requires_certificate(member: &Endpoint, config: &ClientConfig) -> Option<bool> {
    let mut config = config.clone();
    config.client_auth_cert_resolver = anonymous_tls12(&CIPHERS).client_auth_cert_resolver;
    config.resumption = Resumption::disabled();

    // In TLS 1.3, the alert follows the handshake, and may make the write fail.
    let exchange = async {
        let mut stream = connect_secured(member, &Arc::new(config)).await?;
        let _ = stream.write_all(PREFACE).await;
        let _ = stream.flush().await;
        stream.read_u8().await
    };
    let Err(error) = timeout(HANDSHAKE_TIMEOUT, exchange).await.ok()? else { return Some(false) };

    match tls_error(&error)? {
        rustls::Error::AlertReceived(
            Alert::CertificateRequired | Alert::BadCertificate | Alert::HandshakeFailure,
        ) => Some(true),
        _ => None,
    }
}

/// Returns whether the member rejects TLS 1.2.
pub(super) async fn requires_tls13(member: &Endpoint) -> Option<bool> {
    rejects_hello(member, &CIPHERS, Alert::ProtocolVersion).await
}

/// Returns whether the member accepts TLS 1.2, but not `cipher`. etcd cannot restrict the ciphers
/// of TLS 1.3.
pub(super) async fn rejects_cipher(member: &Endpoint, cipher: &str) -> Option<bool> {
    rejects_hello(member, &[cipher], Alert::HandshakeFailure).await
}

async fn rejects_hello(member: &Endpoint, ciphers: &[&str], expected: Alert) -> Option<bool> {
    let config = Arc::new(anonymous_tls12(ciphers));
    let error = timeout(HANDSHAKE_TIMEOUT, connect_secured(member, &config)).await.ok()?.err()?;

    match tls_error(&error)? {
        rustls::Error::AlertReceived(
            alert @ (Alert::ProtocolVersion | Alert::HandshakeFailure),
        ) => Some(*alert == expected),
        rustls::Error::InvalidCertificate(_) => Some(false),
        _ => None,
    }
}

/// Returns a client that trusts no CA. Its handshake ends at the server's certificate, so an alert
/// can only concern the version or the cipher.
fn anonymous_tls12(ciphers: &[&str]) -> ClientConfig {
    let mut provider = CryptoProvider::clone(provider());
    provider.cipher_suites.retain(|suite| {
        let name = suite.suite().as_str().unwrap_or_default();
        ciphers.iter().any(|cipher| name.contains(cipher))
    });

    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS12])
        .expect("the crypto provider has each cipher for TLS 1.2")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}
