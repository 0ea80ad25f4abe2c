//! The binary encoding of commands and their outcomes, used in the Raft log and between nodes.
//!
//! # A proposal: the commands of one log entry
//!
//! | bytes | what |
//! |---|---|
//! | 0 | version: `1`; `2` if its transactions follow the rules of cluster version 4; `3` in etcd mode; `4` in etcd mode from cluster version 5; `5` if its index commands and begin steps follow the rules of cluster version 5 |
//! | 1..9 | stamp: the leader's time when it proposed, in milliseconds since 1970 |
//! | varint | number of commands, at least 1 |
//! | rest | the commands, one after the other |
//!
//! # A command
//!
//! | bytes | what |
//! |---|---|
//! | 0 | tag: `1` put, `2` delete, `3` put many, `4` tick, `5` split, `6` transaction, `7` change log update, `8` two-phase commit step, `9` delete many, `10` consistency check, `11` a command with a subtag, `12` reshard, `13` key history, `14` quotas, `15` commit with violations |
//! | 1 | flags: bit 0 a request id follows, bit 1 a ttl, bit 2 a condition, bit 3 an attribution |
//! | slice | attribution, see `attribution.rs` |
//! | slice | request id |
//! | varint | ttl in seconds, at least 1 |
//! | varint | the version that the key must have; delete many: the highest version to delete |
//! | put | key (slice), kind of value (1), value (slice) |
//! | delete | key (slice) |
//! | put many | number of entries (varint), then each as of a put |
//! | delete many | number of keys (varint), each a slice |
//! | split | step (1), attempt (varint); steps: `1` begin, `2` close, `3` receive, `4` rows, `5` serve, `6` align clock |
//! | reshard | see `encoding/reshard.rs` |
//! | key history | see `key_history.rs` |
//! | quotas | see `quotas.rs` |
//! | rows | batch number (varint), row count (varint), each: key (slice), flags (1): bit 0 it has a value, bit 1 it expires; value (slice), remaining lifetime in milliseconds (varint) |
//! | serve | last version (varint) |
//! | align clock | elapsed milliseconds (varint) |
//! | transaction | see `txn_encoding.rs` |
//! | two-phase commit step | see `txn_step.rs` |
//! | commit with violations | the step, then the participants' violations, see `quota_violation.rs` |
//! | consistency check | id (varint) |
//! | with a subtag | subtag (1): `1` to `6` lease commands, see `lease.rs`; `7` etcd, see `etcd/encoding.rs`; `8` index, see `index.rs` |
//! | change log update | oldest change to keep (varint), key list is complete (1), number of keys (varint), each a slice |
//!
//! Kinds of value: `1` JSON text, `2` raw bytes. A slice is its length as a varint, then the bytes.
//!
//! # Outcomes
//!
//! | bytes | what |
//! |---|---|
//! | 0 | version, `1` |
//! | varint | number of outcomes |
//! | each | tag (1): `1` put, version (varint); `2` delete, deleted (1); `3` put many, count (varint); `4` done; `5` mismatch, expected and actual version (varints); `6` request id used for another kind of write; `7` split, done (1); `8` closed; `9` transaction, see `txn_encoding.rs`; `10` two-phase commit step, see `txn_step.rs`; `11` locked; `12` delete many: keys processed, keys deleted, highest version to delete (varints); `13` deferred; `14` too large; `15` retry too large; `16` and a subtag (1): `1` to `6` lease outcomes, see `lease.rs`; `7` etcd, see `etcd/encoding.rs`; `17` draining; `18` retry in doubt; `19` reconciled, keys processed (varint); `20` purged, count (varint); `21` over quota and `22` prepared over quota, see `quota_violation.rs` |
//!
//! Fixed-width numbers are little-endian, varints LEB128. Tags and versions are never reused for
//! something else. Decoding never panics on invalid input, and never allocates more memory than the
//! input justifies.

mod reshard;

use std::fmt;

use bytes::Bytes;

