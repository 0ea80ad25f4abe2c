//! The encoding of a list of [`Outcome`]s.
//!
//! | bytes | what |
//! |---|---|
//! | 0 | version, `1` |
//! | varint | number of outcomes |
//! | each | tag (1): `1` put, version (varint); `2` delete, deleted (1); `3` put many, count (varint); `4` done; `5` mismatch, expected and actual version (varints); `6` request id used for another kind of write; `7` split, done (1); `8` closed; `9` transaction, see `txn_encoding.rs`; `10` two-phase commit step, see `txn_step.rs`; `11` locked; `12` delete many: keys processed, keys deleted, highest version to delete (varints); `13` deferred; `14` too large; `15` retry too large; `16` and a subtag (1): `1` to `6` lease outcomes, see `lease.rs`; `7` etcd, see `etcd/encoding.rs`; `17` draining; `18` retry in doubt; `19` reconciled, keys processed (varint); `20` purged, count (varint); `21` over quota, see `quota_violation.rs`; `22` a step's result and quota findings; `23` the same and a history time (varint); `24` purged keys: keys processed, count (varints); `25` history time (varint); `26` the next change log row or 0 (varint) and change log positions, followed by an outcome `22` or `23` |

use std::num::NonZeroU64;

use bytes::Bytes;
use kvstore_storage::util::coding::{Cursor, put_varint};
use kvstore_storage::util::time::Timestamp;

use super::{DecodeError, SUBTAG_ETCD, VERSION};
use crate::command::etcd::EtcdOutcome;
use crate::command::fields::read_many;
use crate::command::{
    DetailedStep, LeaseOutcome, Outcome, QuotaFindings, QuotaViolation, TxnOutcome, TxnStepResult,
    put_votes, read_votes,
};
use crate::types::Version;

const OUTCOME_PUT: u8 = 1;
const OUTCOME_DELETE: u8 = 2;
const OUTCOME_PUT_MANY: u8 = 3;
const OUTCOME_DONE: u8 = 4;
const OUTCOME_MISMATCH: u8 = 5;
const OUTCOME_REQUEST_ID_REUSED: u8 = 6;
const OUTCOME_SPLIT: u8 = 7;
const OUTCOME_CLOSED: u8 = 8;
const OUTCOME_TXN: u8 = 9;
const OUTCOME_DELETE_MANY: u8 = 12;
const OUTCOME_TXN_STEP: u8 = 10;
const OUTCOME_LOCKED: u8 = 11;
const OUTCOME_DEFERRED: u8 = 13;
const OUTCOME_TOO_LARGE: u8 = 14;
const OUTCOME_READS_LOST: u8 = 15;
const OUTCOME_SUBTAGGED: u8 = 16;
const OUTCOME_DRAINING: u8 = 17;
const OUTCOME_RETRY_IN_DOUBT: u8 = 18;
const OUTCOME_RECONCILED: u8 = 19;
const OUTCOME_PURGED: u8 = 20;
const OUTCOME_OVER_QUOTA: u8 = 21;
const OUTCOME_STEP_WITH_FINDINGS: u8 = 22;
const OUTCOME_STEP_WITH_TIME: u8 = 23;
const OUTCOME_PURGED_KEYS: u8 = 24;
const OUTCOME_HISTORY_TIME: u8 = 25;
const OUTCOME_STEP_WITH_POSITIONS: u8 = 26;

