//! The protocols that share `Request::Ask`, whose payload is opaque to the Raft layer.

/// The first byte of a payload. All values are in one enum, so that the compiler rejects a duplicate.
#[repr(u8)]
pub(crate) enum AskKind {
    Read = 1,
    Users = 2,
    Backup = 3,
    Observe = 4,
    ConsistencyCheck = 5,
    Inspect = 6,
    SplitSpace = 12,
    Clock = 16,
    DiskFull = 17,
    Health = 18,
    ReplicaSize = 19,
}
