//! A model test of idempotent retries across random sequences of layouts.
//!
//! Each request has its own keys. A key must keep the version of its first write, an acknowledged
//! key must exist, and every retry must return the first outcome. From cluster version 8, another batch
//! that reuses an id must be stored or rejected.
//!
//! `KVSTORE_SIM_SEED=7` runs one seed, and `KVSTORE_SIM_SEEDS=1000` runs that many.

use std::collections::BTreeMap;

use kvstore_core::cluster::{KeyGroups, key_hash, slice_of};
use kvstore_core::command::{
    Commit, DetailedStep, Operation, ParticipantResults, TxnStepResult, Update, lease_hash,
    new_lease_id,
};
use kvstore_json::Patch;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::injected_bugs::{self, Bug};

#[derive(Debug, Clone, Copy)]
enum RequestKind {
    Put,
    DeleteMany,
    Grant,
    Patches,
    AtomicBatch,
    PerShardBatch,
}

#[derive(Debug, Clone)]
struct Request {
    id: String,
    kind: RequestKind,
    keys: Vec<Key>,
}

struct Model {
    random: StdRng,
    rules: EntryRules,
    layout: ShardLayout,
    shards: Vec<Shard>,
    requests: Vec<Request>,
    outcomes: BTreeMap<String, Outcome>,
    versions: BTreeMap<Key, Version>,
}

impl Model {
    fn run(seed: u64) {
        println!("KVSTORE_SIM_SEED={seed}");
        let rules =
            if seed.is_multiple_of(2) { EntryRules::Version8 } else { EntryRules::Version7 };
        let mut model = Self {
            rules,
            random: StdRng::seed_from_u64(seed),
            layout: ShardLayout::ungrouped(1),
            shards: vec![Shard { rules, ..Shard::new() }],
            requests: Vec::new(),
            outcomes: BTreeMap::new(),
            versions: BTreeMap::new(),
        };

        for _ in 0..8 {
            model.reshard();
        }
        for request in model.requests.clone() {
            model.send(&request, 1.0);
            if rules.has_complete_records() {
                model.reuse_id(&request);
            }
        }
    }

    /// Sends other batches of the same size under the id of `request`.
    fn reuse_id(&mut self, request: &Request) {
        let Request { id, keys, .. } = request;
        let renamed = |tag| keys.iter().map(|it| key(&format!("{}{tag}", it.as_str()))).collect();

        let keys: Vec<_> = renamed("atomic");
        if self.send_batch(id, &keys) == Outcome::put_many(keys.len()) {
            self.check_written_once(&keys);
        }

        let keys: Vec<_> = renamed("parts");
        for position in 0..self.layout.shards {
            if let Some((part, Outcome::PutMany { .. })) = self.send_part(id, &keys, position) {
                self.check_written_once(&part);
            }
        }
    }

    /// Switches to a random layout, by a resharding with two rounds of copying or by a restore.
    fn reshard(&mut self) {
        let is_restore = self.random.random_ratio(1, 5);
        let mut next = self.layout;
        next.shards = *[1, 1, 2, 3, 4, 6, 7, 16].choose(&mut self.random).expect("some");
        if is_restore || self.layout.shards == 1 {
            next.key_groups = KeyGroups::new("/", self.random.random_range(0..3)).ok();
        }

        let targets: Vec<_> =
            (0..next.shards).map(|_| Shard { rules: self.rules, ..Shard::receiving() }).collect();
        let mut sources: Vec<_> = (0..self.layout.shards).collect();
        for round in 0..if is_restore { 1 } else { 2 } {
            self.send_some();
            sources.shuffle(&mut self.random);
            for (sent, &source) in (round..).zip(&sources) {
                let parts = self.shards[source as usize].export(source, self.layout, next);
                for (target, rows) in targets.iter().zip(parts) {
                    if is_restore || sources.len() == 1 {
                        assert!(target.split(Split::Rows { attempt: 1, number: sent, rows }));
                    } else {
                        assert!(target.receive(source, round, rows));
                    }
                }
            }
        }

        let last_version = self.shards.iter().map(|shard| shard.head().last_version).max();
        for target in &targets {
            target.serve(last_version.expect("a layout has a shard"));
        }
        self.layout = next;
        self.shards = targets;
    }

