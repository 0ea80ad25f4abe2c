//! Compares the state machine with a model that keeps a full copy of every revision.
//!
//! `KVSTORE_SIM_SEED=7` runs one seed, and `KVSTORE_SIM_SEEDS=100` runs that many.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_core::command::etcd::{
    Comparison, EtcdOperationResult, RangeResult, SortTarget, TxnResult,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

type State = BTreeMap<Key, Record>;

#[derive(Clone)]
struct Model {
    /// The state at each revision, starting with revision 1.
    states: Vec<State>,
    compacted: Option<Revision>,
    leases: BTreeSet<LeaseId>,
}

impl Model {
    fn revision(&self) -> Revision {
        self.states.len() as Revision
    }

    fn current(&self) -> &State {
        self.states.last().expect("revision 1 exists")
    }

    fn apply(&mut self, command: &EtcdCommand) -> EtcdOutcome {
        let mut next = None;
        let result = match command {
            EtcdCommand::Txn { txn, .. } => {
                self.check(txn).and_then(|()| self.run(txn, &mut next)).map(EtcdResponse::Txn)
            }
            EtcdCommand::Compact(at) if Some(*at) <= self.compacted => Err(EtcdError::Compacted),
            EtcdCommand::Compact(at) if *at > self.revision() => Err(EtcdError::FutureRevision),
            EtcdCommand::Compact(at) => {
                Ok(EtcdResponse::Compacted(Some(*self.compacted.insert(*at))))
            }
            EtcdCommand::Grant { id, .. } if self.leases.insert(*id) => Ok(EtcdResponse::Granted),
            EtcdCommand::Grant { .. } => Err(EtcdError::LeaseExists),
            EtcdCommand::Revoke { id, .. } if self.leases.remove(id) => {
                let mut rest = self.current().clone();
                rest.retain(|_, record| record.meta.lease != Some(*id));
                next = (rest.len() < self.current().len()).then_some(rest);
                Ok(EtcdResponse::Revoked { has_more_keys: false })
            }
            EtcdCommand::Revoke { .. } => Err(EtcdError::LeaseNotFound),
        };

        self.states.extend(next.filter(|_| result.is_ok()));
        EtcdOutcome { revision: self.revision(), result }
    }

    fn branch<'t>(&self, txn: &'t EtcdTxn) -> (bool, &'t [EtcdOperation]) {
        let holds = |comparison: &Comparison| {
            let records = in_span(self.current(), &comparison.span);
            if records.is_empty() {
                return !comparison.reads_values() && comparison.holds(&RecordMeta::default(), &[]);
            }
            records.iter().all(|record| comparison.holds(&record.meta, record.value.bytes()))
        };
        let succeeded = txn.comparisons.iter().all(holds);
        (succeeded, if succeeded { &txn.success } else { &txn.failure })
    }

    fn check(&self, txn: &EtcdTxn) -> Verdict<()> {
        self.branch(txn).1.iter().try_for_each(|operation| match operation {
            EtcdOperation::Range(query) => self.range(self.current(), query).map(drop),
            EtcdOperation::Put(put) => self.written(self.current(), put).map(drop),
            EtcdOperation::Delete { .. } => Ok(()),
            EtcdOperation::Txn(nested) => self.check(nested),
        })
    }

    /// Runs `txn`. `next` is the state of the next revision, once an operation has written.
    fn run(&self, txn: &EtcdTxn, next: &mut Option<State>) -> Verdict<TxnResult> {
        let (succeeded, operations) = self.branch(txn);
        let mut results = Vec::new();
        for operation in operations {
            let mut state = next.clone().unwrap_or_else(|| self.current().clone());
            let result = match operation {
                EtcdOperation::Range(query) => {
                    EtcdOperationResult::Range(self.range(&state, query)?)
                }
                EtcdOperation::Put(put) => {
                    let previous = state.insert(put.key.clone(), self.written(&state, put)?);
                    *next = Some(state);
                    EtcdOperationResult::Put(previous.filter(|_| put.returns_previous))
                }
                EtcdOperation::Delete { span, returns_previous } => {
                    let mut previous = in_span(&state, span);
                    let deleted = previous.len() as u64;
                    if deleted > 0 {
                        state.retain(|key, _| !span.contains(key.as_bytes()));
                        *next = Some(state);
                    }
                    previous.retain(|_| *returns_previous);
                    EtcdOperationResult::Delete { deleted, previous }
                }
                EtcdOperation::Txn(nested) => EtcdOperationResult::Txn(self.run(nested, next)?),
            };
            results.push((self.revision() + u64::from(next.is_some()), result));
        }
        Ok(TxnResult { succeeded, results })
    }

    fn written(&self, state: &State, put: &EtcdPut) -> Verdict<Record> {
        let previous = state.get(&put.key).ok_or(EtcdError::KeyNotFound);
        let lease = match put.lease {
            PutLease::Attach(id) => Some(*self.leases.get(&id).ok_or(EtcdError::LeaseNotFound)?),
            PutLease::Keep => previous?.meta.lease,
            PutLease::Detach => None,
        };
        let value = put.value.clone().map_or_else(|| previous.map(|it| it.value.clone()), Ok)?;

        let mod_revision = self.revision() + 1;
        let create_revision = previous.map_or(mod_revision, |it| it.meta.create_revision);
        let writes = previous.map_or(0, |it| it.meta.writes) + 1;
        let meta = RecordMeta { create_revision, mod_revision, writes, lease };
        Ok(Record { key: put.key.clone(), value, meta })
    }

    fn range(&self, current: &State, query: &RangeQuery) -> Verdict<RangeResult> {
        let state = match query.revision {
            None => current,
            Some(at) if at > self.revision() => return Err(EtcdError::FutureRevision),
            Some(at) if at == 0 || Some(at) < self.compacted => return Err(EtcdError::Compacted),
            Some(at) => &self.states[usize::try_from(at - 1).expect("few revisions")],
        };

        let mut records = in_span(state, &query.span);
        let count = records.len() as u64;
        records.retain(|Record { meta, .. }| {
            !query.count_only
                && query.mod_revisions.contains(&meta.mod_revision)
                && query.create_revisions.contains(&meta.create_revision)
        });

        let field = |record: &Record| match query.sort {
            SortTarget::Key => record.key.as_bytes().to_vec(),
            SortTarget::Writes => record.meta.writes.to_be_bytes().to_vec(),
            SortTarget::CreateRevision => record.meta.create_revision.to_be_bytes().to_vec(),
            SortTarget::ModRevision => record.meta.mod_revision.to_be_bytes().to_vec(),
            SortTarget::Value => record.value.bytes().to_vec(),
        };
        records.sort_by(|a, b| {
            if query.is_descending { field(b).cmp(&field(a)) } else { field(a).cmp(&field(b)) }
        });

        let more = records.len() as u64 > query.limit;
        records.truncate(usize::try_from(query.limit).expect("a 64-bit machine"));
        for record in records.iter_mut().filter(|_| query.keys_only) {
            record.value = Value::Raw(Bytes::new());
        }
        Ok(RangeResult { records, count, more })
    }
}

