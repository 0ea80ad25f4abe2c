//! The steps of a transaction over several shards. One of these shards, the **home**, decides.
//!
//! | step | goes to | does |
//! |---|---|---|
//! | prepare | the other shards | checks the conditions, reads, **locks** the keys, and keeps the writes of both lists |
//! | commit | the home | picks the list, does the home's part, and writes the **decision**, in one entry |
//! | finish | the other shards | does the writes of the list that was picked, or none, and unlocks |
//! | settle | the home | tells the decision; if there is none, the transaction is aborted from then on |
//! | forget | the home | lets decisions go that all shards have followed |
//!
//! The first entry about a transaction in the home's log decides it. So anybody may settle it at
//! any time, and no time-out matters for what is right. `router/txn` has the whole protocol.
//!
//! # Bytes
//!
//! | part | bytes |
//! |---|---|
//! | step | tag (1), then as below; `1` prepare, `2` commit, `3` finish, `4` settle, `5` forget |
//! | prepare | id (16), age (8), home (varint), latest commit (8), the part (see `txn.rs`) |
//! | commit | id, age, latest commit, fingerprint of the whole transaction (16), votes, the part, positions of its conditions (varints, their number first), failed conditions elsewhere (likewise), room for each list (2 varints), both lists |
//! | votes | number (varint), each: shard, vote (varints) |
//! | list | number of operations (varint), each: `0` of the home, `1` a result, `2` an obstacle (1) |
//! | finish | id, decision (1): `0` aborted, `1` operations, `2` otherwise; vote (varint) |
//! | settle | id, latest commit |
//! | forget | number of ids (varint), the ids |
//! | answer | tag (1): `1` prepared, vote (varint), failed conditions, both lists; `2` answered, committed (1), outcome; `3` late, clock (8); `4` over; `5` settled, decision (1), votes; `6` done |

use bytes::Bytes;

use super::txn::{OperationError, OperationResult, Txn, TxnOutcome};
use crate::types::ShardId;
use crate::util::coding::{Cursor, put_varint};
use crate::util::time::Timestamp;

/// Names one try of a transaction. It is drawn at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId(pub u128);

/// The number that a shard gives to a transaction that it has prepared. It gives out each one once.
pub type PrepareNumber = u64;

/// The votes of the shards that have prepared a transaction.
pub type PrepareNumbers = Vec<(ShardId, PrepareNumber)>;

/// The result of an operation, or the reason why it is not possible.
pub type PreparedResult = Result<OperationResult, OperationError>;

/// See the [module](self).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnStep {
    /// Locks the keys of one shard's part.
    Prepare(Prepare),
    /// Decides at the home.
    Commit(Commit),
    /// Ends the part of one shard.
    Finish {
        /// The transaction.
        id: TxnId,
        /// The decision; `None`: it is aborted.
        decided: Option<CommitDecision>,
    },
    /// Asks the home for the decision.
    Settle {
        /// The transaction.
        id: TxnId,
        /// As in [`Prepare`].
        not_after: Timestamp,
    },
    /// Lets decisions go.
    Forget {
        /// The transactions.
        ids: Vec<TxnId>,
    },
}

/// The part of a shard that is not the home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// The transaction.
    pub id: TxnId,
    /// The time of its first try, in milliseconds. Older transactions go first.
    pub age: u64,
    /// The shard that decides.
    pub home: ShardId,
    /// The home commits it up to this time of its clock, and not later.
    pub not_after: Timestamp,
    /// The conditions and operations on keys of the shard.
    pub part: Txn,
}

/// The home's part, with the votes of the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The transaction.
    pub id: TxnId,
    /// As in [`Prepare`].
    pub age: u64,
    /// As in [`Prepare`].
    pub not_after: Timestamp,
    /// The fingerprint of the whole transaction, by which a repeat is known.
    pub fingerprint: [u8; 16],
    /// The votes of all other shards.
    pub votes: PrepareNumbers,
    /// The conditions and operations on keys of the home.
    pub part: Txn,
    /// The parts of the other shards, as they were prepared.
    pub rest: ParticipantResults,
}

/// The parts of the other shards. With them the home knows the outcome of the whole transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ParticipantResults {
    /// The positions of the home's conditions in the whole transaction.
    pub conditions: Vec<u32>,
    /// The positions of conditions that do not hold in other shards.
    pub failed: Vec<u32>,
    /// Most bytes that the home's gets may find, for each list.
    pub room: [u64; 2],
    /// Both lists of the whole transaction. `None` stands for an operation of the home.
    pub lists: [Vec<Option<PreparedResult>>; 2],
}

/// The decision about a transaction that has committed, for one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitDecision {
    /// True if all conditions held.
    pub succeeded: bool,
    /// The vote of the shard.
    pub vote: PrepareNumber,
}