use super::etcd::{EtcdCommand, EtcdOutcome};
use super::fields::{put_value, read_bool, read_key, read_many, read_text, read_value};
use super::{
    Attribution, BranchViolations, Change, ChangeLogUpdate, Command, CopiedRow, IndexCommand,
    KeyHistoryCommand, LeaseCommand, LeaseOutcome, Outcome, PreparedOverQuota, QuotaCommand,
    QuotaViolation, Split, TtlSeconds, Txn, TxnOutcome, TxnStep, TxnStepResult,
};
use crate::types::{Key, RequestId, Value, Version};
use crate::util::coding::{Cursor, put_slice, put_varint};
use crate::util::time::Timestamp;

const VERSION: u8 = 1;
const VERSION_WITH_RULES_4: u8 = 2;
const VERSION_IN_ETCD_MODE: u8 = 3;
const VERSION_IN_ETCD_MODE_5: u8 = 4;
const VERSION_WITH_RULES_5: u8 = 5;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const PUT_MANY: u8 = 3;
const TICK: u8 = 4;
const SPLIT: u8 = 5;
const TXN: u8 = 6;
const HISTORY: u8 = 7;
const DELETE_MANY: u8 = 9;
const TXN_STEP: u8 = 8;
const CHECK: u8 = 10;
/// Stored logs use this tag for lease, etcd and index commands. A new command gets its own tag.
const SUBTAGGED: u8 = 11;
const RESHARD: u8 = 12;
const KEY_HISTORY: u8 = 13;
const QUOTA: u8 = 14;
const COMMIT_WITH_VIOLATIONS: u8 = 15;

const SUBTAG_ETCD: u8 = 7;
const SUBTAG_INDEX: u8 = 8;

const BEGIN: u8 = 1;
const CLOSE: u8 = 2;
const RECEIVE: u8 = 3;
const ROWS: u8 = 4;
const SERVE: u8 = 5;
const ALIGN_CLOCK: u8 = 6;

const WITH_VALUE: u8 = 1;
const WITH_LIFE: u8 = 2;

const WITH_REQUEST_ID: u8 = 1;
const WITH_TTL: u8 = 2;
const WITH_CONDITION: u8 = 4;
const WITH_ATTRIBUTION: u8 = 8;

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
const OUTCOME_RETRY_TOO_LARGE: u8 = 15;
const OUTCOME_SUBTAGGED: u8 = 16;
const OUTCOME_DRAINING: u8 = 17;
const OUTCOME_RETRY_IN_DOUBT: u8 = 18;
const OUTCOME_RECONCILED: u8 = 19;
const OUTCOME_PURGED: u8 = 20;
const OUTCOME_OVER_QUOTA: u8 = 21;
const OUTCOME_PREPARED_OVER_QUOTA: u8 = 22;

/// The input is not a valid proposal or outcome list in a supported version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode {0} bytes: invalid data or unsupported encoding version")]
pub struct DecodeError(pub(crate) usize);

/// The cluster version whose rules apply to the transactions, two-phase commit steps, index
/// commands and [`Split::Begin`] steps of a log entry. The entry records this, because replicas learn
/// the cluster version at different times. Outside etcd mode, the results of other commands must not
/// depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryRules {
    /// Only updates, field conditions and lease conditions count against the work budget.
    Version3,
    /// Every document that a transaction reads counts against the work budget, and an update of the
    /// change log makes it record touches.
    Version4,
    /// As `Version4`, and setting the index catalog upgrades the format of the shard's indexes. A
    /// shard that is receiving rows rejects [`Split::Begin`].
    Version5,
    /// As `Version4`, and the entry puts a shard that has never been written into etcd mode. No
    /// write can therefore precede the mode.
    Etcd,
    /// As `Etcd` and `Version5`. Ranges skip deleted keys, and a large change stores its
    /// previous values in separate rows.
    Etcd5,
}

impl EntryRules {
    /// Returns the rules with which the commands of `proposal` must be applied.
    pub fn of(proposal: &Proposal) -> Self {
        match proposal.0.first() {
            Some(&VERSION_IN_ETCD_MODE_5) => Self::Etcd5,
            Some(&VERSION_IN_ETCD_MODE) => Self::Etcd,
            Some(&VERSION_WITH_RULES_5) => Self::Version5,
            Some(&VERSION_WITH_RULES_4) => Self::Version4,
            _ => Self::Version3,
        }
    }

