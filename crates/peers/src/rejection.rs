//! The reasons for which a node does not speak to another. Programs read the reason; people read a
//! sentence that says what to do. It travels as `google.rpc.Status` with `google.rpc.ErrorInfo`.

use std::collections::HashMap;
use std::fmt;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// `ErrorInfo.domain` of all refusals of a node.
const DOMAIN: &str = "kvstore";

/// The reason, for programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The message does not follow the protocol.
    Malformed,
    /// A proof is wrong.
    SecretsDiffer,
    /// The node has shown no certificate of its own, and the other asks for one.
    NoCertificate,
    /// The node that was called is not the one that was meant.
    AnotherNode,
    /// The two belong to different clusters.
    AnotherCluster,
    /// The node that called does not belong to the cluster.
    NotAMember,
    /// The node has another data directory than the cluster knows it with.
    AnotherIncarnation,
    /// Nodes that want to form a cluster disagree about what it is.
    MembersDiffer,
    /// A node wants to join a cluster that has another number of shards.
    ShardsDiffer,
    /// The cluster does not take the node as a member, because of the node or of what it says of
    /// itself.
    NotAdmitted,
    /// The cluster of the node that was called is not formed yet, or it is starting or stopping.
    NotReady,
    /// The stream has no token that was given out for it.
    NoSession,
    /// A limit on number or time is reached.
    Busy,
    /// A file or its name is not what was announced, or is not allowed.
    BadFile,
    /// The disk of the node that was called does not take files.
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

    /// True if a node that forms or joins its cluster has to be set up in another way. To ask again
    /// would not help.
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

/// A refusal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PeerRejection {
    /// The reason.
    pub reason: Reason,
    /// The sentence.
    pub message: String,
}

impl PeerRejection {
    /// A refusal for `reason`; `message` says what to do.
    pub fn new(reason: Reason, message: impl fmt::Display) -> Self {
        Self { reason, message: message.to_string() }
    }

    pub(super) fn malformed(what: &str) -> Self {
        let message =
            format!("{what} is not what this version speaks; run one version on all nodes");
        Self::new(Reason::Malformed, message)
    }

    /// The refusal as gRPC carries it.
    pub(super) fn to_status(&self) -> Status {
        let details =
            ErrorDetails::with_error_info(self.reason.as_str(), DOMAIN, HashMap::default());
        Status::with_error_details(self.reason.code(), self.message.clone(), details)
    }

    /// The refusal in `status`, if there is one.
    pub(super) fn of_status(status: &Status) -> Option<Self> {
        let details = status.get_error_details();
        let info = details.error_info().filter(|info| info.domain == DOMAIN)?;
        Some(Self::new(Reason::named(&info.reason)?, status.message()))
    }

    /// The refusal as a direct lane carries it: the name of the reason, a space, and the sentence.
    pub(super) fn encode(&self) -> String {
        format!("{} {}", self.reason.as_str(), self.message)
    }

    /// Reads the text of [`Self::encode`].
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

/// One sentence about `status`: the refusal, or what happened to the connection.
pub(super) fn describe(status: &Status) -> String {
    let mut deepest: &dyn std::error::Error = status;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    match status.code() {
        Code::Unimplemented => {
            "the node there serves no peers; is it started with kvstore.cluster.members or kvstore.cluster.join?".to_owned()
        }
        _ if std::error::Error::source(status).is_some() => deepest.to_string(),
        _ => status.message().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_is_the_same_on_the_other_side() {
        for reason in Reason::ALL {
            let refusal = PeerRejection::new(reason, "no: try n2");
            assert_eq!(PeerRejection::decode(refusal.encode().as_bytes()).as_ref(), Some(&refusal));
            assert_eq!(PeerRejection::of_status(&refusal.to_status()), Some(refusal));
        }
        assert_eq!(PeerRejection::of_status(&Status::unavailable("broken pipe")), None);
    }
}