/// Encodes outcomes, in the order of their commands.
pub fn encode_outcomes(outcomes: &[Outcome]) -> Bytes {
    let mut buffer = Vec::with_capacity(4 + outcomes.len() * 6);
    buffer.push(VERSION);
    put_varint(&mut buffer, outcomes.len() as u64);
    for outcome in outcomes {
        match outcome {
            Outcome::Put { version } => {
                buffer.push(OUTCOME_PUT);
                put_varint(&mut buffer, version.0);
            }
            Outcome::Delete { deleted } => {
                buffer.extend_from_slice(&[OUTCOME_DELETE, (*deleted).into()]);
            }
            Outcome::PutMany { count } => {
                buffer.push(OUTCOME_PUT_MANY);
                put_varint(&mut buffer, (*count).into());
            }
            Outcome::Done => buffer.push(OUTCOME_DONE),
            Outcome::Mismatch { expected, actual } => {
                buffer.push(OUTCOME_MISMATCH);
                put_varint(&mut buffer, expected.0);
                put_varint(&mut buffer, actual.0);
            }
            Outcome::RequestIdReused => buffer.push(OUTCOME_REQUEST_ID_REUSED),
            Outcome::Split { done } => {
                buffer.extend_from_slice(&[OUTCOME_SPLIT, (*done).into()]);
            }
            Outcome::Closed => buffer.push(OUTCOME_CLOSED),
            Outcome::Txn(outcome) => {
                buffer.push(OUTCOME_TXN);
                outcome.put(&mut buffer);
            }
            Outcome::DeleteMany { done, deleted, upto } => {
                buffer.push(OUTCOME_DELETE_MANY);
                put_varint(&mut buffer, (*done).into());
                put_varint(&mut buffer, (*deleted).into());
                put_varint(&mut buffer, upto.0);
            }
            Outcome::TxnStep(answer) => {
                buffer.push(OUTCOME_TXN_STEP);
                answer.put(&mut buffer);
            }
            Outcome::Lease(outcome) => {
                buffer.push(OUTCOME_SUBTAGGED);
                outcome.put(&mut buffer);
            }
            Outcome::Etcd(outcome) => {
                buffer.extend_from_slice(&[OUTCOME_SUBTAGGED, SUBTAG_ETCD]);
                outcome.put(&mut buffer);
            }
            Outcome::Locked => buffer.push(OUTCOME_LOCKED),
            Outcome::Deferred => buffer.push(OUTCOME_DEFERRED),
            Outcome::TooLarge => buffer.push(OUTCOME_TOO_LARGE),
            Outcome::ReadsLost => buffer.push(OUTCOME_READS_LOST),
            Outcome::Draining => buffer.push(OUTCOME_DRAINING),
            Outcome::RetryInDoubt => buffer.push(OUTCOME_RETRY_IN_DOUBT),
            Outcome::Reconciled { done } => {
                buffer.push(OUTCOME_RECONCILED);
                put_varint(&mut buffer, (*done).into());
            }
            Outcome::OverQuota(violation) => {
                buffer.push(OUTCOME_OVER_QUOTA);
                violation.put(&mut buffer);
            }
            Outcome::DetailedStep(step) => put_detailed_step(&mut buffer, step),
            Outcome::PurgedKeys { done, count } => {
                buffer.push(OUTCOME_PURGED_KEYS);
                put_varint(&mut buffer, (*done).into());
                put_varint(&mut buffer, (*count).into());
            }
            Outcome::HistoryTime(time) => {
                buffer.push(OUTCOME_HISTORY_TIME);
                put_varint(&mut buffer, time.as_millis());
            }
            Outcome::Purged { count } => {
                buffer.push(OUTCOME_PURGED);
                put_varint(&mut buffer, (*count).into());
            }
        }
    }
    buffer.into()
}

fn put_detailed_step(buffer: &mut Vec<u8>, step: &DetailedStep) {
    let DetailedStep { result, findings, time, next_change, positions } = step;
    if step.has_positions() {
        buffer.push(OUTCOME_STEP_WITH_POSITIONS);
        put_varint(buffer, next_change.map_or(0, NonZeroU64::get));
        put_votes(buffer, positions);
    }

    buffer.push(if time.is_some() { OUTCOME_STEP_WITH_TIME } else { OUTCOME_STEP_WITH_FINDINGS });
    result.put(buffer);
    findings.put(buffer);
    if let Some(time) = time {
        put_varint(buffer, time.as_millis());
    }
}

/// Reads what [`encode_outcomes`] wrote.
///
/// # Errors
///
/// Returns [`DecodeError`] if the input is malformed or has an unsupported version.
pub fn decode_outcomes(bytes: &[u8]) -> Result<Vec<Outcome>, DecodeError> {
    let read = || {
        let mut cursor = Cursor::new(bytes);
        if cursor.u8()? != VERSION {
            return None;
        }
        let outcomes = read_many(&mut cursor, outcome)?;
        cursor.is_empty().then_some(outcomes)
    };
    read().ok_or(DecodeError(bytes.len()))
}