/// The answer to a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnStepResult {
    /// The keys are locked.
    Prepared {
        /// The vote of the shard.
        vote: PrepareNumber,
        /// The positions of conditions that do not hold, in the part.
        failed: Vec<u32>,
        /// The results that each list of the part will have.
        lists: [Vec<PreparedResult>; 2],
    },
    /// The home has answered the transaction.
    Answered {
        /// True if this try has committed. Otherwise an earlier one has, or the transaction is not
        /// possible.
        committed: bool,
        /// The outcome of the whole transaction.
        outcome: TxnOutcome,
    },
    /// The home does not commit at its present time.
    Late {
        /// That time.
        clock: Timestamp,
    },
    /// Somebody has settled the transaction before it was committed. It never commits.
    Over,
    /// The decision is this for good.
    Settled {
        /// True if all conditions held; `None`: the transaction is aborted.
        succeeded: Option<bool>,
        /// The votes with which it was committed.
        votes: PrepareNumbers,
    },
    /// The step was taken, now or before.
    Done,
}

const PREPARE: u8 = 1;
const COMMIT: u8 = 2;
const FINISH: u8 = 3;
const SETTLE: u8 = 4;
const FORGET: u8 = 5;

const ABORTED: u8 = 0;
const OPERATIONS: u8 = 1;
const OTHERWISE: u8 = 2;

const OF_HOME: u8 = 0;
const RESULT: u8 = 1;
const OBSTACLE: u8 = 2;

const PREPARED: u8 = 1;
const ANSWERED: u8 = 2;
const LATE: u8 = 3;
const OVER: u8 = 4;
const SETTLED: u8 = 5;
const DONE: u8 = 6;

impl TxnStep {
    /// Bytes of keys and values.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Prepare(Prepare { part, .. }) => part.size_bytes(),
            // The rest has a few bytes for each operation.
            Self::Commit(Commit { part, rest, .. }) => {
                part.size_bytes() + 16 * rest.lists.iter().map(Vec::len).sum::<usize>()
            }
            Self::Finish { .. } | Self::Settle { .. } => 0,
            Self::Forget { ids } => 16 * ids.len(),
        }
    }

    /// Adds the bytes of the step to `buffer`.
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Prepare(Prepare { id, age, home, not_after, part }) => {
                buffer.push(PREPARE);
                put_id(buffer, *id);
                buffer.extend_from_slice(&age.to_le_bytes());
                put_varint(buffer, home.0.into());
                put_time(buffer, *not_after);
                part.put(buffer);
            }
            Self::Commit(Commit { id, age, not_after, fingerprint, votes, part, rest }) => {
                buffer.push(COMMIT);
                put_id(buffer, *id);
                buffer.extend_from_slice(&age.to_le_bytes());
                put_time(buffer, *not_after);
                buffer.extend_from_slice(fingerprint);
                put_votes(buffer, votes);
                part.put(buffer);
                put_positions(buffer, &rest.conditions);
                put_positions(buffer, &rest.failed);
                for room in rest.room {
                    put_varint(buffer, room);
                }
                for list in &rest.lists {
                    put_varint(buffer, list.len() as u64);
                    for operation in list {
                        match operation {
                            Some(foreseen) => put_foreseen(buffer, foreseen),
                            None => buffer.push(OF_HOME),
                        }
                    }
                }
            }
            Self::Finish { id, decided } => {
                buffer.push(FINISH);
                put_id(buffer, *id);
                put_decision(buffer, decided.map(|decided| decided.succeeded));
                put_varint(buffer, decided.map_or(0, |decided| decided.vote));
            }
            Self::Settle { id, not_after } => {
                buffer.push(SETTLE);
                put_id(buffer, *id);
                put_time(buffer, *not_after);
            }
            Self::Forget { ids } => {
                buffer.push(FORGET);
                put_varint(buffer, ids.len() as u64);
                for id in ids {
                    put_id(buffer, *id);
                }
            }
        }
    }

    /// Reads a step. Its values share the memory of `bytes`.
    pub(super) fn read(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Self> {
        let tag = cursor.u8()?;
        if tag == FORGET {
            return Some(Self::Forget { ids: many(cursor, read_id)? });
        }
        let id = read_id(cursor)?;
        Some(match tag {
            PREPARE => Self::Prepare(Prepare {
                id,
                age: cursor.u64()?,
                home: read_shard(cursor)?,
                not_after: read_time(cursor)?,
                part: Txn::read(bytes, cursor)?,
            }),
            COMMIT => Self::Commit(Commit {
                id,
                age: cursor.u64()?,
                not_after: read_time(cursor)?,
                fingerprint: cursor.bytes(16)?.try_into().ok()?,
                votes: read_votes(cursor)?,
                part: Txn::read(bytes, cursor)?,
                rest: ParticipantResults {
                    conditions: read_positions(cursor)?,
                    failed: read_positions(cursor)?,
                    room: [cursor.varint()?, cursor.varint()?],
                    lists: [read_list(cursor)?, read_list(cursor)?],
                },
            }),
            FINISH => {
                let (decision, vote) = (read_decision(cursor)?, cursor.varint()?);
                let decided = picked(decision).map(|succeeded| CommitDecision { succeeded, vote });
                Self::Finish { id, decided }
            }
            SETTLE => Self::Settle { id, not_after: read_time(cursor)? },
            _ => return None,
        })
    }
}

