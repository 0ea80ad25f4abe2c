//! The two-phase commit steps of a cross-shard transaction. One of the shards, the **primary**
//! (`home` in the code), records the decision. The other shards are the participants.
//!
//! | step | sent to | effect |
//! |---|---|---|
//! | prepare | participants | evaluates the conditions, reads, **locks** the keys, and stores the write intents of both branches |
//! | commit | primary | picks the branch, applies the primary's sub-transaction and records the **decision**, all in one entry |
//! | finish | participants | applies the chosen branch's writes, or none on abort, and releases the locks |
//! | settle | primary | returns the decision; if there is none yet, aborts the transaction permanently |
//! | forget | primary | deletes the decisions that all participants have applied |
//!
//! The first commit or abort of a transaction in the primary shard's log decides its outcome. Any
//! node can therefore resolve a transaction at any time, and correctness never depends on a
//! timeout. `router/txn` describes the complete protocol.
//!
//! # Encoding
//!
//! | item | bytes |
//! |---|---|
//! | step | tag (1), then as below; `1` prepare, `2` commit, `3` finish, `4` settle, `5` forget, `6` commit whose results have the documents of the gets; `7` followed by change log positions, and by the commit or finish that they belong to |
//! | prepare | id (16), age (8), primary shard (varint), commit deadline (8), sub-transaction (see `txn_encoding.rs`) |
//! | commit | id, age, commit deadline, fingerprint of the entire transaction (16), prepare numbers, sub-transaction, indexes of its conditions (count-prefixed varints), participants' failed conditions (likewise), read budget of each branch (2 varints), both branches |
//! | prepare numbers, change log positions | count (varint), each: shard, number (varints) |
//! | branch | operation count (varint), each: `0` belongs to the primary, `1` a result, `2` an error |
//! | finish | id, decision (1): `0` aborted, `1` operations, `2` otherwise; prepare number (varint) |
//! | settle | id, commit deadline |
//! | forget | id count (varint), the ids |
//! | result | tag (1): `1` prepared, prepare number (varint), failed conditions, both branches; `2` answered, committed (1), outcome; `3` late, clock (8); `4` over; `5` settled, decision (1), prepare numbers; `6` done |

use bytes::Bytes;
use kvstore_storage::util::coding::{Cursor, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::fields::read_many;
use super::txn::{OperationError, OperationResult, Txn, TxnOutcome};
use crate::types::ShardId;

/// A random id that identifies one attempt of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId(pub u128);

/// The sequence number that a shard assigns when it prepares a transaction. It is never reused.
pub type PrepareNumber = u64;

/// For each participant shard, the sequence number that it assigned when it prepared the
/// transaction.
pub type PrepareNumbers = Vec<(ShardId, PrepareNumber)>;

/// For each shard that a transaction writes, the number of the first change log row that follows the
/// transaction's locks. Watches use these positions to deliver the transaction's changes together.
/// The list is empty below cluster version 8, and if the transaction writes at most one shard.
pub type TxnPositions = Vec<(ShardId, u64)>;

/// The position of the primary shard in a Commit. The primary replaces it with its own position.
pub const PRIMARY_POSITION: u64 = 0;

/// The result or error of an operation, computed during prepare.
pub type PreparedResult = Result<OperationResult, OperationError>;

/// A two-phase commit message to the primary shard or to a participant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnStep {
    /// Locks the keys of a participant's sub-transaction.
    Prepare(Prepare),
    /// Makes the commit decision on the primary shard.
    Commit(Commit),
    /// Applies the decision on a participant, and releases its locks.
    Finish {
        /// The transaction.
        id: TxnId,
        /// The commit decision, or `None` if the transaction aborted.
        decided: Option<CommitDecision>,
    },
    /// Requests the decision from the primary shard, which aborts the transaction if it is
    /// undecided.
    Settle {
        /// The transaction.
        id: TxnId,
        /// The commit deadline, by the primary shard's clock.
        not_after: Timestamp,
    },
    /// Deletes decision records that are no longer needed.
    Forget {
        /// The transactions.
        ids: Vec<TxnId>,
    },
}

/// The prepare request to a participant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// The transaction.
    pub id: TxnId,
    /// The time of the first attempt, in milliseconds. Older transactions have priority (wait-die).
    pub age: u64,
    /// The primary shard, which records the decision.
    pub home: ShardId,
    /// The commit deadline, by the primary shard's clock.
    pub not_after: Timestamp,
    /// The conditions and operations on the participant's keys.
    pub part: Txn,
}

/// The commit request to the primary shard, which includes the participants' prepare results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The transaction.
    pub id: TxnId,
    /// The time of the first attempt, in milliseconds. Older transactions have priority (wait-die).
    pub age: u64,
    /// The commit deadline, by the primary shard's clock.
    pub not_after: Timestamp,
    /// The fingerprint of the entire transaction, which identifies an idempotent retry.
    pub fingerprint: [u8; 16],
    /// The sequence number that each participant assigned when it prepared the transaction.
    pub votes: PrepareNumbers,
    /// The conditions and operations on the primary shard's keys.
    pub part: Txn,
    /// The results of the participants' sub-transactions.
    pub rest: ParticipantResults,
}

