//! The commands that grant, renew and end leases, and their outcomes.
//!
//! A lease is stored in one shard, its **home** ([`lease_hash`]). Its keys can be in any shard.
//!
//! | command | subtag (1), then |
//! |---|---|
//! | grant | `1`, id, ttl, owner (slice), maximum number of leases |
//! | renew | `2`, ids, user |
//! | revoke | `3`, id, user |
//! | expire | `4`, ids, time, milliseconds of service |
//! | release | `5`, ids, revoked (1) |
//! | postpone | `6`, count, each: id, time, milliseconds to wait |
//!
//! | outcome | subtag (1), then |
//! |---|---|
//! | granted | `1`, id |
//! | too many, id taken | `2`, `3` |
//! | not the owner | `4`, id |
//! | renewed | `5`, ended ids |
//! | progress | `6`, ended leases, remaining work (1): `0` none, `1` blocked, `2` more |
//!
//! Numbers are varints, and a list starts with its length. A user is `0` for any, or `1` and a name
//! (slice). The subtags `7` and `8` are taken (`encoding.rs`).

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::TtlSeconds;
use super::fields::read_bool;
use super::lease_scope::principal;
use crate::types::LeaseId;

/// The low bits of an id, which are always random. The 16 bits above them select the home.
const RANDOM_BITS: u32 = 47;

/// Returns the position of a lease in the hash space. The shard that owns it is the lease's home.
/// Key groups do not apply, and granted ids sort in the order of their homes.
pub const fn lease_hash(id: LeaseId) -> u64 {
    (id.get() >> RANDOM_BITS) << (RANDOM_BITS + 1)
}

/// Builds an id whose home depends only on `placement`.
pub fn new_lease_id(placement: u64, random: u64) -> LeaseId {
    let home = (placement >> (RANDOM_BITS + 1)) << RANDOM_BITS;
    LeaseId::new(home | (random >> (u64::BITS - RANDOM_BITS))).unwrap_or(LeaseId::MIN)
}

/// The user on whose behalf a lease is used.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LeaseUser {
    /// An administrator, or any client if authentication is disabled.
    #[default]
    Any,
    /// A user who may use only their own leases.
    Named(String),
}

/// The lease to which a put attaches its key. Fingerprints cover only the id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRef {
    /// The lease.
    pub id: LeaseId,
    /// The user who sent the put.
    pub user: LeaseUser,
    /// True if the router has checked the lease at its home, which is another shard. Otherwise the
    /// put succeeds only if the key's shard stores the lease.
    pub is_verified: bool,
}

/// The reason why a lease cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseError {
    /// The lease has ended or never existed.
    NotFound,
    /// The lease belongs to another user.
    NotOwner,
}

/// A change to the leases of one shard. All except `Grant` are idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseCommand {
    /// Creates a lease in its home.
    Grant {
        /// A new id. It differs between the attempts of one request.
        id: LeaseId,
        /// The time that the grant and each renewal allow.
        ttl: TtlSeconds,
        /// The user's principal, or empty without authentication.
        owner: String,
        /// The grant fails if the shard is already the home of this many leases.
        leases_max: u64,
    },
    /// Restarts the TTLs of leases in their home, even if their deadlines have passed.
    Renew {
        /// The leases.
        ids: Vec<LeaseId>,
        /// The user who sent the request.
        user: LeaseUser,
    },
    /// Ends a lease in its home, and starts to remove its keys there.
    Revoke {
        /// The lease.
        id: LeaseId,
        /// The user who sent the request.
        user: LeaseUser,
    },
    /// Handles due timers in the home: ends the overdue leases, and reschedules the others.
    Expire {
        /// The leases.
        ids: Vec<LeaseId>,
        /// A time at which the leader had a quorum. Leases with a later deadline do not end.
        at: Timestamp,
        /// For how long the leader had accepted renewals without interruption by then.
        serving_ms: u64,
    },
    /// Removes keys of leases that their home has reported as ended.
    Release {
        /// The leases.
        ids: Vec<LeaseId>,
        /// True if watchers see the keys as deleted, and false if as expired.
        is_revoked: bool,
    },
    /// Reschedules due timers.
    Postpone(Vec<Postponement>),
}

/// A new time for the timer of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Postponement {
    /// The lease.
    pub id: LeaseId,
    /// The timer's time when the leader read it. A timer that has changed since is left alone.
    pub due: Timestamp,
    /// The time until the next check.
    pub wait_ms: u64,
}

