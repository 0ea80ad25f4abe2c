//! The properties of a TLS connection that peer authentication uses.

use kvstore_core::cluster::NodeName;

use crate::peers::rejection::{PeerRejection, Reason};
use crate::tls::{Stream, facts, is_of_node, key_of};

/// The channel binding and peer certificate names of a TLS connection between nodes.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsInfo {
    /// The channel binding key. Handshake proofs include it, which prevents man-in-the-middle
    /// attacks.
    pub key: [u8; 32],
    /// The names in the peer's certificate.
    pub names: Vec<String>,
}

impl std::fmt::Debug for TlsInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secured").field("names", &self.names).finish_non_exhaustive()
    }
}

impl TlsInfo {
    /// Extracts the properties of an outgoing connection.
    ///
    /// # Errors
    ///
    /// Fails if the server supports TLS but did not negotiate the peer protocol.
    pub(super) fn of(stream: &Stream) -> Result<Self, String> {
        let session = stream.get_ref().1;
        let key = key_of(stream).filter(|_| session.alpn_protocol().is_some());
        let key = key.ok_or("the server supports TLS but is not a kvstore node")?;
        let shown = session.peer_certificates().and_then(<[_]>::first);
        let names = shown.map(facts).transpose()?.map_or_default(|facts| facts.names);
        Ok(Self { key, names })
    }

    /// Checks that the peer's certificate was issued for `node`.
    pub(super) fn check(&self, node: &NodeName) -> Result<(), PeerRejection> {
        if is_of_node(&self.names, &node.0) {
            return Ok(());
        }
        let message = format!(
            "node {node} did not present a certificate with the name URI:kvstore:node:{node}, which kvstore.security.peer-certificates requires"
        );
        Err(PeerRejection::new(Reason::NoCertificate, message))
    }
}
