//! Node-side security: the node's certificate, the CAs trusted for clients, and the cluster
//! secrets.
//!
//! [`NodeFiles`] is a validated snapshot of the security directory. [`NodeSecurity`] holds the
//! current snapshot, which can be replaced while the node runs. A reload affects an existing
//! connection only if it revokes the remote certificate or removes its CA; see `revocable`.
//!
//! # Between nodes
//!
//! A node proves knowledge of the cluster secret, bound to its TLS channel. Peer certificates
//! therefore need not be verified, and an expired certificate cannot take a cluster down. With
//! `kvstore.security.peer-certificates`, both sides also verify certificates.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use kvstore_client::tls::caller::{builder, system_authorities};
use kvstore_storage::util::time::Timestamp;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme, version,
};
use tokio_util::sync::CancellationToken;

use super::certificate::usages;
use super::inherited::InheritedSecurity;
use super::secrets::{ClusterSecrets, weakness};
use super::trust::{Trust, Usage};
use super::{
    CA, CERTIFICATE, CertificateInfo, ClientVerifier, Files, ISSUER_CA, Identity, SECRET,
    SecurityDirError, content, describe_certificate, provider,
};

/// The ALPN protocol id of node-to-node connections.
pub const PEER_PROTOCOL: &[u8] = b"kvstore-peer";

const NO_SECRET: &str = "is missing or empty; copy it from another node, or see `kvstore cert create`; on Kubernetes, add it to the TLS secret with a projected volume";

/// The node settings that a security directory is validated against.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRequirements {
    /// `kvstore.node.id`.
    pub node: String,
    /// `kvstore.node.host`.
    pub host: String,
    /// `kvstore.security.required`.
    pub is_required: bool,
    /// `kvstore.security.peer-certificates`.
    pub peer_certificates: bool,
}

/// The validated contents of a node's security directory.
pub struct NodeFiles {
    pub(super) identity: Identity,
    pub(super) trust: Arc<Trust>,
    authorities: Option<Arc<RootCertStore>>,
    pub(super) secrets: ClusterSecrets,
    issuer_keys: Option<Vec<u8>>,
    pub(super) issuer_authorities: Option<Arc<RootCertStore>>,
    issuer_token: Option<String>,
    peer_client: Arc<ClientConfig>,
    /// Each certificate file with the certificate in it that expires first.
    earliest: Vec<(&'static str, CertificateInfo)>,
    /// Each certificate file with its earliest expiry time.
    ends: Vec<(&'static str, Timestamp)>,
}

impl fmt::Debug for NodeFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeFiles").field("facts", &self.identity.facts).finish_non_exhaustive()
    }
}

impl NodeFiles {
    /// Validates a node's files. An expired certificate is accepted, because peers do not depend on
    /// it and clients verify it themselves.
    pub fn check(files: &Files, expected: &NodeRequirements) -> Result<Self, SecurityDirError> {
        Self::check_after(files, expected, &InheritedSecurity::default())
    }

    pub(super) fn check_after(
        files: &Files,
        expected: &NodeRequirements,
        inherited: &InheritedSecurity,
    ) -> Result<Self, SecurityDirError> {
        let identity = files.identity()?.ok_or_else(|| {
            let node = &expected.node;
            let advice = format!(
                "is missing; `kvstore cert create {node}={}` creates this node's security directory",
                expected.host
            );
            files.file_error(CERTIFICATE, advice)
        })?;
        let facts = &identity.facts;
        if let Some(user) = facts.named("URI:kvstore:user:") {
            let why = format!(
                "is the certificate of user {user}; a node needs one of its own: see `kvstore cert create`"
            );
            return Err(files.file_error(CERTIFICATE, why));
        }
        let host = ServerName::try_from(expected.host.as_str());
        let certificate = ParsedCertificate::try_from(&identity.chain[0]);
        let certificate = certificate.map_err(|error| files.file_error(CERTIFICATE, error))?;
        if !host.is_ok_and(|host| verify_server_name(&certificate, &host).is_ok()) {
            let why = format!(
                "does not match kvstore.node.host {}; it has {}",
                expected.host,
                facts.names.join(", ")
            );
            return Err(files.file_error(CERTIFICATE, why));
        }
        check_usages(&identity.chain[0], expected)
            .map_err(|why| files.file_error(CERTIFICATE, why))?;
        let ca = content(files.common.ca.as_deref());
        let authorities = ca.map(|pem| files.common.roots(CA, pem)).transpose()?;
        if expected.peer_certificates {
            if authorities.is_none() {
                let why = "is missing or empty; kvstore.security.peer-certificates needs it";
                return Err(files.file_error(CA, why));
            }
            if !is_of_node(&facts.names, &expected.node) {
                let why = format!(
                    "lacks the subject alternative name URI:kvstore:node:{}, which kvstore.security.peer-certificates requires",
                    expected.node
                );
                return Err(files.file_error(CERTIFICATE, why));
            }
        }
        let secrets =
            read_secrets(files, inherited).map_err(|why| files.file_error(SECRET, why))?;
        let mut earliest = vec![(CERTIFICATE, facts.clone())];
        if let Some(pem) = ca {
            let all = files.common.certificates(CA, pem)?;
            let all = all.iter().filter_map(|certificate| super::facts(certificate).ok());
            earliest.extend(all.min_by_key(|facts| facts.ends).map(|first| (CA, first)));
        }
        let ends = earliest.iter().map(|(file, facts)| (*file, facts.ends)).collect();
        let issuer_ca = files.issuer_ca.as_deref();
        let issuer_authorities =
            issuer_ca.map(|pem| files.common.roots(ISSUER_CA, pem)).transpose()?;
        let trust = Arc::new(Trust::read(files, &inherited.lists)?);
        let peer_client =
            peer_client(&identity, expected.peer_certificates.then(|| Arc::clone(&trust)));
        let peer_client = peer_client.map_err(|error| files.file_error(CERTIFICATE, error))?;
        let (issuer_keys, peer_client) = (files.issuer_keys.clone(), Arc::new(peer_client));
        Ok(Self {
            identity,
            trust,
            authorities,
            secrets,
            issuer_keys,
            issuer_authorities,
            issuer_token: files.issuer_token()?,
            peer_client,
            earliest,
            ends,
        })
    }

