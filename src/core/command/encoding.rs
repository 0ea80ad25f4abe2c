//! The binary encoding of commands and their outcomes, used in the Raft log and between nodes.
//!
//! # A proposal: the commands of one log entry
//!
//! | bytes | what |
//! |---|---|
//! | 0 | version: `1`; `2` if its transactions follow the rules of cluster version 4; `3` in etcd mode; `4` in etcd mode from cluster version 5; `5` if its index commands and begin steps follow the rules of cluster version 5; `6` if its transactions and batches follow the rules of cluster version 7; `7` if all commands follow the rules of cluster version 8; `8` in etcd mode from cluster version 8 |
//! | 1..9 | stamp: the leader's time when it proposed, in milliseconds since 1970 |
//! | varint | number of commands, at least 1 |
//! | rest | the commands, one after the other |
//!
//! # A command
//!
//! | bytes | what |
//! |---|---|
//! | 0 | tag: `1` put, `2` delete, `3` put many, `4` tick, `5` split, `6` transaction, `7` change log update, `8` two-phase commit step, `9` delete many, `10` consistency check, `11` a command with a subtag, `12` reshard, `13` key history, `14` quotas, `15` commit with quota findings, `16` part of a batch |
//! | 1 | flags: bit 0 a request id follows, bit 1 a ttl, bit 2 a condition, bit 3 an attribution, bit 4 a sequence number |
//! | slice | attribution, see `attribution.rs` |
//! | slice | request id |
//! | varint | the number of a sequenced request id, at least 1; only for a put or a delete, from cluster version 8 |
//! | varint | ttl in seconds, at least 1 |
//! | varint | the version that the key must have; delete many: the highest version to delete |
//! | put | key (slice), kind of value (1), value (slice) |
//! | delete | key (slice) |
//! | put many | number of entries (varint), then each as of a put |
//! | part of a batch | the fingerprint of the batch (16), then as put many |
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
//! | commit with quota findings | the step, then the participants' findings, see `quota_violation.rs` |
//! | consistency check | id (varint) |
//! | with a subtag | subtag (1): `1` to `6` lease commands, see `lease.rs`; `7` etcd, see `etcd/encoding.rs`; `8` index, see `index.rs` |
//! | change log update | oldest change to keep (varint), key list is complete (1), number of keys (varint), each a slice |
//!
//! Kinds of value: `1` JSON text, `2` raw bytes. A slice is its length as a varint, then the bytes.
//!
//! # Outcomes
//!
//! See `encoding/outcomes.rs`.
//!
//! Fixed-width numbers are little-endian, varints LEB128. Tags and versions are never reused for
//! something else. Decoding never panics on invalid input, and never allocates more memory than the
//! input justifies.

mod outcomes;
mod reshard;
#[cfg(test)]
mod tests;

use std::fmt;

use bytes::Bytes;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;

pub use self::outcomes::{decode_outcomes, encode_outcomes};
use super::etcd::EtcdCommand;
use super::fields::{put_value, read_bool, read_key, read_many, read_text, read_value};
use super::{
    Attribution, Change, ChangeLogUpdate, Command, CopiedRow, IndexCommand, KeyHistoryCommand,
    LeaseCommand, QuotaCommand, QuotaFindings, Split, TtlSeconds, Txn, TxnStep,
};
use crate::types::{Key, RequestId, Value, Version};

const VERSION: u8 = 1;
const VERSION_WITH_RULES_4: u8 = 2;
const VERSION_IN_ETCD_MODE: u8 = 3;
const VERSION_IN_ETCD_MODE_5: u8 = 4;
const VERSION_WITH_RULES_5: u8 = 5;
const VERSION_WITH_RULES_7: u8 = 6;
const VERSION_WITH_RULES_8: u8 = 7;
const VERSION_IN_ETCD_MODE_8: u8 = 8;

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
const COMMIT_WITH_FINDINGS: u8 = 15;
const BATCH_PART: u8 = 16;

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
const WITH_SEQUENCE: u8 = 16;