/// The participants' prepare results, from which the primary shard derives the outcome of the
/// entire transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ParticipantResults {
    /// For each condition on the primary shard's keys, its index in the entire transaction's
    /// condition list.
    pub conditions: Vec<u32>,
    /// The indexes of the conditions that failed on participants.
    pub failed: Vec<u32>,
    /// The maximum number of bytes that the get operations on the primary shard may return, for the
    /// transaction's success branch and its failure branch.
    pub room: [u64; 2],
    /// The operation results of the entire transaction, with one list for the success branch and
    /// one for the failure branch. `None` marks an operation that the primary shard has yet to
    /// execute.
    pub lists: [Vec<Option<PreparedResult>>; 2],
    /// True if `lists` has the documents that the gets returned, for the record of the request id.
    /// Otherwise each get appears to have found nothing. Needs cluster version 8.
    pub has_reads: bool,
    /// The change log positions, with [`PRIMARY_POSITION`] for the primary shard.
    pub positions: TxnPositions,
}

/// The decision of a committed transaction, as sent to one participant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitDecision {
    /// True if all conditions held.
    pub succeeded: bool,
    /// The sequence number that the participant assigned when it prepared the transaction.
    pub vote: PrepareNumber,
    /// The change log positions, if they include this participant.
    pub positions: TxnPositions,
}

/// The result of a two-phase commit step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnStepResult {
    /// The keys are locked.
    Prepared {
        /// The unique sequence number that the participant assigned to this prepare step.
        vote: PrepareNumber,
        /// The indexes of the failed conditions within the sub-transaction.
        failed: Vec<u32>,
        /// The results that the participant's operations would have if the transaction's conditions
        /// hold (first list) or fail (second list).
        lists: [Vec<PreparedResult>; 2],
    },
    /// The primary shard has determined the transaction's outcome.
    Answered {
        /// True if this attempt committed. False if an earlier attempt of the same request had
        /// already committed, or if an operation failed.
        committed: bool,
        /// The outcome of the entire transaction.
        outcome: TxnOutcome,
    },
    /// The commit was rejected because, by the primary shard's clock, its deadline has passed or is
    /// too far in the future.
    Late {
        /// The primary shard's current time.
        clock: Timestamp,
    },
    /// A Settle step aborted the transaction before the commit arrived. This attempt never commits.
    Over,
    /// The final decision.
    Settled {
        /// For a committed transaction, whether all its conditions held. `None` if the transaction
        /// aborted.
        succeeded: Option<bool>,
        /// The sequence numbers of the participants' prepare steps, as recorded with the commit
        /// decision.
        votes: PrepareNumbers,
    },
    /// The step was applied, either now or earlier.
    Done,
}

const PREPARE: u8 = 1;
const COMMIT: u8 = 2;
const FINISH: u8 = 3;
const SETTLE: u8 = 4;
const FORGET: u8 = 5;
const COMMIT_WITH_READS: u8 = 6;
const WITH_POSITIONS: u8 = 7;

const ABORTED: u8 = 0;
const OPERATIONS: u8 = 1;
const OTHERWISE: u8 = 2;

const ON_PRIMARY: u8 = 0;
const RESULT: u8 = 1;
const OPERATION_ERROR: u8 = 2;

const PREPARED: u8 = 1;
const ANSWERED: u8 = 2;
const LATE: u8 = 3;
const OVER: u8 = 4;
const SETTLED: u8 = 5;
const DONE: u8 = 6;