impl TxnStepResult {
    /// Adds the bytes of the answer to `buffer`.
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Prepared { vote, failed, lists } => {
                buffer.push(PREPARED);
                put_varint(buffer, *vote);
                put_positions(buffer, failed);
                for list in lists {
                    put_varint(buffer, list.len() as u64);
                    for foreseen in list {
                        put_foreseen(buffer, foreseen);
                    }
                }
            }
            Self::Answered { committed, outcome } => {
                buffer.extend_from_slice(&[ANSWERED, (*committed).into()]);
                outcome.put(buffer);
            }
            Self::Late { clock } => {
                buffer.push(LATE);
                put_time(buffer, *clock);
            }
            Self::Over => buffer.push(OVER),
            Self::Settled { succeeded, votes } => {
                buffer.push(SETTLED);
                put_decision(buffer, *succeeded);
                put_votes(buffer, votes);
            }
            Self::Done => buffer.push(DONE),
        }
    }

    /// Reads an answer. Its values are copied.
    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let foreseen = |cursor: &mut Cursor<'_>| read_foreseen(cursor.u8()?, cursor);
        Some(match cursor.u8()? {
            PREPARED => Self::Prepared {
                vote: cursor.varint()?,
                failed: read_positions(cursor)?,
                lists: [many(cursor, foreseen)?, many(cursor, foreseen)?],
            },
            ANSWERED => {
                let committed = cursor.u8()? != 0;
                Self::Answered { committed, outcome: TxnOutcome::read(cursor)? }
            }
            LATE => Self::Late { clock: read_time(cursor)? },
            OVER => Self::Over,
            SETTLED => {
                let decision = read_decision(cursor)?;
                Self::Settled { succeeded: picked(decision), votes: read_votes(cursor)? }
            }
            DONE => Self::Done,
            _ => return None,
        })
    }
}

/// Adds votes to `buffer`.
#[doc(hidden)]
pub fn put_votes(buffer: &mut Vec<u8>, votes: &[(ShardId, PrepareNumber)]) {
    put_varint(buffer, votes.len() as u64);
    for (shard, vote) in votes {
        put_varint(buffer, shard.0.into());
        put_varint(buffer, *vote);
    }
}

/// Reads what [`put_votes`] wrote.
#[doc(hidden)]
pub fn read_votes(cursor: &mut Cursor<'_>) -> Option<PrepareNumbers> {
    many(cursor, |cursor| Some((read_shard(cursor)?, cursor.varint()?)))
}

fn put_id(buffer: &mut Vec<u8>, id: TxnId) {
    buffer.extend_from_slice(&id.0.to_be_bytes());
}

fn read_id(cursor: &mut Cursor<'_>) -> Option<TxnId> {
    Some(TxnId(u128::from_be_bytes(cursor.bytes(16)?.try_into().ok()?)))
}

fn put_time(buffer: &mut Vec<u8>, time: Timestamp) {
    buffer.extend_from_slice(&time.as_millis().to_le_bytes());
}

fn read_time(cursor: &mut Cursor<'_>) -> Option<Timestamp> {
    cursor.u64().map(Timestamp::from_millis)
}

fn read_shard(cursor: &mut Cursor<'_>) -> Option<ShardId> {
    Some(ShardId(u32::try_from(cursor.varint()?).ok()?))
}

fn put_positions(buffer: &mut Vec<u8>, positions: &[u32]) {
    put_varint(buffer, positions.len() as u64);
    for position in positions {
        put_varint(buffer, (*position).into());
    }
}

fn read_positions(cursor: &mut Cursor<'_>) -> Option<Vec<u32>> {
    many(cursor, |cursor| u32::try_from(cursor.varint()?).ok())
}

fn put_decision(buffer: &mut Vec<u8>, succeeded: Option<bool>) {
    buffer.push(match succeeded {
        None => ABORTED,
        Some(true) => OPERATIONS,
        Some(false) => OTHERWISE,
    });
}

fn read_decision(cursor: &mut Cursor<'_>) -> Option<u8> {
    cursor.u8().filter(|decision| [ABORTED, OPERATIONS, OTHERWISE].contains(decision))
}