    /// True if these are rules of cluster version 5, in either mode.
    pub const fn is_version_5(self) -> bool {
        matches!(self, Self::Version5 | Self::Etcd5)
    }

    /// True if these are rules of etcd mode.
    pub const fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::Etcd5)
    }
}

/// The encoded commands of one log entry. Cheap to clone. Not validated until it is decoded.
#[derive(Clone, PartialEq, Eq)]
pub struct Proposal(Bytes);

impl Proposal {
    /// Wraps the bytes of a proposal that was encoded elsewhere.
    pub const fn from_bytes(bytes: Bytes) -> Self {
        Self(bytes)
    }

    /// Returns the encoding.
    pub const fn bytes(&self) -> &Bytes {
        &self.0
    }

    fn read(&self) -> Option<(Timestamp, Vec<Command>)> {
        let mut cursor = Cursor::new(&self.0);
        if !matches!(cursor.u8()?, VERSION..=VERSION_WITH_RULES_5) {
            return None;
        }
        let stamp = Timestamp::from_millis(cursor.u64()?);
        let commands = read_many(&mut cursor, |cursor| self.command(cursor))?;
        (cursor.is_empty() && !commands.is_empty()).then_some((stamp, commands))
    }

    fn command(&self, cursor: &mut Cursor<'_>) -> Option<Command> {
        let (tag, flags) = (cursor.u8()?, cursor.u8()?);
        let attribution = match flags & WITH_ATTRIBUTION {
            0 => None,
            _ => Some(Attribution::decode(self.0.slice_ref(cursor.slice()?))?),
        };

        let flags = flags & !WITH_ATTRIBUTION;
        if flags > (WITH_REQUEST_ID | WITH_TTL | WITH_CONDITION) {
            return None;
        }
        let has = |flag: u8| flags & flag != 0;
        let request_id =
            if has(WITH_REQUEST_ID) { Some(RequestId::new(read_text(cursor)?)?) } else { None };
        let ttl = if has(WITH_TTL) { Some(ttl(cursor)?) } else { None };
        let if_version = if has(WITH_CONDITION) { Some(Version(cursor.varint()?)) } else { None };
        let change = match tag {
            PUT => {
                let (key, value) = self.entry(cursor)?;
                Change::Put { key, value, ttl, if_version }
            }
            DELETE if ttl.is_none() => Change::Delete { key: read_key(cursor)?, if_version },
            PUT_MANY if if_version.is_none() => {
                let entries = read_many(cursor, |cursor| self.entry(cursor))?;
                Change::PutMany { entries, ttl }
            }
            TICK if flags == 0 => Change::Tick,
            CHECK if flags == 0 => Change::Check { id: cursor.varint()? },
            SPLIT if flags == 0 => Change::Split(self.split(cursor)?),
            RESHARD if flags == 0 => Change::Reshard(self.reshard(cursor)?),
            KEY_HISTORY if flags == 0 => {
                Change::KeyHistory(Box::new(KeyHistoryCommand::read(cursor)?))
            }
            QUOTA if flags == 0 => Change::Quota(Box::new(QuotaCommand::read(cursor)?)),
            TXN if ttl.is_none() && if_version.is_none() => {
                Change::Txn(Box::new(Txn::read(&self.0, cursor)?))
            }
            SUBTAGGED if flags <= WITH_REQUEST_ID => match cursor.u8()? {
                SUBTAG_ETCD => Change::Etcd(Box::new(EtcdCommand::read(&self.0, cursor)?)),
                SUBTAG_INDEX => Change::Index(Box::new(IndexCommand::read(cursor)?)),
                subtag => Change::Lease(LeaseCommand::read(subtag, cursor)?),
            },
            HISTORY if flags == 0 => Change::History(history(cursor)?),
            DELETE_MANY if ttl.is_none() => {
                Change::DeleteMany { keys: read_many(cursor, read_key)?, upto: if_version }
            }
            TXN_STEP if ttl.is_none() && if_version.is_none() => {
                Change::txn_step(TxnStep::read(&self.0, cursor)?)
            }
            COMMIT_WITH_VIOLATIONS if flags <= WITH_REQUEST_ID => {
                let step =
                    TxnStep::read(&self.0, cursor).filter(|it| matches!(it, TxnStep::Commit(_)))?;
                Change::TxnStep(Box::new(step), Some(Box::new(BranchViolations::read(cursor)?)))
            }
            _ => return None,
        };
        Some(Command { change, request_id, attribution })
    }

