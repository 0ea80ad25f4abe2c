//! The server side of one TLS handshake: verifies the client certificate, and keeps the result.
//!
//! A session with a client certificate is never resumed, because resumption skips verification. The
//! client would keep its old certificate after a renewal, an expiry or a revocation.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::StoresServerSessions;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};

use super::signed::is_signed;
use super::trust::{Rejection, Trust, Usage, VerifiedChain};
use super::version1::Version1;
use super::{NodeFiles, provider};

/// Verifies the certificate of a client, if the client presents one.
#[derive(Debug)]
pub struct ClientVerifier {
    trust: Arc<Trust>,
    /// The first certificate that was presented, and the result of its verification.
    outcome: OnceLock<(CertificateDer<'static>, Result<VerifiedChain, Rejection>)>,
}

impl ClientVerifier {
    /// Creates a verifier for the CAs and revocation lists in `files`.
    pub fn new(files: &NodeFiles) -> Arc<Self> {
        Arc::new(Self { trust: Arc::clone(Trust::of(files)), outcome: OnceLock::new() })
    }

    /// Returns the configuration for one handshake, with the certificate, protocols and session
    /// cache of `port`.
    pub fn configure(self: &Arc<Self>, port: &ServerConfig) -> Arc<ServerConfig> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()
            .expect("the crypto provider has cipher suites for TLS 1.2 and 1.3")
            .with_client_cert_verifier(Arc::<Self>::clone(self))
            .with_cert_resolver(Arc::clone(&port.cert_resolver));
        config.alpn_protocols.clone_from(&port.alpn_protocols);

        let cache = Arc::clone(&port.session_storage);
        config.session_storage = Arc::new(AnonymousSessions { cache, verifier: Arc::clone(self) });
        Arc::new(config)
    }

    /// Returns the certificate that the client has presented, if any.
    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.outcome.get().map(|(certificate, _)| certificate)
    }

    /// Returns the result of verifying that certificate. The client has proved that it has the
    /// private key only if the handshake has succeeded too.
    pub fn result(&self) -> Option<Result<&VerifiedChain, &Rejection>> {
        self.outcome.get().map(|(_, result)| result.as_ref())
    }
}

fn algorithms() -> &'static WebPkiSupportedAlgorithms {
    &provider().signature_verification_algorithms
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        !self.trust.is_empty()
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let result = self.trust.verify(certificate, intermediates, Usage::Client, now);
        self.outcome.get_or_init(|| (certificate.clone().into_owned(), result.clone()));

        result.map_err(|rejection| rejection.alert)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = Version1::parse(certificate) else {
            return verify_tls12_signature(message, certificate, signed, algorithms());
        };

        let mut schemes = algorithms().mapping.iter();
        let is_valid = schemes.any(|(scheme, algorithms)| {
            *scheme == signed.scheme
                && is_signed(parsed.key_info.content, algorithms, message, signed.signature())
        });
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = Version1::parse(certificate) else {
            return verify_tls13_signature(message, certificate, signed, algorithms());
        };

        let key_info = SubjectPublicKeyInfoDer::from(parsed.key_info.encoded);
        verify_tls13_signature_with_raw_key(message, &key_info, signed, algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

/// A view of a port's session cache that stores a session only if it has no client certificate.
#[derive(Debug)]
struct AnonymousSessions {
    cache: Arc<dyn StoresServerSessions>,
    verifier: Arc<ClientVerifier>,
}

impl StoresServerSessions for AnonymousSessions {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.verifier.certificate().is_none() && self.cache.put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.cache.get(key)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.cache.take(key)
    }

    fn can_cache(&self) -> bool {
        self.cache.can_cache()
    }
}
