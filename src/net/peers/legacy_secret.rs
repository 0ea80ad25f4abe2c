//! Keeps a cluster connected while it is upgraded from 0.6.0, if its secret file starts with a byte
//! order mark or has a comment in its first line.
//!
//! Release 0.6.0 authenticates with that whole line. Until the cluster version excludes such nodes, a
//! node therefore accepts the line from peers, and dials with it after its own secret was rejected.
//! Clients can never use the line.

use parking_lot::Mutex;

/// The first cluster version whose nodes all ignore comments and byte order marks.
const CLEAN_SECRETS_VERSION: u32 = 7;

/// The secret with which a node dials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretForm {
    Current,
    Legacy,
}

/// Whether the cluster can have nodes of release 0.6.0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum OlderNodes {
    /// The node has not received the cluster state yet.
    #[default]
    Unknown,
    Possible,
    Excluded,
}

/// Decides whether the legacy secret is in effect.
#[derive(Debug, Default)]
pub(super) struct LegacyPolicy(Mutex<OlderNodes>);

impl LegacyPolicy {
    pub(super) fn set_cluster_version(&self, version: u32) {
        let is_excluded = version >= CLEAN_SECRETS_VERSION;
        *self.0.lock() = if is_excluded { OlderNodes::Excluded } else { OlderNodes::Possible };
    }

    /// Records that a peer has accepted only the legacy secret. A joining node must then accept that
    /// secret too, because it receives the cluster state from such a peer.
    pub(super) fn note_older_peer(&self) {
        let mut older = self.0.lock();
        if *older == OlderNodes::Unknown {
            *older = OlderNodes::Possible;
        }
    }

    pub(super) fn may_dial(&self) -> bool {
        *self.0.lock() != OlderNodes::Excluded
    }

    pub(super) fn may_accept(&self) -> bool {
        *self.0.lock() == OlderNodes::Possible
    }
}