    /// Describes the node's certificate.
    pub fn facts(&self) -> &CertificateInfo {
        &self.identity.facts
    }

    /// The certificate files, each with its earliest expiry time.
    pub fn ends(&self) -> &[(&'static str, Timestamp)] {
        &self.ends
    }

    /// The certificate files, each with the certificate in it that expires first.
    pub fn earliest(&self) -> &[(&'static str, CertificateInfo)] {
        &self.earliest
    }

    /// Returns the entries of [`Self::ends`] with less than a sixth of their lifetime left at
    /// `now`. Expiry alarms consider only these certificates, because a fixed threshold alone would
    /// keep the alarm raised permanently for short-lived certificates.
    pub fn overdue(&self, now: Timestamp) -> Vec<(&'static str, Timestamp)> {
        let all = self.earliest.iter();
        let overdue = all.filter(|(_, it)| it.ends.saturating_since(now) <= it.lifetime() / 6);
        overdue.map(|(file, it)| (*file, it.ends)).collect()
    }

    /// Creates the TLS configuration for fetching the JWT issuer's keys from its JWKS URL. Performs
    /// blocking I/O.
    pub fn issuer_client(&self) -> Result<Arc<ClientConfig>, String> {
        let roots = self.issuer_authorities.clone().map_or_else(system_authorities, Ok);
        let roots = roots.map_err(|why| format!("{ISSUER_CA} {why}"))?;
        Ok(Arc::new(builder(roots).with_no_client_auth()))
    }

    /// The bearer token for the JWT issuer's JWKS URL, if there is one.
    pub fn issuer_token(&self) -> Option<&str> {
        self.issuer_token.as_deref()
    }

    /// True if peers with the same `ca.crt` would accept this node's certificate. The check ignores
    /// the certificate's validity period, revocations and the fitness of the CA.
    pub fn trusts_itself(&self, now: Timestamp) -> bool {
        let CertificateInfo { begins, ends, .. } = self.identity.facts;
        let time = Duration::from_millis(now.min(ends).max(begins).as_millis());
        let (Some(roots), [first, rest @ ..]) = (&self.authorities, &self.identity.chain[..])
        else {
            return false;
        };
        verify_peer(roots, first, rest, UnixTime::since_unix_epoch(time)).is_ok()
    }

    /// The secrets accepted from other nodes. This node authenticates itself with the first secret
    /// in the list.
    pub fn secrets(&self) -> &[String] {
        &self.secrets.accepted
    }

    /// The unvalidated contents of `jwks.json`, or `None` if the file is missing.
    pub fn issuer_keys(&self) -> Option<&[u8]> {
        self.issuer_keys.as_deref()
    }

    /// True if the secret that this node authenticates with could be guessed.
    pub fn is_guessable(&self) -> bool {
        weakness(&self.secrets()[0]).is_some()
    }

    /// Creates the TLS configuration of a port that offers the ALPN `protocols`. Each configuration
    /// has its own session cache, because rustls would otherwise resume sessions of clients whose
    /// CA was removed.
    ///
    /// # Errors
    ///
    /// Fails if rustls cannot use the node's certificate or key.
    pub fn server(&self, protocols: &[&[u8]]) -> Result<ServerConfig, String> {
        let builder = ServerConfig::builder_with_provider(Arc::clone(provider()))
            .with_protocol_versions(&[&version::TLS13, &version::TLS12])
            .map_err(|error| error.to_string())?;
        let builder = builder.with_client_cert_verifier(ClientVerifier::new(self));
        let (chain, key) = (self.identity.chain.clone(), self.identity.key.clone_key());
        let mut config = builder.with_single_cert(chain, key).map_err(|error| error.to_string())?;
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        Ok(config)
    }
}

/// True if a certificate with the alternative names `names` identifies `node`.
pub fn is_of_node(names: &[String], node: &str) -> bool {
    names.iter().any(|name| name.strip_prefix("URI:kvstore:node:") == Some(node))
}

/// Rejects a certificate that clients or peers would not accept because of its extended key usage.
fn check_usages(
    certificate: &CertificateDer<'_>,
    expected: &NodeRequirements,
) -> Result<(), &'static str> {
    let usages = usages(certificate);
    if !usages.server {
        return Err(
            "lacks the extended key usage serverAuth, so clients would reject this node; use a server certificate",
        );
    }
    if expected.peer_certificates && !usages.client {
        return Err(
            "lacks the extended key usage clientAuth, which kvstore.security.peer-certificates requires",
        );
    }
    Ok(())
}

/// Verifies that a peer's certificate is signed by one of `roots`. Does not check its names.
fn verify_peer(
    roots: &RootCertStore,
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let algorithms = provider().signature_verification_algorithms.all;
    let certificate = ParsedCertificate::try_from(certificate)?;
    verify_server_cert_signed_by_trust_anchor(&certificate, roots, intermediates, now, algorithms)
}

fn read_secrets(files: &Files, inherited: &InheritedSecurity) -> Result<ClusterSecrets, String> {
    let secrets = ClusterSecrets::parse(files.common.secret_file(), &inherited.secrets)?;
    let secrets = secrets.ok_or(NO_SECRET)?;
    secrets.check_successor(&inherited.secrets, inherited.has_strong_secret)?;
    Ok(secrets)
}

/// Creates the TLS configuration for connections to other nodes. Peer certificates are verified
/// against `trust`, if given.
fn peer_client(
    identity: &Identity,
    trust: Option<Arc<Trust>>,
) -> Result<ClientConfig, rustls::Error> {
    let shows = trust.is_some();
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider()))
        .with_protocol_versions(&[&version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PeerVerifier { trust }));
    let mut config = if shows {
        builder.with_client_auth_cert(identity.chain.clone(), identity.key.clone_key())?
    } else {
        builder.with_no_client_auth()
    };
    config.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Verifies the peer's certificate on an outgoing connection. The certificate's name is checked