impl TxnStep {
    /// Returns the total size of the step's keys and values, in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Prepare(Prepare { part, .. }) => part.size_bytes(),
            // The participants' results take a few bytes per operation.
            Self::Commit(Commit { part, rest, .. }) => {
                let results = rest.lists.iter().flatten().flatten().flatten();
                part.size_bytes()
                    + 16 * rest.lists.iter().map(Vec::len).sum::<usize>()
                    + results.map(OperationResult::found_bytes).sum::<usize>()
            }
            Self::Finish { .. } => 8 * self.positions().len(),
            Self::Settle { .. } => 0,
            Self::Forget { ids } => 16 * ids.len(),
        }
    }

    fn positions(&self) -> &[(ShardId, u64)] {
        match self {
            Self::Commit(commit) => &commit.rest.positions,
            Self::Finish { decided: Some(decided), .. } => &decided.positions,
            _ => &[],
        }
    }

    /// Appends the encoded step to `buffer`.
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        if !self.positions().is_empty() {
            buffer.push(WITH_POSITIONS);
            put_votes(buffer, self.positions());
        }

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
                buffer.push(if rest.has_reads { COMMIT_WITH_READS } else { COMMIT });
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
                            Some(foreseen) => put_prepared_result(buffer, foreseen),
                            None => buffer.push(ON_PRIMARY),
                        }
                    }
                }
            }
            Self::Finish { id, decided } => {
                buffer.push(FINISH);
                put_id(buffer, *id);
                put_decision(buffer, decided.as_ref().map(|decided| decided.succeeded));
                put_varint(buffer, decided.as_ref().map_or(0, |decided| decided.vote));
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

    /// Decodes a two-phase commit step. Its values reference the `bytes` buffer instead of copying
    /// it.
    pub(super) fn read(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Option<Self> {
        let mut tag = cursor.u8()?;
        let mut positions = TxnPositions::new();
        if tag == WITH_POSITIONS {
            positions = read_votes(cursor)?;
            tag = cursor.u8().filter(|tag| [COMMIT, COMMIT_WITH_READS, FINISH].contains(tag))?;
        }
        if tag == FORGET {
            return Some(Self::Forget { ids: read_many(cursor, read_id)? });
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
            COMMIT | COMMIT_WITH_READS => Self::Commit(Commit {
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
                    has_reads: tag == COMMIT_WITH_READS,
                    positions,
                },
            }),
            FINISH => {
                let (decision, vote) = (read_decision(cursor)?, cursor.varint()?);
                let decided =
                    picked(decision).map(|succeeded| CommitDecision { succeeded, vote, positions });
                Self::Finish { id, decided }
            }
            SETTLE => Self::Settle { id, not_after: read_time(cursor)? },
            _ => return None,
        })
    }
}

impl TxnStepResult {
    /// Appends the encoded result to `buffer`.
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::Prepared { vote, failed, lists } => {
                buffer.push(PREPARED);
                put_varint(buffer, *vote);
                put_positions(buffer, failed);
                for list in lists {
                    put_varint(buffer, list.len() as u64);
                    for foreseen in list {
                        put_prepared_result(buffer, foreseen);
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

    /// Decodes the result of a two-phase commit step, copying its values out of the input buffer.
    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let foreseen = |cursor: &mut Cursor<'_>| read_prepared_result(cursor.u8()?, cursor);
        Some(match cursor.u8()? {
            PREPARED => Self::Prepared {
                vote: cursor.varint()?,
                failed: read_positions(cursor)?,
                lists: [read_many(cursor, foreseen)?, read_many(cursor, foreseen)?],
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

/// Appends [`PrepareNumbers`] or [`TxnPositions`] to `buffer`.
pub fn put_votes(buffer: &mut Vec<u8>, votes: &[(ShardId, PrepareNumber)]) {
    put_varint(buffer, votes.len() as u64);
    for (shard, vote) in votes {
        put_varint(buffer, shard.0.into());
        put_varint(buffer, *vote);
    }
}

/// Reads what [`put_votes`] wrote.
pub fn read_votes(cursor: &mut Cursor<'_>) -> Option<PrepareNumbers> {
    read_many(cursor, |cursor| Some((read_shard(cursor)?, cursor.varint()?)))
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
    read_many(cursor, |cursor| u32::try_from(cursor.varint()?).ok())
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

/// Decodes a commit decision. Returns whether the committed transaction's conditions held, or
/// `None` if the transaction aborted.
fn picked(decision: u8) -> Option<bool> {
    (decision != ABORTED).then_some(decision == OPERATIONS)
}

fn put_prepared_result(buffer: &mut Vec<u8>, foreseen: &PreparedResult) {
    match foreseen {
        Ok(result) => {
            buffer.push(RESULT);
            result.put(buffer);
        }
        Err(why) => {
            buffer.push(OPERATION_ERROR);
            why.put(buffer);
        }
    }
}

fn read_prepared_result(tag: u8, cursor: &mut Cursor<'_>) -> Option<PreparedResult> {
    match tag {
        RESULT => Some(Ok(OperationResult::read(cursor)?)),
        OPERATION_ERROR => Some(Err(OperationError::read(cursor)?)),
        _ => None,
    }
}

fn read_list(cursor: &mut Cursor<'_>) -> Option<Vec<Option<PreparedResult>>> {
    read_many(cursor, |cursor| {
        Some(match cursor.u8()? {
            ON_PRIMARY => None,
            tag => Some(read_prepared_result(tag, cursor)?),
        })
    })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::txn::tests::{errors, outcomes, results, transactions};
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
        prop_oneof![results().prop_map(Ok), errors().prop_map(Err)]
    }

    fn rests() -> impl Strategy<Value = ParticipantResults> {
        let list = || vec(prop::option::of(foreseen()), 0..4);
        let indexes = any::<(Vec<u32>, Vec<u32>)>();
        (indexes, any::<[u64; 2]>(), list(), list(), any::<bool>(), all_votes()).prop_map(
            |((conditions, failed), room, operations, otherwise, has_reads, positions)| {
                let lists = [operations, otherwise];
                ParticipantResults { conditions, failed, room, lists, has_reads, positions }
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
        let decided = (any::<bool>(), any::<u64>(), all_votes())
            .prop_map(|(succeeded, vote, positions)| CommitDecision { succeeded, vote, positions });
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
