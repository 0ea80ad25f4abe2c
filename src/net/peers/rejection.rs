//! Errors with which a node rejects a peer. Each has a machine-readable reason and a message that
//! says what to do. Over gRPC, it is sent as `google.rpc.Status` with `google.rpc.ErrorInfo`.

use std::collections::HashMap;
use std::fmt;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The `ErrorInfo.domain` of all peer rejections.
const DOMAIN: &str = "kvstore";

/// The machine-readable reason for a rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The message does not follow the protocol.
    Malformed,
    /// The peer failed to prove in the handshake that it knows the cluster secret.
    SecretsDiffer,
    /// The node did not present a certificate for its name, which the peer requires.
    NoCertificate,
    /// The address belongs to a different node than the intended one.
    AnotherNode,
    /// The two nodes belong to different clusters.
    AnotherCluster,
    /// The connecting node is not a member of the cluster.
    NotAMember,
    /// The node's incarnation (the identity of its data directory) differs from the one on the
    /// member list.
    AnotherIncarnation,
    /// Bootstrapping nodes disagree about the initial members or the shard count.
    MembersDiffer,
    /// A joining node is configured with a different shard count than the cluster.
    ShardsDiffer,
    /// The cluster does not admit the node, for example because its join request is invalid.
    NotAdmitted,
    /// The server's cluster is not formed yet, or the server is starting or stopping.
    NotReady,
    /// The request has no valid session token.
    NoSession,
    /// A concurrency limit or timeout was reached.
    Busy,
    /// A file does not match what was announced, or its name is invalid.
    BadFile,
    /// The server cannot store the files because of an I/O error or lack of disk space.
    Disk,
}

impl Reason {
    const ALL: [Self; 15] = [
        Self::Malformed,
        Self::SecretsDiffer,
        Self::NoCertificate,
        Self::AnotherNode,
        Self::AnotherCluster,
        Self::NotAMember,
        Self::AnotherIncarnation,
        Self::MembersDiffer,
        Self::ShardsDiffer,
        Self::NotAdmitted,
        Self::NotReady,
        Self::NoSession,
        Self::Busy,
        Self::BadFile,
        Self::Disk,
    ];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Malformed => "PEER_MALFORMED",
            Self::SecretsDiffer => "PEER_SECRETS_DIFFER",
            Self::NoCertificate => "PEER_NO_CERTIFICATE",
            Self::AnotherNode => "PEER_ANOTHER_NODE",
            Self::AnotherCluster => "PEER_ANOTHER_CLUSTER",
            Self::NotAMember => "PEER_NOT_A_MEMBER",
            Self::AnotherIncarnation => "PEER_ANOTHER_INCARNATION",
            Self::MembersDiffer => "PEER_MEMBERS_DIFFER",
            Self::ShardsDiffer => "PEER_SHARDS_DIFFER",
            Self::NotAdmitted => "PEER_NOT_ADMITTED",
            Self::NotReady => "PEER_NOT_READY",
            Self::NoSession => "PEER_NO_SESSION",
            Self::Busy => "PEER_BUSY",
            Self::BadFile => "PEER_BAD_FILE",
            Self::Disk => "PEER_DISK",
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == name)
    }

    const fn code(self) -> Code {
        match self {
            Self::Malformed => Code::InvalidArgument,
            Self::SecretsDiffer | Self::NoCertificate | Self::NoSession => Code::Unauthenticated,
            Self::AnotherCluster | Self::NotAMember | Self::AnotherIncarnation => {
                Code::PermissionDenied
            }
            Self::AnotherNode | Self::MembersDiffer | Self::ShardsDiffer | Self::NotAdmitted => {
                Code::FailedPrecondition
            }
            Self::NotReady => Code::Unavailable,
            Self::Busy => Code::ResourceExhausted,
            Self::BadFile => Code::DataLoss,
            Self::Disk => Code::Internal,
        }
    }

    /// True if retrying a bootstrap or join cannot succeed until the node is reconfigured.
    pub(super) const fn is_final(self) -> bool {
        matches!(
            self,
            Self::AnotherCluster
                | Self::NotAMember
                | Self::AnotherIncarnation
                | Self::MembersDiffer
                | Self::ShardsDiffer
                | Self::NotAdmitted
        )
    }
}

/// An error with which one node rejects another.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PeerRejection {
    /// The reason.
    pub reason: Reason,
    /// The human-readable message.
    pub message: String,
}

impl PeerRejection {
    /// Creates a rejection. `message` should say what to do.
    pub fn new(reason: Reason, message: impl fmt::Display) -> Self {
        Self { reason, message: message.to_string() }
    }

    pub(super) fn malformed(what: &str) -> Self {
        let message = format!(
            "{what} is malformed or from an incompatible version; run the same version on all nodes"
        );
        Self::new(Reason::Malformed, message)
    }

    /// Converts the rejection to a gRPC status.
    pub(super) fn to_status(&self) -> Status {
        let details =
            ErrorDetails::with_error_info(self.reason.as_str(), DOMAIN, HashMap::default());
        Status::with_error_details(self.reason.code(), self.message.clone(), details)
    }

    /// Extracts the rejection from `status`, if it contains one.
    pub(super) fn of_status(status: &Status) -> Option<Self> {
        let details = status.get_error_details();
        let info = details.error_info().filter(|info| info.domain == DOMAIN)?;
        Some(Self::new(Reason::named(&info.reason)?, status.message()))
    }

    /// Encodes the rejection for a direct lane (a peer connection without HTTP/2): the reason's
    /// name, a space, and the message.
    pub(super) fn encode(&self) -> String {
        format!("{} {}", self.reason.as_str(), self.message)
    }

    /// Parses a rejection that was encoded by [`Self::encode`].
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (name, message) = str::from_utf8(bytes).ok()?.split_once(' ')?;
        Some(Self::new(Reason::named(name)?, message))
    }
}

impl From<PeerRejection> for Status {
    fn from(refusal: PeerRejection) -> Self {
        refusal.to_status()
    }
}

/// Describes `status` in one line: the rejection message, or the root cause of a connection error.
pub(super) fn describe(status: &Status) -> String {
    let mut deepest: &dyn std::error::Error = status;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    match status.code() {
        Code::Unimplemented => {
            "the server does not accept peer connections; was it started with kvstore.cluster.members or kvstore.cluster.join?".to_owned()
        }
        _ if std::error::Error::source(status).is_some() => deepest.to_string(),
        _ => status.message().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_round_trips_through_both_encodings() {
        for reason in Reason::ALL {
            let refusal = PeerRejection::new(reason, "no: try n2");
            assert_eq!(PeerRejection::decode(refusal.encode().as_bytes()).as_ref(), Some(&refusal));
            assert_eq!(PeerRejection::of_status(&refusal.to_status()), Some(refusal));
        }
        assert_eq!(PeerRejection::of_status(&Status::unavailable("broken pipe")), None);
    }
}