    /// Sends a new request of each kind, and retries some earlier requests.
    fn send_some(&mut self) {
        use RequestKind::{AtomicBatch, DeleteMany, Grant, Patches, PerShardBatch, Put};
        for kind in [Put, DeleteMany, Grant, Patches, AtomicBatch, PerShardBatch] {
            let id = self.requests.len().to_string();
            let count = match kind {
                Put | DeleteMany | Grant => 1,
                Patches | AtomicBatch => self.random.random_range(1..4),
                PerShardBatch => self.random.random_range(1..20),
            };
            let keys = (0..count)
                .map(|number| key(&format!("{}/{number}/{id}", self.random.random_range(0..20))));
            let request = Request { keys: keys.collect(), id, kind };
            self.send(&request, 0.5);
            self.requests.push(request);

            for _ in 0..3 {
                let earlier = self.requests.choose(&mut self.random).expect("some").clone();
                self.send(&earlier, 0.5);
            }
        }
    }

    /// Sends a request as the router does. Each part of a `per_shard` batch arrives with the
    /// probability `arrival`.
    fn send(&mut self, request: &Request, arrival: f64) {
        let Request { id, kind, keys } = request;
        let outcome = match kind {
            RequestKind::PerShardBatch => return self.send_parts(request, arrival),
            RequestKind::Put => self.owner(&keys[0]).apply(with_id(id, put(&keys[0]))),
            RequestKind::DeleteMany => {
                let change = Change::DeleteMany { keys: keys.clone(), upto: None };
                self.owner(&keys[0]).apply(with_id(id, change))
            }
            RequestKind::Grant => {
                let lease = new_lease_id(key_hash(id.as_bytes()), self.random.random());
                let home = slice_of(lease_hash(lease), self.layout.shards);
                self.shards[home as usize].apply(with_id(id, grant(lease)))
            }
            RequestKind::Patches => {
                let txn = Txn { operations: keys.iter().map(patch).collect(), ..Txn::default() };
                self.send_atomic(
                    id,
                    &txn,
                    Fingerprint::of_txn(&txn),
                    Change::Txn(Box::new(txn.clone())),
                )
            }
            RequestKind::AtomicBatch => self.send_batch(id, keys),
        };

        if !matches!(kind, RequestKind::DeleteMany | RequestKind::Grant) {
            self.check_written_once(keys);
        }
        let first = self.outcomes.entry(id.clone()).or_insert_with(|| outcome.clone());
        assert_eq!(outcome, *first, "{request:?}");
    }

    fn send_parts(&mut self, request: &Request, arrival: f64) {
        for position in 0..self.layout.shards {
            if self.random.random_bool(arrival)
                && let Some((part, outcome)) = self.send_part(&request.id, &request.keys, position)
            {
                assert_eq!(outcome, Outcome::put_many(part.len()), "{request:?}");
                self.check_written_once(&part);
            }
        }
    }

    /// Sends the part of a `per_shard` batch that belongs to the shard at `position`, if there is one.
    fn send_part(&self, id: &str, keys: &[Key], position: u32) -> Option<(Vec<Key>, Outcome)> {
        let mut part = keys.to_vec();
        part.retain(|key| self.layout.slice_of(key.as_bytes()) == position);

        let names_batch = self.rules.has_complete_records() && part.len() < keys.len();
        let part_of = names_batch.then(|| Fingerprint::of_many(&entries(keys), None).bytes());
        let change = Change::PutMany { entries: entries(&part), ttl: None, part_of };
        let outcome = self.owner(part.first()?).apply(with_id(id, change));
        Some((part, outcome))
    }