/// The input is not a valid proposal or outcome list in a supported version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode {0} bytes: invalid data or unsupported encoding version")]
pub struct DecodeError(pub(crate) usize);

/// The cluster version whose rules apply to the transactions, batches, two-phase commit steps, index
/// commands and [`Split::Begin`] steps of a log entry. The entry records this, because replicas learn
/// the cluster version at different times. Outside etcd mode, the results of other commands must be
/// the same under all rules before [`Self::Version8`], which every entry of that version records.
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
    /// As `Version5`, and a quota judges a transaction or a batch by the sum of its operations.
    Version7,
    /// As `Version7`, and a full tenant may shrink a value under a history policy. The records of
    /// request ids are complete.
    Version8,
    /// As `Version4`, and the entry puts a shard that has never been written into etcd mode. No
    /// write can therefore precede the mode.
    Etcd,
    /// As `Etcd` and `Version5`. Ranges skip deleted keys, and a large change stores its
    /// previous values in separate rows.
    Etcd5,
    /// As `Etcd5`, with the complete records of `Version8`.
    Etcd8,
}

impl EntryRules {
    /// Returns the rules with which the commands of `proposal` must be applied.
    pub fn of(proposal: &Proposal) -> Self {
        match proposal.0.first() {
            Some(&VERSION_IN_ETCD_MODE_8) => Self::Etcd8,
            Some(&VERSION_IN_ETCD_MODE_5) => Self::Etcd5,
            Some(&VERSION_IN_ETCD_MODE) => Self::Etcd,
            Some(&VERSION_WITH_RULES_8) => Self::Version8,
            Some(&VERSION_WITH_RULES_7) => Self::Version7,
            Some(&VERSION_WITH_RULES_5) => Self::Version5,
            Some(&VERSION_WITH_RULES_4) => Self::Version4,
            _ => Self::Version3,
        }
    }

    /// Returns the newest rules that every node of a cluster with this version can apply.
    pub const fn for_version(version: u32, is_etcd: bool) -> Self {
        match (version, is_etcd) {
            (8.., true) => Self::Etcd8,
            (5..=7, true) => Self::Etcd5,
            (_, true) => Self::Etcd,
            (8.., false) => Self::Version8,
            (7, false) => Self::Version7,
            (5..=6, false) => Self::Version5,
            (4, false) => Self::Version4,
            (..4, false) => Self::Version3,
        }
    }

    /// True if these are rules of cluster version 5 or later, in either mode.
    pub const fn is_version_5(self) -> bool {
        matches!(self, Self::Version5 | Self::Version7 | Self::Version8 | Self::Etcd5 | Self::Etcd8)
    }

    /// True if these are rules of cluster version 7 or later. The rules of etcd mode sort last, but
    /// have no quota balances.
    pub fn is_version_7(self) -> bool {
        self >= Self::Version7 && !self.is_etcd()
    }

    /// As [`Self::is_version_7`], for cluster version 8.
    pub fn is_version_8(self) -> bool {
        self >= Self::Version8 && !self.is_etcd()
    }

    /// True if the record of a request id keeps what a transaction read, and identifies a batch in
    /// any layout.
    pub const fn has_complete_records(self) -> bool {
        matches!(self, Self::Version8 | Self::Etcd8)
    }

