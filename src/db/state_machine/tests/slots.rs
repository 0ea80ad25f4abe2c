//! A model test of sequenced request ids across random sequences of layouts.
//!
//! Each slot writes a few shared keys in turn. A retry of a slot's latest write must return the first
//! outcome, and no duplicate of any write may change a key.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::injected_bugs::{self, Bug};

const SLOTS: usize = 3;

struct Model {
    random: StdRng,
    layout: ShardLayout,
    shards: Vec<Shard>,
    /// The writes of each slot, with their first outcomes.
    slots: [Vec<(Command, Outcome)>; SLOTS],
    versions: BTreeMap<Key, Option<Version>>,
}

fn sequenced(slot: usize, number: usize, change: Change) -> Command {
    let number = NonZeroU64::new(number as u64).expect("numbers count from 1");
    let request_id = RequestId::new(&format!("slot {slot}")).map(|id| id.numbered(number));
    Command { change, request_id, attribution: None }
}

impl Model {
    fn run(seed: u64) -> std::result::Result<(), String> {
        let mut model = Self {
            random: StdRng::seed_from_u64(seed),
            layout: ShardLayout::ungrouped(1),
            shards: vec![Shard::new()],
            slots: Default::default(),
            versions: BTreeMap::new(),
        };
        for _ in 0..8 {
            model.write_some();
            model.reshard();
            model.repeat_all().map_err(|violation| format!("seed {seed}: {violation}"))?;
        }
        Ok(())
    }

    fn shard_of(&self, key: &Key) -> &Shard {
        &self.shards[self.layout.slice_of(key.as_bytes()) as usize]
    }

    fn write_some(&mut self) {
        for _ in 0..10 {
            let slot = self.random.random_range(0..SLOTS);
            let key = key(&format!("k{}", self.random.random_range(0..6)));
            let change = if self.random.random_ratio(1, 4) {
                Change::Delete { key: key.clone(), if_version: None }
            } else {
                put(&key)
            };

            let command = sequenced(slot, self.slots[slot].len() + 1, change);
            let outcome = self.shard_of(&key).apply(command.clone());
            assert!(matches!(outcome, Outcome::Put { .. } | Outcome::Delete { .. }), "{outcome:?}");
            self.versions.insert(key.clone(), self.shard_of(&key).version(&key));
            self.slots[slot].push((command, outcome));
        }
    }

    /// Switches to a random layout, with the steps of a resharding or with those of a restore.
    fn reshard(&mut self) {
        let count = *[1, 2, 3, 4, 7].choose(&mut self.random).expect("some");
        let next = ShardLayout::ungrouped(count);
        let is_restore = self.layout.shards == 1 || self.random.random_ratio(1, 3);

        let targets: Vec<_> = (0..count).map(|_| Shard::receiving()).collect();
        let mut sources: Vec<_> = (0..self.layout.shards).collect();
        sources.shuffle(&mut self.random);
        for (number, source) in (0..).zip(sources) {
            let parts = self.shards[source as usize].export(source, self.layout, next);
            for (target, rows) in targets.iter().zip(parts) {
                if is_restore {
                    assert!(target.split(Split::Rows { attempt: 1, number, rows }));
                } else {
                    assert!(target.receive(source, 0, rows));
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

    fn repeat_all(&self) -> std::result::Result<(), String> {
        for writes in &self.slots {
            for (position, (command, first)) in writes.iter().enumerate() {
                let key = command.change.keys().into_iter().next().expect("a key");
                let outcome = self.shard_of(key).apply(command.clone());

                let is_late = position + 1 < writes.len();
                if outcome != *first && !(is_late && outcome == Outcome::RequestIdReused) {
                    return Err(format!("{command:?} got {first:?}, and then {outcome:?}"));
                }
                if self.shard_of(key).version(key) != self.versions[key] {
                    return Err(format!("the duplicate {command:?} has changed its key"));
                }
            }
        }
        Ok(())
    }
}

#[test]
fn duplicates_change_nothing_in_any_layout() {
    assert_eq!((0..50).try_for_each(Model::run), Ok(()));
}

#[test]
fn model_finds_applied_duplicates() {
    for bug in [Bug::AppliedLateDuplicate, Bug::OverwrittenSlot] {
        let result = injected_bugs::with(bug, || (0..50).try_for_each(Model::run));
        assert!(result.is_err(), "no seed found {bug:?}");
    }
}

#[test]
fn slot_has_one_row_and_rejects_other_writes() {
    let (shard, name) = (Shard::new(), key("a"));
    let commands: Vec<_> = (1..=100).map(|number| sequenced(0, number, put(&name))).collect();
    shard.apply_with(EntryRules::Version8, &commands);

    let mut rows = shard.engine.scan(request_rows::range(), Direction::Forward).expect("reads");
    let row = rows.next().expect("reads").expect("a row").value.to_vec();
    assert_eq!(row[..10], [9, 100, 0, 0, 0, 0, 0, 0, 0, 1], "the stored format");
    assert!(request_rows::needs_version_8(&row));
    assert!(rows.next().expect("reads").is_none());
    drop(rows);

    assert_eq!(shard.apply(sequenced(0, 100, put(&key("b")))), Outcome::RequestIdReused);
    assert_eq!(shard.apply(with_id("slot 0", put(&name))), Outcome::RequestIdReused);
}
