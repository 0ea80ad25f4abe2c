//! A hello repeats `Hello::requires_etcd_mode` in the top bit of the shard count, and the proofs cover
//! the mode only through that bit. Release 0.7.0 computes its proofs in the same way.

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