fn outcome(cursor: &mut Cursor<'_>) -> Option<Outcome> {
    Some(match cursor.u8()? {
        OUTCOME_PUT => Outcome::Put { version: Version(cursor.varint()?) },
        OUTCOME_DELETE => Outcome::Delete { deleted: cursor.u8()? != 0 },
        OUTCOME_PUT_MANY => Outcome::PutMany { count: u32::try_from(cursor.varint()?).ok()? },
        OUTCOME_DONE => Outcome::Done,
        OUTCOME_MISMATCH => Outcome::Mismatch {
            expected: Version(cursor.varint()?),
            actual: Version(cursor.varint()?),
        },
        OUTCOME_REQUEST_ID_REUSED => Outcome::RequestIdReused,
        OUTCOME_SPLIT => Outcome::Split { done: cursor.u8()? != 0 },
        OUTCOME_CLOSED => Outcome::Closed,
        OUTCOME_TXN => Outcome::Txn(Box::new(TxnOutcome::read(cursor)?)),
        OUTCOME_DELETE_MANY => Outcome::DeleteMany {
            done: u32::try_from(cursor.varint()?).ok()?,
            deleted: u32::try_from(cursor.varint()?).ok()?,
            upto: Version(cursor.varint()?),
        },
        OUTCOME_TXN_STEP => Outcome::TxnStep(Box::new(TxnStepResult::read(cursor)?)),
        OUTCOME_SUBTAGGED => match cursor.u8()? {
            SUBTAG_ETCD => Outcome::Etcd(Box::new(EtcdOutcome::read(None, cursor)?)),
            subtag => Outcome::Lease(Box::new(LeaseOutcome::read(subtag, cursor)?)),
        },
        OUTCOME_LOCKED => Outcome::Locked,
        OUTCOME_DEFERRED => Outcome::Deferred,
        OUTCOME_TOO_LARGE => Outcome::TooLarge,
        OUTCOME_READS_LOST => Outcome::ReadsLost,
        OUTCOME_DRAINING => Outcome::Draining,
        OUTCOME_RETRY_IN_DOUBT => Outcome::RetryInDoubt,
        OUTCOME_RECONCILED => Outcome::Reconciled { done: u32::try_from(cursor.varint()?).ok()? },
        OUTCOME_OVER_QUOTA => Outcome::OverQuota(Box::new(QuotaViolation::read(cursor)?)),
        tag @ (OUTCOME_STEP_WITH_FINDINGS | OUTCOME_STEP_WITH_TIME) => {
            Outcome::DetailedStep(Box::new(detailed_step(tag, cursor)?))
        }
        OUTCOME_STEP_WITH_POSITIONS => {
            let next_change = NonZeroU64::new(cursor.varint()?);
            let positions = read_votes(cursor)?;
            let step = detailed_step(cursor.u8()?, cursor)?;
            Outcome::DetailedStep(Box::new(DetailedStep { next_change, positions, ..step }))
        }
        OUTCOME_PURGED_KEYS => Outcome::PurgedKeys {
            done: u32::try_from(cursor.varint()?).ok()?,
            count: u32::try_from(cursor.varint()?).ok()?,
        },
        OUTCOME_HISTORY_TIME => Outcome::HistoryTime(Timestamp::from_millis(cursor.varint()?)),
        OUTCOME_PURGED => Outcome::Purged { count: u32::try_from(cursor.varint()?).ok()? },
        _ => return None,
    })
}

fn detailed_step(tag: u8, cursor: &mut Cursor<'_>) -> Option<DetailedStep> {
    let result = TxnStepResult::read(cursor)?;
    let findings = QuotaFindings::read(cursor)?;
    let time = match tag {
        OUTCOME_STEP_WITH_FINDINGS => None,
        OUTCOME_STEP_WITH_TIME => Some(Timestamp::from_millis(cursor.varint()?)),
        _ => return None,
    };
    Some(DetailedStep { findings, time, ..result.into() })
}
