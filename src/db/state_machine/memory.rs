//! Meters the memory that executing one log entry needs. `docs/internals/memory.md` has the design.
//!
//! A [`MemoryPlan`] decides where the batch goes and when the execution is abandoned. It never
//! changes a result, so replicas may use different plans, and the numbers here need no cluster
//! version.

use std::cell::{Cell, LazyCell};

use kvstore_core::cluster::{INDEXES_PER_KEY_MAX, TENANTS_PER_KEY_MAX};
use kvstore_core::command::etcd::{EtcdCommand, EtcdOperation, EtcdTxn};
use kvstore_core::command::{Change, Command, LeaseCommand, Operation, Txn, TxnStep, Update};
use kvstore_core::error::{Error, Reason, Result};

use super::entry_batch::{EntryBatch, PartSink};
use super::{CommandBatch, ShardHeader, key_history, quotas};

/// The memory for a key in one of the entry's maps, besides the key's own bytes.
pub(super) const KEY_OVERHEAD_BYTES: usize = 288;

/// The same for the list of changed keys that a streamed entry keeps for a resharding.
pub(super) const LISTED_KEY_OVERHEAD_BYTES: usize = 96;

/// A row is never divided. Writing, compacting or reading it needs up to this many copies at once.
const ROW_COPIES: usize = 3;

/// A returned document is in the outcome, and in the encoded reply.
pub(super) const RESULT_COPIES: usize = 2;

/// The earlier commands of an entry may hold the limit divided by this number without counting
/// against a command, so that the verdict on a request does not depend on ordinary traffic.
const SLACK_DIVISOR: usize = 8;

/// A put up to this size fits on every node.
const ORDINARY_PUT_BYTES: usize = 4 << 20;

/// Bounds the keys that one step in the removal of a lease's keys holds.
const LEASE_STEP_BYTES: usize = 36 << 20;

/// How one execution of an entry uses memory.
#[derive(Clone, Copy)]
pub(crate) enum MemoryPlan<'a> {
    /// Builds the whole batch, and fails once the entry needs more than `bytes_max`.
    Buffered { bytes_max: usize },
    /// Passes the batch to `sink` in parts, and returns only the last part.
    Streamed { part_bytes: usize, sink: &'a dyn PartSink },
    /// Discards the parts, and fails at a [rejectable](is_rejectable) command that would need more
    /// than `bytes_max` if it were streamed.
    Measured { part_bytes: usize, bytes_max: usize },
}

impl<'a> MemoryPlan<'a> {
    pub(crate) const UNLIMITED: Self = Self::Buffered { bytes_max: usize::MAX };

    pub(crate) const fn part_bytes(self) -> usize {
        match self {
            Self::Buffered { .. } => usize::MAX,
            Self::Streamed { part_bytes, .. } | Self::Measured { part_bytes, .. } => part_bytes,
        }
    }

    pub(super) fn new_batch(self) -> EntryBatch<'a> {
        let sink = match self {
            Self::Streamed { sink, .. } => Some(sink),
            Self::Buffered { .. } | Self::Measured { .. } => None,
        };
        EntryBatch::new(self.part_bytes(), sink.inspect(|sink| sink.restart()))
    }

    pub(super) fn new_meter(self) -> MemoryMeter {
        match self {
            Self::Buffered { bytes_max } => {
                MemoryMeter { bytes_max: Some(bytes_max), ..MemoryMeter::default() }
            }
            Self::Streamed { .. } | Self::Measured { .. } => MemoryMeter::default(),
        }
    }
}

/// The reason why an execution has exceeded its plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemoryOverflow {
    /// The command needs too much by itself.
    Command,
    /// The command may fit into another entry.
    Entry,
}

/// An estimate of the memory that an execution uses outside its batch.
#[derive(Default)]
pub(super) struct MemoryMeter {
    bytes_max: Option<usize>,
    /// True if the earlier commands of the entry do not count against the current one.
    is_command_limit: bool,
    /// Memory that is freed when the entry ends.
    held: Cell<usize>,
    /// Memory that is freed when the current command ends.
    scratch: Cell<usize>,
    overflow: Cell<Option<MemoryOverflow>>,
}

