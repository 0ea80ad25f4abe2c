//! The facts of a TLS connection between two nodes.

use crate::cluster::NodeName;
use crate::net::tls::{Stream, facts, is_of_node, key_of};
use crate::rejection::{PeerRejection, Reason};

/// The facts of a TLS connection to or from a node.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsInfo {
    /// The key of the channel. Proofs cover it, so nobody can stand between the two nodes.
    pub key: [u8; 32],
    /// The names in the certificate that the other side has shown.
    pub names: Vec<String>,
}

impl std::fmt::Debug for TlsInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secured").field("names", &self.names).finish_non_exhaustive()
    }
}

impl TlsInfo {
    /// The facts of a connection that this node opened.
    ///
    /// # Errors
    ///
    /// When the other side speaks TLS, but not as a node.
    pub(super) fn of(stream: &Stream) -> Result<Self, String> {
        let session = stream.get_ref().1;
        let key = key_of(stream).filter(|_| session.alpn_protocol().is_some());
        let key = key.ok_or("it speaks TLS, but not as a node of kvstore")?;
        let shown = session.peer_certificates().and_then(<[_]>::first);
        let names = shown.map(facts).transpose()?.map(|facts| facts.names).unwrap_or_default();
        Ok(Self { key, names })
    }

    /// Checks that the certificate of the other side is that of `node`.
    pub(super) fn check(&self, node: &NodeName) -> Result<(), PeerRejection> {
        if is_of_node(&self.names, &node.0) {
            return Ok(());
        }
        let message = format!(
            "node {node} has shown no certificate with the name URI:kvstore:node:{node}, which kvstore.security.peer-certificates asks for"
        );
        Err(PeerRejection::new(Reason::NoCertificate, message))
    }
}