    fn split(&self, cursor: &mut Cursor<'_>) -> Option<Split> {
        let step = cursor.u8()?;
        let attempt = cursor.varint()?;
        Some(match step {
            BEGIN => Split::Begin { attempt },
            CLOSE => Split::Close { attempt },
            RECEIVE => Split::Receive { attempt },
            ROWS => {
                let number = cursor.varint()?;
                let rows = read_many(cursor, |cursor| self.row(cursor))?;
                Split::Rows { attempt, number, rows }
            }
            ALIGN_CLOCK => Split::AlignClock { attempt, elapsed_ms: cursor.varint()? },
            SERVE => Split::Serve { attempt, last_version: Version(cursor.varint()?) },
            _ => return None,
        })
    }

    fn row(&self, cursor: &mut Cursor<'_>) -> Option<CopiedRow> {
        let key = self.0.slice_ref(cursor.slice()?);
        let flags = cursor.u8()?;
        if flags > (WITH_VALUE | WITH_LIFE) {
            return None;
        }
        let value =
            if flags & WITH_VALUE == 0 { None } else { Some(self.0.slice_ref(cursor.slice()?)) };
        let lives_ms = if flags & WITH_LIFE == 0 { None } else { Some(cursor.varint()?) };
        Some(CopiedRow { key, value, lives_ms })
    }

