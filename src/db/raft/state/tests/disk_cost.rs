//! Property test: the disk cost that a leader charges covers the bytes that a command writes, for
//! every kind of command. `KVSTORE_SIM_SEED=7` runs one seed.

use std::cell::RefCell;
use std::collections::BTreeSet;

use kvstore_core::command::{ChangeLogUpdate, TxnId, TxnStep, encode_proposal_with};
use rand::RngExt as _;

use super::commands::{COMMAND_KINDS, CommandKind, Generator, Workload};
use super::determinism::{apply_now, for_seeds};
use super::*;
use crate::raft::queued::disk_bytes;
use crate::state_machine::apply_entry;

/// A replica that compares charged with written bytes.
struct Ledger {
    state: Arc<ReplicaState>,
    /// All charges, less all written bytes.
    balance: u64,
    /// What remains of each Prepare's charge.
    prepaid: BTreeMap<TxnId, u64>,
}

impl Ledger {
    fn new() -> Self {
        let environment: Arc<dyn Environment> = Arc::new(MemoryEnvironment::new());
        let state = open(&environment, &LogStub::new());
        let mut ledger = Self { state, balance: 0, prepaid: BTreeMap::new() };

        let start = Change::History(ChangeLogUpdate::default()).into();
        ledger.apply(Timestamp::from_millis(NOON), &start).expect("the change log starts");
        ledger
    }

    fn apply(&mut self, now: Timestamp, command: &Command) -> Result<Outcomes, String> {
        let state = &self.state;
        let commands = || std::iter::once(command);
        let rewrites: u64 = state.dry_run(now, commands()).iter().map(|cost| cost.bytes).sum();
        let charged = disk_bytes(command, &state.head()) + rewrites;

        let proposal = encode_proposal_with(now, state.rules(), commands());
        let effect = apply_entry(&*state.engine(), &state.head(), now, state.rules(), commands())
            .expect("reads");
        let written = (proposal.bytes().len() + effect.batch.size_bytes()) as u64;

        let kind = CommandKind::of(&command.change);
        let credit = match &command.change {
            Change::TxnStep(step, _) => match &**step {
                TxnStep::Prepare(prepare) => {
                    self.prepaid.insert(prepare.id, charged.saturating_sub(written));
                    0
                }
                // A closed shard keeps the transaction for a later Finish.
                TxnStep::Finish { .. } if state.is_closed() => 0,
                TxnStep::Finish { id, .. } => self.prepaid.remove(id).unwrap_or(0),
                TxnStep::Forget { .. } => self.balance,
                TxnStep::Commit(_) | TxnStep::Settle { .. } => 0,
            },
            // The puts have paid for removing their keys.
            Change::Tick | Change::Etcd(_) | Change::Index(_) => self.balance,
            Change::Lease(_) if !matches!(kind, CommandKind::Grant | CommandKind::Renew) => {
                self.balance
            }
            // A transaction has not paid for a catalog that is newer than its Prepare step.
            _ if matches!(kind, CommandKind::SetPolicies | CommandKind::SetQuotas) => {
                self.prepaid.values_mut().for_each(|credit| *credit = u64::MAX);
                0
            }
            // A purge replaces each key's newest version row, even on a full disk.
            _ if matches!(kind, CommandKind::Purge | CommandKind::PurgeKeys) => self.balance,
            _ => 0,
        };
        let has_reserved_history = kind == CommandKind::Prepare && state.key_history().is_some();
        let copies_max = if has_reserved_history { 8 } else { 4 };
        if written > charged + credit.min(self.balance) || rewrites > copies_max * written {
            return Err(format!(
                "{kind:?} wrote {written} bytes, was charged {charged}, and had a credit of {credit}"
            ));
        }
        self.balance = self.balance + charged - written;

        let entry = entry(next(state), EntryPayload::Normal(proposal));
        Ok(apply_now(state, &[entry]).expect("applies").remove(0))
    }
}

#[test]
fn charged_cost_covers_the_written_bytes() {
    let kinds = RefCell::new(BTreeSet::new());
    for_seeds(8, |seed| {
        let large_values = if seed % 2 == 0 { 0.0 } else { 0.3 };
        let mut generator =
            Generator::new(seed, Workload { keys: 8, large_values, ttl_max: 5, is_etcd: false });
        let mut ledger = Ledger::new();
        ledger.state.set_rules_version(if seed % 4 >= 2 { 5 } else { 3 });

        for _ in 0..1_000 {
            let pause = Duration::from_millis(generator.random.random_range(0..200));
            generator.now = generator.now.saturating_add(pause);
            ledger.apply(generator.now, &Change::Tick.into())?;

            let command = generator.command();
            kinds.borrow_mut().insert(CommandKind::of(&command.change));
            let outcomes = ledger.apply(generator.now, &command)?;
            generator.observe(&[command], &outcomes, &ledger.state);
        }
        Ok(())
    });
    assert_eq!(kinds.borrow().len(), COMMAND_KINDS.len(), "every kind of command was checked");
}

/// Row headers and the expiry index dominate the cost of tiny values.
#[test]
fn batch_of_tiny_values_pays_for_its_rows_and_their_expiry() {
    for width in [4, 500] {
        let key = |number: u32| Key::new(format!("{number:0width$}")).expect("a key");
        let entries = (0..2_000).map(|number| (key(number), Value::Json("1".into()))).collect();
        let batch = Change::PutMany { entries, ttl: TtlSeconds::new(1), part_of: None };

        let mut ledger = Ledger::new();
        ledger.apply(Timestamp::from_millis(NOON), &batch.into()).expect("covered");
        ledger.apply(Timestamp::from_millis(NOON + 2_000), &Change::Tick.into()).expect("covered");
        assert!(documents(&ledger.state).is_empty());
    }
}