/// The outcome of a [`LeaseCommand`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseOutcome {
    /// The lease was created.
    Granted(LeaseId),
    /// The shard has reached its limit on leases; nothing changed.
    TooMany,
    /// Another lease has the id; nothing changed.
    IdTaken,
    /// This lease belongs to another user, and is unchanged.
    NotOwner(LeaseId),
    /// The leases were renewed.
    Renewed {
        /// The exceptions, which have ended or never existed.
        ended: Vec<LeaseId>,
    },
    /// The outcome of the other commands, each of which does a bounded amount of work.
    Progress {
        /// The number of leases that the command ended.
        ended: u64,
        /// The work that is left.
        backlog: LeaseBacklog,
    },
}

/// The work that a lease command has left for a later command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseBacklog {
    /// No work is left.
    Empty = 0,
    /// Keys remain that cannot be removed yet, typically because a transaction has locked them.
    Blocked = 1,
    /// The next command can continue immediately.
    Ready = 2,
}

/// The owner of the leases that were migrated from etcd, which has no owners. Every user who may write
/// the keys of such a lease may use it. No principal ends with a line feed, and the text before the
/// line feed is shown as the owner's name.
pub const MIGRATED_OWNER: &str = "(migrated)\n";

impl LeaseUser {
    /// True if the user may use a lease of `owner`.
    pub fn may_use(&self, owner: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Named(name) => principal(name) == owner || owner == MIGRATED_OWNER,
        }
    }

    /// Returns the length of the name.
    pub const fn size_bytes(&self) -> usize {
        match self {
            Self::Any => 0,
            Self::Named(name) => name.len(),
        }
    }

    /// Appends the encoding.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        buffer.push((*self != Self::Any).into());
        if let Self::Named(name) = self {
            put_slice(buffer, name.as_bytes());
        }
    }

    /// Reads what [`Self::put`] wrote.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(if read_bool(cursor)? { Self::Named(read_text(cursor)?) } else { Self::Any })
    }
}

impl LeaseRef {
    /// Returns an unverified reference.
    pub const fn new(id: LeaseId, user: LeaseUser) -> Self {
        Self { id, user, is_verified: false }
    }

    /// Appends the encoding: id, user, verified (1).
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.id.get());
        self.user.put(buffer);
        buffer.push(self.is_verified.into());
    }

    /// Reads what [`Self::put`] wrote.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let (id, user) = (read_id(cursor)?, LeaseUser::read(cursor)?);
        Some(Self { id, user, is_verified: read_bool(cursor)? })
    }
}

impl LeaseCommand {
    pub(super) const fn is_grant(&self) -> bool {
        matches!(self, Self::Grant { .. })
    }

    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Grant { owner, .. } => owner.len(),
            Self::Renew { ids, user } => size_of_val(&ids[..]) + user.size_bytes(),
            Self::Revoke { user, .. } => user.size_bytes(),
            Self::Expire { ids, .. } | Self::Release { ids, .. } => size_of_val(&ids[..]),
            Self::Postpone(timers) => size_of_val(&timers[..]),
        }
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Grant { id, ttl, owner, leases_max } => {
                buffer.push(1);
                put_varint(buffer, id.get());
                put_varint(buffer, ttl.get().into());
                put_slice(buffer, owner.as_bytes());
                put_varint(buffer, *leases_max);
            }
            Self::Renew { ids, user } => {
                buffer.push(2);
                put_lease_ids(buffer, ids);
                user.put(buffer);
            }
            Self::Revoke { id, user } => {
                buffer.push(3);
                put_varint(buffer, id.get());
                user.put(buffer);
            }
            Self::Expire { ids, at, serving_ms } => {
                buffer.push(4);
                put_lease_ids(buffer, ids);
                put_varint(buffer, at.as_millis());
                put_varint(buffer, *serving_ms);
            }
            Self::Release { ids, is_revoked } => {
                buffer.push(5);
                put_lease_ids(buffer, ids);
                buffer.push((*is_revoked).into());
            }
            Self::Postpone(timers) => {
                buffer.push(6);
                put_varint(buffer, timers.len() as u64);
                for Postponement { id, due, wait_ms } in timers {
                    for number in [id.get(), due.as_millis(), *wait_ms] {
                        put_varint(buffer, number);
                    }
                }
            }
        }
    }

    pub(super) fn read(subtag: u8, cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match subtag {
            1 => Self::Grant {
                id: read_id(cursor)?,
                ttl: TtlSeconds::new(u32::try_from(cursor.varint()?).ok()?)?,
                owner: read_text(cursor)?,
                leases_max: cursor.varint()?,
            },
            2 => Self::Renew { ids: read_lease_ids(cursor)?, user: LeaseUser::read(cursor)? },
            3 => Self::Revoke { id: read_id(cursor)?, user: LeaseUser::read(cursor)? },
            4 => Self::Expire {
                ids: read_lease_ids(cursor)?,
                at: Timestamp::from_millis(cursor.varint()?),
                serving_ms: cursor.varint()?,
            },
            5 => Self::Release { ids: read_lease_ids(cursor)?, is_revoked: read_bool(cursor)? },
            6 => {
                let mut timers = Vec::new();
                for _ in 0..cursor.varint()? {
                    let (id, due) = (read_id(cursor)?, Timestamp::from_millis(cursor.varint()?));
                    timers.push(Postponement { id, due, wait_ms: cursor.varint()? });
                }
                Self::Postpone(timers)
            }
            _ => return None,
        })
    }
}