    /// Sends an atomic batch with each fingerprint that the coordinator tries.
    fn send_batch(&mut self, id: &str, keys: &[Key]) -> Outcome {
        let txn = Txn::of_batch(entries(keys), None);
        for fingerprint in [Fingerprint::of_txn(&txn), Fingerprint::of(&put_many(keys))] {
            match self.send_atomic(id, &txn, fingerprint, put_many(keys)) {
                Outcome::RequestIdReused => {}
                Outcome::Txn(_) => return Outcome::put_many(keys.len()),
                other => return other,
            }
        }
        Outcome::RequestIdReused
    }

    /// Runs `txn` with two-phase commit, or as the `single` command if its keys are in one shard.
    fn send_atomic(
        &mut self,
        request_id: &str,
        txn: &Txn,
        fingerprint: Fingerprint,
        single: Change,
    ) -> Outcome {
        let mut parts = BTreeMap::<usize, (Txn, Vec<usize>)>::new();
        for (position, operation) in txn.operations.iter().enumerate() {
            let shard = self.layout.slice_of(operation.key().as_bytes());
            let (part, positions) = parts.entry(shard as usize).or_default();
            part.operations.push(operation.clone());
            positions.push(position);
        }
        let (primary, (part, _)) = parts.pop_first().expect("a key");
        if parts.is_empty() {
            return self.shards[primary].apply(with_id(request_id, single));
        }

        let id = TxnId(self.random.random());
        let mut rest = ParticipantResults::default();
        rest.lists[0] = vec![None; txn.operations.len()];
        let mut prepared = Vec::new();
        for (shard, (part, positions)) in parts {
            let outcome = self.shards[shard].apply(prepare(id, part));
            let result = DetailedStep::try_from(outcome).expect("is prepared").result;
            let TxnStepResult::Prepared { vote, lists, .. } = result else {
                panic!("not prepared")
            };
            for (position, result) in positions.into_iter().zip(&lists[0]) {
                rest.lists[0][position] = Some(result.clone());
            }
            prepared.push((shard, CommitDecision { succeeded: true, vote, positions: Vec::new() }));
        }

        let fingerprint = fingerprint.bytes();
        let commit =
            Commit { id, age: 1, not_after: NOW, fingerprint, votes: Vec::new(), part, rest };
        let commit = with_id(request_id, Change::txn_step(TxnStep::Commit(commit)));
        let (committed, outcome) = match self.shards[primary].apply(commit) {
            Outcome::TxnStep(result) => match *result {
                TxnStepResult::Answered { committed, outcome } => {
                    (committed, Outcome::Txn(Box::new(outcome)))
                }
                other => panic!("{other:?}"),
            },
            other => (false, other),
        };

        for (shard, decision) in prepared {
            self.shards[shard].apply(finish(id, committed.then_some(decision)));
        }
        outcome
    }

    fn check_written_once(&mut self, keys: &[Key]) {
        for key in keys {
            let version = self.owner(key).version(key).expect("an acknowledged key is written");
            let first = *self.versions.entry(key.clone()).or_insert(version);
            assert_eq!(version, first, "{key:?} was written twice");
        }
    }

    fn owner(&self, key: &Key) -> &Shard {
        &self.shards[self.layout.slice_of(key.as_bytes()) as usize]
    }
}

fn patch(key: &Key) -> Operation {
    let patch = Patch::merge(r#"{"n":1}"#).expect("a patch").into();
    let update = Box::new(Update::Patch { patch, create: true, bytes_max: 64 });
    Operation::Update { key: key.clone(), if_version: None, update }
}

#[test]
fn retries_are_exact_across_any_sequence_of_layouts() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().expect("a number"));
    let count = number("KVSTORE_SIM_SEEDS").unwrap_or(10);
    number("KVSTORE_SIM_SEED").map_or(0..count, |seed| seed..seed + 1).for_each(Model::run);
}

#[test]
#[should_panic(expected = "an acknowledged key is written")]
fn model_finds_a_merged_batch_without_its_ranges() {
    injected_bugs::with(Bug::MergedBatchWithoutFingerprint, || (0..20).for_each(Model::run));
}