impl MemoryMeter {
    pub(super) fn hold(&self, bytes: usize) {
        self.held.set(self.held.get() + bytes);
    }

    pub(super) fn release(&self, bytes: usize) {
        self.held.set(self.held.get() - bytes);
    }

    /// Charges memory of the current command, and fails if the plan is exceeded.
    pub(super) fn add_scratch(&self, bytes: usize) -> Result<()> {
        self.scratch.set(self.scratch.get() + bytes);
        self.check(self.scratch.get())
    }

    pub(super) fn set_scratch(&self, bytes: usize) {
        self.scratch.set(bytes);
    }

    /// Charges documents that a command returns, and fails if the plan is exceeded.
    pub(super) fn add_result(&self, bytes: usize) -> Result<()> {
        self.hold(RESULT_COPIES * bytes);
        self.check(self.scratch.get())
    }

    /// Fails if the plan leaves no room for writing or reading a row of this size.
    pub(super) fn check_row(&self, bytes: usize) -> Result<()> {
        self.check(ROW_COPIES * bytes)
    }

    /// As [`Self::check_row`], with one more copy for the leader's scan for orphaned transactions.
    pub(super) fn check_prepared_row(&self, bytes: usize) -> Result<()> {
        self.check((ROW_COPIES + 1) * bytes)
    }

    pub(super) fn overflow(&self) -> Option<MemoryOverflow> {
        self.overflow.get()
    }

    #[inline]
    fn check(&self, transient_bytes: usize) -> Result<()> {
        match self.bytes_max {
            Some(max) if self.held.get() + transient_bytes > max => Err(self.exceed(max)),
            _ => Ok(()),
        }
    }

    #[cold]
    fn exceed(&self, max: usize) -> Error {
        let cause =
            if self.is_command_limit { MemoryOverflow::Command } else { MemoryOverflow::Entry };
        self.overflow.set(Some(cause));
        Error::new(Reason::Internal, format!("the log entry needs more than {max} bytes of memory"))
    }
}

impl CommandBatch<'_> {
    /// Starts metering `command`.
    #[inline]
    pub(super) fn meter_memory_of(&mut self, command: &Command) {
        self.batch.largest_value_bytes = 0;
        let meter = &mut self.work.memory;
        meter.set_scratch(0);

        if let MemoryPlan::Measured { bytes_max, .. } = self.plan {
            let earlier = meter.held.get();
            let slack = bytes_max / SLACK_DIVISOR;
            meter.is_command_limit = earlier <= slack;

            // A lease must end, so its step can only be postponed.
            let is_limited = is_rejectable(command) && !(ends_leases(command) && earlier <= slack);
            meter.bytes_max = is_limited.then(|| bytes_max.saturating_add(earlier.min(slack)));
            meter.hold(command.change.size_bytes());
        }
    }

    /// Fails if the execution has exceeded its plan.
    #[inline]
    pub(super) fn check_memory(&self) -> Result<()> {
        let meter = &self.work.memory;
        let events = self.writing.events.len();
        if matches!(self.plan, MemoryPlan::Buffered { .. }) {
            return meter.check(meter.scratch.get() + events + self.batch.size_bytes());
        }

        // The events are copied when their buffer grows.
        meter.check(meter.scratch.get() + 2 * events)?;
        meter.check_row(self.batch.largest_value_bytes)
    }
}

/// True if a leader may reject `command` for lack of memory. The other commands bound their own
/// work, except for a Finish step, which its Prepare step has paid for.
pub(crate) fn is_rejectable(command: &Command) -> bool {
    match &command.change {
        Change::Put { value, .. } => value.bytes().len() > ORDINARY_PUT_BYTES,
        Change::PutMany { .. } => true,
        _ => command.txn().is_some() || etcd_txn(command).is_some() || ends_leases(command),
    }
}