fn in_span(state: &State, span: &KeySpan) -> Vec<Record> {
    state.values().filter(|record| span.contains(record.key.as_bytes())).cloned().collect()
}

/// Checks that replaying the retained events on the model's oldest state gives each later state.
fn check_events(store: &Store, model: &Model) {
    let first = store.bounds().first.max(2);
    let changes =
        read_changes(&*store.engine, first, usize::MAX).expect("reads").expect("retained");
    let states = &model.states[usize::try_from(first - 2).expect("few revisions")..];
    assert_eq!(changes.rows.len() + 1, states.len());

    let mut detached_rows = 0;
    for ((row, pair), revision) in changes.rows.iter().zip(states.windows(2)).zip(first..) {
        let mut state = pair[0].clone();
        for event in decode_revision(row).expect("decodes") {
            let EtcdEvent { key, current, mut previous, detached_bytes } = event;
            if let Some(bytes) = detached_bytes {
                let record = detached::get(&*store.engine, revision, &key).expect("reads");
                let value = record.expect("is retained").value;
                assert_eq!(value.bytes().len(), bytes);
                previous.as_mut().expect("has the metadata").value = value;
                detached_rows += 1;
            }

            let replaced = match current {
                Some(current) => state.insert(key, current),
                None => state.remove(&key),
            };
            assert_eq!(replaced, previous);
        }
        assert_eq!(state, pair[1]);
    }
    assert_eq!(store.detached_rows(), detached_rows, "values are trimmed with their changes");
}

fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut store = Store::new();
    let mut model = Model { states: vec![State::new()], compacted: None, leases: BTreeSet::new() };

    for _ in 0..150 {
        // A new leader may not have learned of cluster version 5 yet.
        store.rules = if random.random_ratio(1, 3) { EntryRules::Etcd } else { EntryRules::Etcd5 };

        let mut generator = EtcdGenerator { random: &mut random, revision: model.revision() };
        let commands: Vec<_> =
            (0..generator.random.random_range(1..6)).map(|_| generator.command()).collect();
        let expected: Vec<_> =
            commands.iter().map(|command| Outcome::from(model.apply(command))).collect();
        assert_eq!(
            store.apply(commands.iter().cloned().map(Command::from)),
            expected,
            "{commands:#?}"
        );

        if generator.random.random_ratio(1, 10) {
            store.trim(generator.revision());
            model.compacted =
                model.compacted.max(Some(store.bounds().first).filter(|first| *first > 1));
            check_events(&store, &model);
        }

        for _ in 0..3 {
            let query = generator.query();
            assert_eq!(
                store.counted_page(&query),
                model.range(model.current(), &query),
                "{query:?}"
            );
        }
    }

    raise_revision(&*store.engine, 1_000_000).expect("writes");
    assert_eq!(store.detached_rows(), 0);
    assert_eq!(
        store.index_rows(),
        model.current().len(),
        "trimming leaves one index entry per key"
    );
}

#[test]
fn state_machine_matches_the_model() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let count = number("KVSTORE_SIM_SEEDS").unwrap_or(10);
    for seed in number("KVSTORE_SIM_SEED").map_or(0..count, |seed| seed..seed + 1) {
        println!("KVSTORE_SIM_SEED={seed}");
        run(seed);
    }
}