    /// True if these are rules of etcd mode.
    pub const fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::Etcd5 | Self::Etcd8)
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
        if !matches!(cursor.u8()?, VERSION..=VERSION_IN_ETCD_MODE_8) {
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

        let is_sequenced = flags & WITH_SEQUENCE != 0;
        let flags = flags & !(WITH_ATTRIBUTION | WITH_SEQUENCE);
        if flags > (WITH_REQUEST_ID | WITH_TTL | WITH_CONDITION) {
            return None;
        }
        let has = |flag: u8| flags & flag != 0;
        let mut request_id =
            if has(WITH_REQUEST_ID) { Some(RequestId::new(read_text(cursor)?)?) } else { None };
        if is_sequenced {
            let slot = request_id.filter(|_| matches!(tag, PUT | DELETE))?;
            request_id = Some(slot.numbered(cursor.varint()?.try_into().ok()?));
        }
        let ttl = if has(WITH_TTL) { Some(ttl(cursor)?) } else { None };
        let if_version = if has(WITH_CONDITION) { Some(Version(cursor.varint()?)) } else { None };
        let change = match tag {
            PUT => {
                let (key, value) = self.entry(cursor)?;
                Change::Put { key, value, ttl, if_version }
            }
            DELETE if ttl.is_none() => Change::Delete { key: read_key(cursor)?, if_version },
            PUT_MANY | BATCH_PART if if_version.is_none() => {
                let part_of =
                    if tag == BATCH_PART { Some(cursor.bytes(16)?.try_into().ok()?) } else { None };
                let entries = read_many(cursor, |cursor| self.entry(cursor))?;
                Change::PutMany { entries, ttl, part_of }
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
            COMMIT_WITH_FINDINGS if flags <= WITH_REQUEST_ID => {
                let step =
                    TxnStep::read(&self.0, cursor).filter(|it| matches!(it, TxnStep::Commit(_)))?;
                Change::TxnStep(Box::new(step), Some(Box::new(QuotaFindings::read(cursor)?)))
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
        commands.clone().map(|it| it.change.size_bytes() + it.attribution_bytes() + 64).sum();
    let count = commands.clone().count();
    let mut buffer = Vec::with_capacity(16 + size);
    buffer.push(match rules {
        EntryRules::Etcd8 => VERSION_IN_ETCD_MODE_8,
        EntryRules::Etcd5 => VERSION_IN_ETCD_MODE_5,
        EntryRules::Etcd => VERSION_IN_ETCD_MODE,
        EntryRules::Version8 => VERSION_WITH_RULES_8,
        EntryRules::Version7
            if commands
                .clone()
                .any(|it| it.txn().is_some() || matches!(it.change, Change::PutMany { .. })) =>
        {
            VERSION_WITH_RULES_7
        }
        EntryRules::Version5 | EntryRules::Version7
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
        Change::PutMany { ttl, part_of: None, .. } => (PUT_MANY, *ttl, None),
        Change::PutMany { ttl, part_of: Some(_), .. } => (BATCH_PART, *ttl, None),
        Change::Tick => (TICK, None, None),
        Change::Check { .. } => (CHECK, None, None),
        Change::Lease(_) | Change::Etcd(_) | Change::Index(_) => (SUBTAGGED, None, None),
        Change::Split(_) => (SPLIT, None, None),
        Change::Reshard(_) => (RESHARD, None, None),
        Change::KeyHistory(_) => (KEY_HISTORY, None, None),
        Change::Quota(_) => (QUOTA, None, None),
        Change::Txn(_) => (TXN, None, None),
        Change::TxnStep(_, None) => (TXN_STEP, None, None),
        Change::TxnStep(_, Some(_)) => (COMMIT_WITH_FINDINGS, None, None),
        Change::History(_) => (HISTORY, None, None),
        Change::DeleteMany { upto, .. } => (DELETE_MANY, None, *upto),
    };
    let flag = |present: bool, flag: u8| if present { flag } else { 0 };
    let number = command.request_id.as_ref().and_then(RequestId::number);
    assert!(number.is_none() || matches!(tag, PUT | DELETE), "only they have sequenced ids");
    let flags = flag(command.request_id.is_some(), WITH_REQUEST_ID)
        | flag(number.is_some(), WITH_SEQUENCE)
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
    if let Some(number) = number {
        put_varint(buffer, number.get());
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
        Change::PutMany { entries, part_of, .. } => {
            buffer.extend(part_of.iter().flatten());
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
        Change::TxnStep(step, findings) => {
            step.put(buffer);
            if let Some(findings) = findings {
                debug_assert!(matches!(**step, TxnStep::Commit(_)), "only a Commit has findings");
                findings.put(buffer);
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