/// True if an entry with `commands` could need more than `bytes_max`, depending on the stored data.
/// This omits what the work budget keeps within the smallest limit, such as the results of ranges.
pub(crate) fn may_exceed<'c>(
    commands: impl Iterator<Item = &'c Command>,
    bytes_max: usize,
    head: impl FnOnce() -> ShardHeader,
) -> bool {
    let head = LazyCell::new(head);
    let mut held = 0_usize;
    let mut largest_row = 0;
    for command in commands.filter(|command| is_rejectable(command)) {
        let size = command.change.size_bytes();
        let (keys, rewritten) = match (&command.change, command.txn(), etcd_txn(command)) {
            (Change::PutMany { entries, .. }, ..) => (entries.len(), 0),
            (change, Some(txn), _) => {
                held = held.saturating_add(returned_bytes_max(txn).saturating_mul(RESULT_COPIES));
                (txn.keys().count(), rewritten_bytes_max(change, txn))
            }
            (_, _, Some(txn)) if is_open_ended(txn) => return true,
            _ => (1, 0),
        };

        // A key is in the command, and takes up to twice its size in the rows of its document, of a
        // lock or a lease, and of each index.
        let maps = 5 + if head.indexes.is_some() { 2 * INDEXES_PER_KEY_MAX } else { 0 };
        let lease_keys = if ends_leases(command) { LEASE_STEP_BYTES } else { 0 };
        held = held.saturating_add(maps * (size + keys * KEY_OVERHEAD_BYTES) + lease_keys);
        if let Some(catalog) = &head.key_history {
            // A lease step counts its timelines towards its size, which bounds them like its keys.
            held = held
                .saturating_add(key_history::cost::memory_bytes(command, catalog) + lease_keys / 2);
        }
        if let Some(own) = &head.quotas {
            // An etcd transaction does not list its keys, and each may have its own tenants.
            let unlisted = etcd_txn(command).map_or(0, |_| (1 + TENANTS_PER_KEY_MAX) * 4 * size);
            let listed = quotas::cost::memory_bytes(command, &own.catalog);
            held = held.saturating_add(listed + unlisted + lease_keys / 2);
        }
        largest_row = largest_row.max(rewritten.saturating_add(size));
    }
    held.saturating_add(largest_row.saturating_mul(ROW_COPIES + 1)) > bytes_max
}

fn returned_bytes_max(txn: &Txn) -> usize {
    let mut operations = txn.operations.iter().chain(&txn.otherwise);
    let has_gets = operations.any(|operation| matches!(operation, Operation::Get { .. }));
    if has_gets { usize::try_from(txn.found_bytes_max).unwrap_or(usize::MAX) } else { 0 }
}

/// Bounds the stored documents that `txn` copies into a single row. One document always fits.
fn rewritten_bytes_max(change: &Change, txn: &Txn) -> usize {
    let is_prepare =
        matches!(change, Change::TxnStep(step, _) if matches!(**step, TxnStep::Prepare(_)));
    let operations = txn.operations.iter().chain(&txn.otherwise);
    let sizes = operations.filter_map(|operation| match operation {
        Operation::Update { update, .. } => match **update {
            Update::Patch { bytes_max, .. }
            | Update::Add { bytes_max, .. }
            | Update::AddFields { bytes_max, .. } => Some(bytes_max),
            Update::Touch { .. } => is_prepare.then_some(usize::MAX),
            Update::Replace { .. } | Update::ReplaceExisting { .. } | Update::PutLeased { .. } => {
                None
            }
        },
        _ => None,
    });
    if sizes.clone().count() > 1 { sizes.fold(0, usize::saturating_add) } else { 0 }
}

/// True if `txn` writes keys or values that it does not contain.
fn is_open_ended(txn: &EtcdTxn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match operation {
        EtcdOperation::Range(_) => false,
        EtcdOperation::Put(put) => put.value.is_none(),
        EtcdOperation::Delete { span, .. } => span.is_range(),
        EtcdOperation::Txn(nested) => is_open_ended(nested),
    })
}

fn etcd_txn(command: &Command) -> Option<&EtcdTxn> {
    let Change::Etcd(etcd) = &command.change else { return None };
    if let EtcdCommand::Txn { txn, .. } = &**etcd { Some(txn) } else { None }
}

fn ends_leases(command: &Command) -> bool {
    match &command.change {
        Change::Lease(lease) => matches!(
            lease,
            LeaseCommand::Revoke { .. }
                | LeaseCommand::Expire { .. }
                | LeaseCommand::Release { .. }
        ),
        Change::Etcd(etcd) => matches!(**etcd, EtcdCommand::Revoke { .. }),
        _ => false,
    }
}