/// Returns true if a decision has picked the first list; `None`: it has picked none.
fn picked(decision: u8) -> Option<bool> {
    (decision != ABORTED).then_some(decision == OPERATIONS)
}

fn put_foreseen(buffer: &mut Vec<u8>, foreseen: &PreparedResult) {
    match foreseen {
        Ok(result) => {
            buffer.push(RESULT);
            result.put(buffer);
        }
        Err(why) => buffer.extend_from_slice(&[OBSTACLE, why.tag()]),
    }
}

fn read_foreseen(tag: u8, cursor: &mut Cursor<'_>) -> Option<PreparedResult> {
    match tag {
        RESULT => Some(Ok(OperationResult::read(cursor)?)),
        OBSTACLE => Some(Err(OperationError::of_tag(cursor.u8()?)?)),
        _ => None,
    }
}

fn read_list(cursor: &mut Cursor<'_>) -> Option<Vec<Option<PreparedResult>>> {
    many(cursor, |cursor| {
        Some(match cursor.u8()? {
            OF_HOME => None,
            tag => Some(read_foreseen(tag, cursor)?),
        })
    })
}

/// Reads a number, and then so many items.
fn many<T>(cursor: &mut Cursor<'_>, read: impl Fn(&mut Cursor<'_>) -> Option<T>) -> Option<Vec<T>> {
    let mut all = Vec::new();
    for _ in 0..cursor.varint()? {
        all.push(read(cursor)?);
    }
    Some(all)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::txn::tests::{outcomes, results, transactions};
    use super::*;

    fn ids() -> impl Strategy<Value = TxnId> {
        any::<u128>().prop_map(TxnId)
    }

    fn times() -> impl Strategy<Value = Timestamp> {
        any::<u64>().prop_map(Timestamp::from_millis)
    }

    fn all_votes() -> impl Strategy<Value = PrepareNumbers> {
        vec((any::<u32>().prop_map(ShardId), any::<u64>()), 0..4)
    }

    fn foreseen() -> impl Strategy<Value = PreparedResult> {
        prop_oneof![results().prop_map(Ok), Just(Err(OperationError::Overflow))]
    }

    fn rests() -> impl Strategy<Value = ParticipantResults> {
        let list = || vec(prop::option::of(foreseen()), 0..4);
        let positions = || any::<Vec<u32>>();
        (positions(), positions(), any::<[u64; 2]>(), list(), list()).prop_map(
            |(conditions, failed, room, operations, otherwise)| ParticipantResults {
                conditions,
                failed,
                room,
                lists: [operations, otherwise],
            },
        )
    }

    pub(in crate::command) fn steps() -> impl Strategy<Value = TxnStep> {
        let prepare = (ids(), any::<u64>(), any::<u32>(), times(), transactions());
        let prepare = prepare.prop_map(|(id, age, home, not_after, part)| {
            TxnStep::Prepare(Prepare { id, age, home: ShardId(home), not_after, part })
        });
        let known = (ids(), any::<u64>(), times(), any::<[u8; 16]>());
        let commit = (known, all_votes(), transactions(), rests()).prop_map(
            |((id, age, not_after, fingerprint), votes, part, rest)| {
                TxnStep::Commit(Commit { id, age, not_after, fingerprint, votes, part, rest })
            },
        );
        let decided = (any::<bool>(), any::<u64>())
            .prop_map(|(succeeded, vote)| CommitDecision { succeeded, vote });
        prop_oneof![
            prepare,
            commit,
            (ids(), prop::option::of(decided))
                .prop_map(|(id, decided)| TxnStep::Finish { id, decided }),
            (ids(), times()).prop_map(|(id, not_after)| TxnStep::Settle { id, not_after }),
            vec(ids(), 0..4).prop_map(|ids| TxnStep::Forget { ids }),
        ]
    }

    pub(in crate::command) fn answers() -> impl Strategy<Value = TxnStepResult> {
        let lists = (vec(foreseen(), 0..4), vec(foreseen(), 0..4));
        prop_oneof![
            (any::<u64>(), any::<Vec<u32>>(), lists).prop_map(|(vote, failed, lists)| {
                TxnStepResult::Prepared { vote, failed, lists: lists.into() }
            }),
            (any::<bool>(), outcomes())
                .prop_map(|(committed, outcome)| TxnStepResult::Answered { committed, outcome }),
            times().prop_map(|clock| TxnStepResult::Late { clock }),
            Just(TxnStepResult::Over),
            (any::<Option<bool>>(), all_votes())
                .prop_map(|(succeeded, votes)| TxnStepResult::Settled { succeeded, votes }),
            Just(TxnStepResult::Done),
        ]
    }
}
