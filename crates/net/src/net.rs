//! Outgoing connections to a cluster, with TLS, failover and retries.

pub use kvstore_internal_net::net::{
    BackupFile, ChannelClosed, Client, Endpoint, Failure, KeepAlive, Lease, Lock, LockWatch, Scan,
    Watch, connect, open, open_over, root,
};

pub use crate::compat::net::*;

/// The security directory: the certificates, keys and secrets that a process uses to
/// authenticate itself and its peers.
pub mod tls {
    pub use kvstore_internal_net::net::tls::{
        Authority, CA, CERTIFICATE, CallerSecurity, CertificateInfo, ClientConnection, Credential,
        Files, ISSUER_KEYS, IssuedCertificate, KEY, NodeFiles, NodeRequirements, NodeSecurity,
        PEER_PROTOCOL, SECRET, SECRETS_MAX, SecurityDirError, Stream, Subject, TOKEN, channel_key,
        connect_as, connect_secured, facts, is_host, is_of_node, key_of, operator_proof,
        plaintext_hint, provider, speaks_no_tls,
    };
    #[doc(hidden)]
    pub use kvstore_internal_net::net::tls::{Certified, ISSUER_CA, Revocable, TrustWatch};

    pub use crate::compat::net_tls::*;
}
