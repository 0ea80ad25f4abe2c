//! etcd's buckets, and the records in them.

use bytes::Bytes;
use prost::Message;

/// Maps each [`RevisionKey`] to a [`KeyValue`].
pub(crate) const KEYS: &str = "key";
/// Maps each big-endian id to a [`Lease`].
pub(crate) const LEASES: &str = "lease";
pub(crate) const META: &str = "meta";
pub(crate) const AUTH: &str = "auth";
pub(crate) const USERS: &str = "authUsers";
pub(crate) const ROLES: &str = "authRoles";
pub(crate) const MEMBERS: &str = "members";
/// kvstore's own bucket, which etcd ignores.
pub(crate) const KVSTORE: &str = "kvstore";

/// The buckets that describe the etcd cluster rather than its data.
pub(crate) const CLUSTER_BUCKETS: [&str; 4] = ["alarm", "cluster", MEMBERS, "members_removed"];

/// The entries of [`META`] that hold the last finished and the last started compaction.
pub(crate) const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
/// An entry of [`META`] since etcd 3.6.
pub(crate) const STORAGE_VERSION: &str = "storageVersion";
/// An entry of [`AUTH`].
pub(crate) const AUTH_ENABLED: &str = "authEnabled";
/// The entry of [`AUTH`] that counts the changes to users and roles.
pub(crate) const AUTH_REVISION: &str = "authRevision";
/// The entry of [`KVSTORE`] that holds an [`ExportReport`].
pub(crate) const REPORT: &str = "report";

/// etcd's role with all permissions, whatever its list of permissions contains, and the user who
/// must have that role.
pub const ROOT: &str = "root";

/// Identifies one write. Encoded as both numbers in big-endian order, joined by `_`, and followed by
/// `t` for a delete.
#[derive(Clone, Copy)]
pub(crate) struct RevisionKey {
    pub(crate) revision: i64,
    /// The position among the writes of the revision.
    pub(crate) position: i64,
    pub(crate) is_tombstone: bool,
}

impl RevisionKey {
    /// Returns the key of a put that is the first write of `revision`.
    pub(crate) const fn first_of(revision: i64) -> Self {
        Self { revision, position: 0, is_tombstone: false }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mark: &[u8] = if self.is_tombstone { b"t" } else { b"" };
        [&self.revision.to_be_bytes()[..], b"_", &self.position.to_be_bytes(), mark].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (revision, rest) = bytes.split_first_chunk()?;
        let (position, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let revision = i64::from_be_bytes(*revision);
        let position = i64::from_be_bytes(*position);

        let is_valid = revision >= 0 && position >= 0 && matches!(mark, b"" | b"t");
        is_valid.then_some(Self { revision, position, is_tombstone: !mark.is_empty() })
    }
}

/// A key at one revision.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyValue {
    /// The key, which is never empty.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The revision that created the key.
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    /// The revision that wrote this value.
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// The number of writes since the key was created.
    #[prost(int64, tag = "4")]
    pub version: i64,
    /// The value.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    /// The id of the key's lease, or 0. If that lease does not exist, etcd never expires the key.
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

impl KeyValue {
    pub(crate) fn is_valid(&self) -> bool {
        !self.key.is_empty()
            && (1..=self.mod_revision).contains(&self.create_revision)
            && self.version > 0
    }
}

/// A lease. etcd stores no deadline, so a lease starts over after a restore.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lease {
    /// The id, which may be negative but not 0.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted TTL in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The seconds that remained at the last checkpoint, or 0 without a checkpoint.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// A user of etcd.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct User {
    /// The user's name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The bcrypt hash of the password, if there is one.
    #[prost(bytes = "bytes", tag = "2")]
    pub password: Bytes,
    /// The names of the user's roles.
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    /// The options with which the user was created.
    #[prost(message, optional, tag = "4")]
    pub options: Option<UserOptions>,
}

impl User {
    /// True if the user can log in with a password.
    pub fn has_password(&self) -> bool {
        !self.password.is_empty() && !self.options.as_ref().is_some_and(|it| it.no_password)
    }
}

/// The options of a [`User`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UserOptions {
    /// True if the user can authenticate only with a certificate.
    #[prost(bool, tag = "1")]
    pub no_password: bool,
}

/// A role of etcd.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Role {
    /// The role's name.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The keys that the role may access.
    #[prost(message, repeated, tag = "2")]
    pub permissions: Vec<Permission>,
}

/// Access to a key or a range.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Permission {
    /// [`Self::READ`], [`Self::WRITE`] or [`Self::READ_WRITE`].
    #[prost(int32, tag = "1")]
    pub kind: i32,
    /// The key, or the start of the range.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The exclusive end of the range. Empty for a single key, and `\0` for no upper bound.
    #[prost(bytes = "bytes", tag = "3")]
    pub range_end: Bytes,
}

impl Permission {
    /// Allows reads.
    pub const READ: i32 = 0;
    /// Allows writes.
    pub const WRITE: i32 = 1;
    /// Allows reads and writes.
    pub const READ_WRITE: i32 = 2;
}

/// How the users of a snapshot differ from those of the kvstore cluster that wrote it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ExportReport {
    /// Messages for the operator.
    #[prost(string, repeated, tag = "1")]
    pub warnings: Vec<String>,
    /// True if the user [`ROOT`] exists only because etcd needs it.
    #[prost(bool, tag = "2")]
    pub has_placeholder_root: bool,
}