/// later, against the node id that the peer authenticates as. Without `trust`, any certificate is
/// accepted. That is safe because the peer must still prove knowledge of the cluster secret, and
/// the proof is bound to this TLS connection.
#[derive(Debug)]
struct PeerVerifier {
    trust: Option<Arc<Trust>>,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(trust) = &self.trust {
            trust.verify(certificate, intermediates, Usage::Server, now).map_err(|why| {
                let certificate = describe_certificate(certificate);
                rustls::Error::General(format!(
                    "rejected the peer's certificate {certificate}: {why}"
                ))
            })?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// The reloadable security configuration of a running node.
pub struct NodeSecurity {
    expected: NodeRequirements,
    current: ArcSwap<NodeFiles>,
    /// Notifies open connections that the trusted CAs have changed. After each change, this token
    /// is cancelled and replaced with a new one.
    authorities_replaced: ArcSwap<CancellationToken>,
    /// Called with each configuration that takes effect.
    listener: OnceLock<Listener>,
}

type Listener = Box<dyn Fn(&NodeFiles) + Send + Sync>;

impl fmt::Debug for NodeSecurity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current.load().fmt(f)
    }
}

impl NodeSecurity {
    /// Reads and validates the security directory. Also returns the raw files, so that the caller
    /// can detect later changes. Performs blocking I/O.
    pub fn open(
        directory: &Path,
        expected: NodeRequirements,
    ) -> Result<(Self, Files), SecurityDirError> {
        let files = Files::read(directory)?;
        let current = ArcSwap::from_pointee(NodeFiles::check(&files, &expected)?);
        let authorities_replaced = ArcSwap::default();
        Ok((Self { expected, current, authorities_replaced, listener: OnceLock::new() }, files))
    }

    /// Calls `listener` with the current configuration, now and after every reload. Must be called
    /// only once, before the first reload.
    pub fn listen(&self, listener: impl Fn(&NodeFiles) + Send + Sync + 'static) {
        listener(&self.current.load());
        let first = self.listener.set(Box::new(listener)).is_ok();
        assert!(first, "the listener may be set only once");
    }

    /// The settings that every reloaded configuration is validated against.
    pub fn expected(&self) -> &NodeRequirements {
        &self.expected
    }

    /// The current configuration.
    pub fn current(&self) -> Arc<NodeFiles> {
        self.current.load_full()
    }

    /// Returns a token that is cancelled after the next change of the trusted CAs. It is a child
    /// token, so that connections do not contend for one lock when they poll it.
    pub(super) fn authorities_replaced(&self) -> CancellationToken {
        self.authorities_replaced.load().child_token()
    }

    /// Uses `files` for new connections, and closes open connections whose remote certificate is no
    /// longer trusted.
    pub fn exchange(&self, files: NodeFiles) {
        let files = Arc::new(files);
        let has_changed = files.trust.differs_from(&self.current.load().trust);
        self.current.store(Arc::clone(&files));
        if has_changed {
            self.authorities_replaced.swap(Arc::default()).cancel();
        }
        if let Some(listener) = self.listener.get() {
            listener(&files);
        }
    }

    /// The configuration for connections to other nodes.
    pub fn peer_client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current.load().peer_client)
    }
}
