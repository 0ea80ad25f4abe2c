//! Etcd mode in the handshake of releases up to 0.4.0, which ignore `Hello::requires_etcd_mode`.
//!
//! Release 0.4.0 reads the mode from the top bit of the shard count. Earlier releases compare the whole
//! number, and therefore reject a node that requires the mode. A node always sends the bit too,
//! because it does not know the peer's release before the handshake.

use crate::peers::rejection::PeerRejection;
use crate::proto::raft::Hello;

const ETCD_MODE: u32 = 1 << 31;

/// Returns the shard count with the mode's bit. Proofs cover this number, and thereby the mode.
pub(crate) const fn shards_and_mode(hello: &Hello) -> u32 {
    if hello.requires_etcd_mode { hello.shards | ETCD_MODE } else { hello.shards }
}

/// Adds the bit to a hello that is about to be sent.
pub(crate) fn outgoing(hello: Hello) -> Hello {
    Hello { shards: shards_and_mode(&hello), ..hello }
}

/// Moves the bit of a received hello to its field.
pub(crate) fn incoming(hello: Hello) -> Hello {
    let requires_etcd_mode = hello.requires_etcd_mode || hello.shards & ETCD_MODE != 0;
    Hello { shards: hello.shards & !ETCD_MODE, requires_etcd_mode, ..hello }
}

/// Replaces the message of a release before 0.4.0, which reports the bit as a shard count.
pub(crate) fn explain(hello: &Hello, rejection: PeerRejection) -> PeerRejection {
    let shards = shards_and_mode(hello);
    if !hello.requires_etcd_mode || !rejection.message.contains(&format!("{shards} shards")) {
        return rejection;
    }

    let message = format!(
        "node {} requires etcd mode, but another node runs an older release, which does not support that mode; create a new cluster with this release on all nodes",
        hello.node
    );
    PeerRejection::new(rejection.reason, message)
}