    fn entry(&self, cursor: &mut Cursor<'_>) -> Option<(Key, Value)> {
        Some((read_key(cursor)?, read_value(&self.0, cursor)?))
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keys and values must not get into logs.
        write!(f, "Proposal({} bytes)", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Encodes `commands` with the leader's timestamp `stamp`.
pub fn encode_proposal<'a>(
    stamp: Timestamp,
    commands: impl Iterator<Item = &'a Command> + Clone,
) -> Proposal {
    encode_proposal_with(stamp, EntryRules::Version3, commands)
}

/// As [`encode_proposal`]. Records `rules` if they can affect the commands.
pub fn encode_proposal_with<'a>(
    stamp: Timestamp,
    rules: EntryRules,
    commands: impl Iterator<Item = &'a Command> + Clone,
) -> Proposal {
    let is_marked = rules >= EntryRules::Version4
        && commands.clone().any(|command| {
            matches!(command.change, Change::Txn(_) | Change::TxnStep(..) | Change::History(_))
        });

    let size: usize =
        commands.clone().map(|it| it.change.size_bytes() + it.attribution_bytes() + 32).sum();
    let count = commands.clone().count();
    let mut buffer = Vec::with_capacity(16 + size);
    buffer.push(match rules {
        EntryRules::Etcd5 => VERSION_IN_ETCD_MODE_5,
        EntryRules::Etcd => VERSION_IN_ETCD_MODE,
        EntryRules::Version5
            if commands.clone().any(|it| {
                matches!(it.change, Change::Index(_) | Change::Split(Split::Begin { .. }))
            }) =>
        {
            VERSION_WITH_RULES_5
        }
        _ if is_marked => VERSION_WITH_RULES_4,
        _ => VERSION,
    });
    buffer.extend_from_slice(&stamp.as_millis().to_le_bytes());
    put_varint(&mut buffer, count as u64);
    for command in commands {
        put_command(&mut buffer, command);
    }
    Proposal(buffer.into())
}

/// Decodes the leader's timestamp and the commands. The commands' values reference the encoded
/// buffer instead of copying it.
///
/// # Errors
///
/// Returns [`DecodeError`] if the proposal is malformed or has an unsupported version.
pub fn decode_proposal(proposal: &Proposal) -> Result<(Timestamp, Vec<Command>), DecodeError> {
    proposal.read().ok_or(DecodeError(proposal.0.len()))
}

fn put_command(buffer: &mut Vec<u8>, command: &Command) {
    let (tag, ttl, if_version) = match &command.change {
        Change::Put { ttl, if_version, .. } => (PUT, *ttl, *if_version),
        Change::Delete { if_version, .. } => (DELETE, None, *if_version),
        Change::PutMany { ttl, .. } => (PUT_MANY, *ttl, None),
        Change::Tick => (TICK, None, None),
        Change::Check { .. } => (CHECK, None, None),
        Change::Lease(_) | Change::Etcd(_) | Change::Index(_) => (SUBTAGGED, None, None),
        Change::Split(_) => (SPLIT, None, None),
        Change::Reshard(_) => (RESHARD, None, None),
        Change::KeyHistory(_) => (KEY_HISTORY, None, None),
        Change::Quota(_) => (QUOTA, None, None),
        Change::Txn(_) => (TXN, None, None),
        Change::TxnStep(_, None) => (TXN_STEP, None, None),
        Change::TxnStep(_, Some(_)) => (COMMIT_WITH_VIOLATIONS, None, None),
        Change::History(_) => (HISTORY, None, None),
        Change::DeleteMany { upto, .. } => (DELETE_MANY, None, *upto),
    };
    let flag = |present: bool, flag: u8| if present { flag } else { 0 };
    let flags = flag(command.request_id.is_some(), WITH_REQUEST_ID)
        | flag(ttl.is_some(), WITH_TTL)
        | flag(if_version.is_some(), WITH_CONDITION)
        | flag(command.attribution.is_some(), WITH_ATTRIBUTION);
    buffer.extend_from_slice(&[tag, flags]);
    if let Some(attribution) = &command.attribution {
        put_slice(buffer, attribution.as_bytes());
    }
    if let Some(id) = &command.request_id {
        put_slice(buffer, id.as_bytes());
    }
    if let Some(seconds) = ttl {
        put_varint(buffer, seconds.get().into());
    }
    if let Some(version) = if_version {
        put_varint(buffer, version.0);
    }
    match &command.change {
        Change::Put { key, value, .. } => put_entry(buffer, key, value),
        Change::Delete { key, .. } => put_slice(buffer, key.as_bytes()),
        Change::PutMany { entries, .. } => {
            put_varint(buffer, entries.len() as u64);
            for (key, value) in entries {
                put_entry(buffer, key, value);
            }
        }
        Change::Tick => {}
        Change::Check { id } => put_varint(buffer, *id),
        Change::Split(step) => put_split(buffer, step),
        Change::Reshard(step) => reshard::put(buffer, step),
        Change::Lease(command) => command.put(buffer),
        Change::KeyHistory(command) => command.put(buffer),
        Change::Quota(command) => command.put(buffer),
        Change::Etcd(command) => {
            buffer.push(SUBTAG_ETCD);
            command.put(buffer);
        }
        Change::Index(command) => {
            buffer.push(SUBTAG_INDEX);
            command.put(buffer);
        }
        Change::Txn(txn) => txn.put(buffer),
        Change::TxnStep(step, violations) => {
            step.put(buffer);
            if let Some(violations) = violations {
                debug_assert!(matches!(**step, TxnStep::Commit(_)), "only a Commit has violations");
                violations.put(buffer);
            }
        }
        Change::History(ChangeLogUpdate { from, expiring, is_whole }) => {
            put_varint(buffer, *from);
            buffer.push((*is_whole).into());
            put_keys(buffer, expiring);
        }
        Change::DeleteMany { keys, .. } => put_keys(buffer, keys),
    }
}

pub(super) fn put_keys(buffer: &mut Vec<u8>, keys: &[Key]) {
    put_varint(buffer, keys.len() as u64);
    for key in keys {
        put_slice(buffer, key.as_bytes());
    }
}

fn put_split(buffer: &mut Vec<u8>, step: &Split) {
    let (tag, attempt) = match step {
        Split::Begin { attempt } => (BEGIN, attempt),
        Split::Close { attempt } => (CLOSE, attempt),
        Split::Receive { attempt } => (RECEIVE, attempt),
        Split::Rows { attempt, .. } => (ROWS, attempt),
        Split::AlignClock { attempt, .. } => (ALIGN_CLOCK, attempt),
        Split::Serve { attempt, .. } => (SERVE, attempt),
    };
    buffer.push(tag);
    put_varint(buffer, *attempt);
    match step {
        Split::Rows { number, rows, .. } => put_rows(buffer, *number, rows),
        Split::AlignClock { elapsed_ms, .. } => put_varint(buffer, *elapsed_ms),
        Split::Serve { last_version, .. } => put_varint(buffer, last_version.0),
        Split::Begin { .. } | Split::Close { .. } | Split::Receive { .. } => {}
    }
}

fn put_rows(buffer: &mut Vec<u8>, number: u64, rows: &[CopiedRow]) {
    put_varint(buffer, number);
    put_varint(buffer, rows.len() as u64);
    for CopiedRow { key, value, lives_ms } in rows {
        put_slice(buffer, key);
        let flag = |present: bool, flag: u8| if present { flag } else { 0 };
        buffer.push(flag(value.is_some(), WITH_VALUE) | flag(lives_ms.is_some(), WITH_LIFE));
        if let Some(value) = value {
            put_slice(buffer, value);
        }
        if let Some(lives_ms) = lives_ms {
            put_varint(buffer, *lives_ms);
        }
    }
}

fn put_entry(buffer: &mut Vec<u8>, key: &Key, value: &Value) {
    put_slice(buffer, key.as_bytes());
    put_value(buffer, value);
}

fn history(cursor: &mut Cursor<'_>) -> Option<ChangeLogUpdate> {
    let from = cursor.varint()?;
    let is_whole = read_bool(cursor)?;
    Some(ChangeLogUpdate { from, expiring: read_many(cursor, read_key)?, is_whole })
}

fn ttl(cursor: &mut Cursor<'_>) -> Option<TtlSeconds> {
    TtlSeconds::new(u32::try_from(cursor.varint()?).ok()?)
}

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
            Outcome::RetryTooLarge => buffer.push(OUTCOME_RETRY_TOO_LARGE),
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
            Outcome::PreparedOverQuota(prepared) => {
                buffer.push(OUTCOME_PREPARED_OVER_QUOTA);
                prepared.put(&mut buffer);
            }
            Outcome::Purged { count } => {
                buffer.push(OUTCOME_PURGED);
                put_varint(&mut buffer, (*count).into());
            }
        }
    }
    buffer.into()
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
        OUTCOME_RETRY_TOO_LARGE => Outcome::RetryTooLarge,
        OUTCOME_DRAINING => Outcome::Draining,
        OUTCOME_RETRY_IN_DOUBT => Outcome::RetryInDoubt,
        OUTCOME_RECONCILED => Outcome::Reconciled { done: u32::try_from(cursor.varint()?).ok()? },
        OUTCOME_OVER_QUOTA => Outcome::OverQuota(Box::new(QuotaViolation::read(cursor)?)),
        OUTCOME_PREPARED_OVER_QUOTA => {
            Outcome::PreparedOverQuota(Box::new(PreparedOverQuota::read(cursor)?))
        }
        OUTCOME_PURGED => Outcome::Purged { count: u32::try_from(cursor.varint()?).ok()? },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::Reshard;
    use crate::command::txn::tests::{outcomes as txn_outcomes, transactions};
    use crate::command::txn_step::tests::{answers, steps};
    use crate::command::{OperationViolation, QuotaLimit};
    use crate::types::SHARDS_MAX;

    fn keys() -> impl Strategy<Value = Key> {
        "\\PC{1,20}".prop_map(|text| Key::new(text).expect("1 to 80 bytes"))
    }

    fn values() -> impl Strategy<Value = Value> {
        (any::<bool>(), any::<Vec<u8>>()).prop_map(|(json, bytes)| {
            if json { Value::Json("{}".into()) } else { Value::Raw(bytes.into()) }
        })
    }

    fn violations() -> impl Strategy<Value = BranchViolations> {
        let branch = || {
            let limit = prop::sample::select(vec![QuotaLimit::Bytes, QuotaLimit::Keys]);
            let fields = (any::<(u32, String, String, u64, u64)>(), limit);
            prop::option::of(fields.prop_map(|((position, quota, tenant, max, used), limit)| {
                let violation = QuotaViolation { quota, tenant, limit, max, used };
                OperationViolation { position, violation }
            }))
        };
        [branch(), branch()].prop_map(BranchViolations).boxed()
    }

    fn commands() -> impl Strategy<Value = Command> {
        let ttl = || proptest::option::of(any::<TtlSeconds>());
        let version = || proptest::option::of(any::<u64>().prop_map(Version));
        let change = prop_oneof![
            (keys(), values(), ttl(), version()).prop_map(|(key, value, ttl, if_version)| {
                Change::Put { key, value, ttl, if_version }
            }),
            (keys(), version()).prop_map(|(key, if_version)| Change::Delete { key, if_version }),
            (proptest::collection::vec((keys(), values()), 0..4), ttl())
                .prop_map(|(entries, ttl)| Change::PutMany { entries, ttl }),
            (proptest::collection::vec(keys(), 0..4), version())
                .prop_map(|(keys, upto)| Change::DeleteMany { keys, upto }),
            transactions().prop_map(|txn| Change::Txn(Box::new(txn))),
            (steps(), proptest::option::of(violations())).prop_map(|(step, violations)| {
                let violations = violations.filter(|_| matches!(step, TxnStep::Commit(_)));
                Change::TxnStep(Box::new(step), violations.map(Box::new))
            }),
        ];
        let id = proptest::option::of("[a-z]{1,64}");
        let part = || any::<Vec<u8>>().prop_map(Bytes::from);
        let row = (part(), proptest::option::of(part()), any::<Option<u64>>());
        let row = row.prop_map(|(key, value, lives_ms)| CopiedRow { key, value, lives_ms });
        let rows = proptest::collection::vec(row, 0..4);
        let step = (0..12, any::<u64>(), 0..SHARDS_MAX, any::<u64>(), rows);
        let step = step.prop_map(|(step, attempt, source, number, rows)| match step {
            0 => Change::Split(Split::Begin { attempt }),
            1 => Change::Split(Split::Close { attempt }),
            2 => Change::Split(Split::Receive { attempt }),
            3 => Change::Split(Split::Rows { attempt, number, rows }),
            4 => Change::Split(Split::AlignClock { attempt, elapsed_ms: number }),
            5 => Change::Split(Split::Serve { attempt, last_version: Version(number) }),
            6 => Change::Reshard(Reshard::Drain { attempt }),
            7 => Change::Reshard(Reshard::ContinueLog { attempt }),
            8 => Change::Reshard(Reshard::Resume { attempt, copy: number }),
            9 => Change::Reshard(Reshard::DropLeases { attempt }),
            10 => {
                let state = rows.first().map(|row| row.key.clone()).unwrap_or_default();
                Change::Reshard(Reshard::Checkpoint { attempt, sequence: number, state })
            }
            _ => Change::Reshard(Reshard::Rows { attempt, source, number, rows }),
        });
        prop_oneof![
            step.prop_map(Command::from),
            (change, id).prop_map(|(change, id)| {
                let request_id = id.map(|id| RequestId::new(&id).expect("1 to 64 bytes"));
                Command { change, request_id, attribution: None }
            }),
            Just(Command::from(Change::Tick)),
            any::<u64>().prop_map(|id| Command::from(Change::Check { id })),
            (any::<u64>(), any::<bool>(), proptest::collection::vec(keys(), 0..3)).prop_map(
                |(from, is_whole, expiring)| {
                    let change = Change::History(ChangeLogUpdate { from, expiring, is_whole });
                    Command::from(change)
                }
            ),
        ]
    }

    proptest! {
        #[test]
        fn proposals_round_trip(
            stamp: u64, commands in proptest::collection::vec(commands(), 1..5), cut: prop::sample::Index,
        ) {
            let stamp = Timestamp::from_millis(stamp);
            let proposal = encode_proposal(stamp, commands.iter());
            prop_assert_eq!(decode_proposal(&proposal), Ok((stamp, commands)));
            let cut = proposal.bytes().slice(..cut.index(proposal.bytes().len()));
            prop_assert!(decode_proposal(&Proposal::from_bytes(cut)).is_err());
        }

        #[test]
        fn transaction_outcomes_round_trip(
            outcome in txn_outcomes(), answer in answers(), violations in violations(),
        ) {
            let prepared = PreparedOverQuota { result: answer.clone(), violations };
            let outcomes = [
                Outcome::Txn(Box::new(outcome)),
                Outcome::TxnStep(Box::new(answer)),
                Outcome::PreparedOverQuota(Box::new(prepared)),
            ];
            let bytes = encode_outcomes(&outcomes);
            prop_assert_eq!(decode_outcomes(&bytes), Ok(outcomes.to_vec()));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(mut bytes: Vec<u8>) {
            let _ = decode_outcomes(&bytes);
            if let Some(first) = bytes.first_mut() {
                *first = VERSION;
            }
            let _ = decode_outcomes(&bytes);
            let _ = decode_proposal(&Proposal::from_bytes(bytes.into()));
        }
    }

    #[test]
    fn outcomes_round_trip() {
        let outcomes = [
            Outcome::Put { version: Version(300) },
            Outcome::Delete { deleted: true },
            Outcome::Deferred,
            Outcome::TooLarge,
            Outcome::RetryTooLarge,
            Outcome::PutMany { count: 10_000 },
            Outcome::Done,
            Outcome::Mismatch { expected: Version(1), actual: Version::ABSENT },
            Outcome::RequestIdReused,
            Outcome::Split { done: true },
            Outcome::Closed,
            Outcome::DeleteMany { done: 1_000, deleted: 999, upto: Version(300) },
            Outcome::Locked,
        ];
        let bytes = encode_outcomes(&outcomes);
        assert_eq!(decode_outcomes(&bytes), Ok(outcomes.to_vec()));
        assert!((0..bytes.len()).all(|end| decode_outcomes(&bytes[..end]).is_err()));
    }

    #[test]
    fn resharding_has_a_fixed_encoding_that_the_released_decoders_reject() {
        use crate::compat::commands as released;

        let rows = vec![CopiedRow { key: "k".into(), value: Some("v".into()), lives_ms: Some(9) }];
        let rows = Reshard::Rows { attempt: 3, source: 4_095, number: 7, rows };
        let proposal = |command: &[u8]| {
            let header: &[u8] = &[1, 0, 0, 0, 0, 0, 0, 0, 0, 1];
            Proposal::from_bytes([header, command].concat().into())
        };
        for (step, stored) in [
            (Reshard::Drain { attempt: 3 }, proposal(&[12, 0, 1, 3])),
            (Reshard::ContinueLog { attempt: 3 }, proposal(&[12, 0, 3, 3])),
            (
                Reshard::Checkpoint { attempt: 3, sequence: 7, state: "s".into() },
                proposal(&[12, 0, 4, 3, 7, 1, b's']),
            ),
            (Reshard::Resume { attempt: 3, copy: 2 }, proposal(&[12, 0, 5, 3, 2])),
            (Reshard::DropLeases { attempt: 3 }, proposal(&[12, 0, 6, 3])),
            (rows, proposal(&[12, 0, 2, 3, 0xff, 0x1f, 7, 1, 1, b'k', 3, 1, b'v', 9])),
        ] {
            let commands = vec![Command::from(Change::Reshard(step))];
            assert_eq!(decode_proposal(&stored), Ok((Timestamp::from_millis(0), commands)));
            assert!(stored.decode().is_err());
        }

        let source_out_of_range = proposal(&[12, 0, 2, 3, 0x80, 0x20, 7, 0]);
        assert!(decode_proposal(&source_out_of_range).is_err());

        for (outcome, tag) in [(Outcome::Draining, 17), (Outcome::RetryInDoubt, 18)] {
            let outcomes = vec![outcome];
            assert_eq!(encode_outcomes(&outcomes)[..], [1, 1, tag]);
            assert_eq!(decode_outcomes(&[1, 1, tag]), Ok(outcomes));
            assert!(released::decode_outcomes(&[1, 1, tag]).is_err());
        }
    }

    #[test]
    fn proposal_without_commands_is_rejected() {
        let empty = encode_proposal(Timestamp::BEGINNING, [].iter());
        assert!(decode_proposal(&empty).is_err());
    }
}