impl LeaseOutcome {
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Granted(id) => {
                buffer.push(1);
                put_varint(buffer, id.get());
            }
            Self::TooMany => buffer.push(2),
            Self::IdTaken => buffer.push(3),
            Self::NotOwner(id) => {
                buffer.push(4);
                put_varint(buffer, id.get());
            }
            Self::Renewed { ended } => {
                buffer.push(5);
                put_lease_ids(buffer, ended);
            }
            Self::Progress { ended, backlog } => {
                buffer.push(6);
                put_varint(buffer, *ended);
                buffer.push(*backlog as u8);
            }
        }
    }

    pub(super) fn read(subtag: u8, cursor: &mut Cursor<'_>) -> Option<Self> {
        Some(match subtag {
            1 => Self::Granted(read_id(cursor)?),
            2 => Self::TooMany,
            3 => Self::IdTaken,
            4 => Self::NotOwner(read_id(cursor)?),
            5 => Self::Renewed { ended: read_lease_ids(cursor)? },
            6 => Self::Progress {
                ended: cursor.varint()?,
                backlog: match cursor.u8()? {
                    0 => LeaseBacklog::Empty,
                    1 => LeaseBacklog::Blocked,
                    2 => LeaseBacklog::Ready,
                    _ => return None,
                },
            },
            _ => return None,
        })
    }
}

/// Appends a list of ids.
pub fn put_lease_ids(buffer: &mut Vec<u8>, ids: &[LeaseId]) {
    put_varint(buffer, ids.len() as u64);
    for id in ids {
        put_varint(buffer, id.get());
    }
}

/// Reads what [`put_lease_ids`] wrote.
pub fn read_lease_ids(cursor: &mut Cursor<'_>) -> Option<Vec<LeaseId>> {
    (0..cursor.varint()?).map(|_| read_id(cursor)).collect()
}

fn read_id(cursor: &mut Cursor<'_>) -> Option<LeaseId> {
    LeaseId::new(cursor.varint()?)
}

fn read_text(cursor: &mut Cursor<'_>) -> Option<String> {
    String::from_utf8(cursor.slice()?.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::{
        Change, Command, Outcome, decode_outcomes, decode_proposal, encode_outcomes,
        encode_proposal,
    };

    proptest! {
        #[test]
        fn commands_and_outcomes_round_trip(
            id: LeaseId, ids: Vec<LeaseId>, ttl: TtlSeconds, name: String, number: u64, time: u64,
        ) {
            let at = Timestamp::from_millis(time);
            let commands = [
                LeaseCommand::Grant { id, ttl, owner: name.clone(), leases_max: number },
                LeaseCommand::Renew { ids: ids.clone(), user: LeaseUser::Named(name) },
                LeaseCommand::Revoke { id, user: LeaseUser::Any },
                LeaseCommand::Expire { ids: ids.clone(), at, serving_ms: number },
                LeaseCommand::Release { ids: ids.clone(), is_revoked: number < time },
                LeaseCommand::Postpone(vec![Postponement { id, due: at, wait_ms: number }]),
            ];
            let commands = commands.map(|command| Command::from(Change::Lease(command)));
            let decoded = decode_proposal(&encode_proposal(at, commands.iter()));
            prop_assert_eq!(decoded, Ok((at, commands.to_vec())));

            let progress = |backlog| LeaseOutcome::Progress { ended: number, backlog };
            let outcomes = [
                LeaseOutcome::Granted(id),
                LeaseOutcome::TooMany,
                LeaseOutcome::IdTaken,
                LeaseOutcome::NotOwner(id),
                LeaseOutcome::Renewed { ended: ids },
                progress(LeaseBacklog::Empty),
                progress(LeaseBacklog::Blocked),
                progress(LeaseBacklog::Ready),
            ];
            let outcomes = outcomes.map(|outcome| Outcome::Lease(Box::new(outcome)));
            prop_assert_eq!(decode_outcomes(&encode_outcomes(&outcomes)), Ok(outcomes.to_vec()));
        }

        #[test]
        fn home_depends_only_on_the_placement(placement: u64, random: u64) {
            let id = new_lease_id(placement, random);
            prop_assert!(i64::try_from(id.get()).is_ok());
            prop_assert_eq!(lease_hash(id), placement & (0xffff << 48));
        }
    }
}
