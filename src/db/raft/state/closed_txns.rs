//! Finishes the committed cross-shard transactions of a stopped node in memory, for offline tools.
//!
//! A transaction is acknowledged once its primary shard has committed it. After a crash, its writes
//! in the other shards may therefore still be write intents.

use kvstore_core::command::EntryRules;
use kvstore_core::error::Result;
use kvstore_storage::engine::Reader as _;
use kvstore_storage::engine::lsm::ClosedEngine;
use kvstore_storage::util::time::Timestamp;

use super::{CatchUpReport, is_engine_of};
use crate::raft::types::GroupId;
use crate::state_machine::locks::{CommitNotice, decision_of, prepared_before};
use crate::state_machine::{ShardHeader, apply_entry};

/// Applies the write intents in `engines[participant]` whose commit decision is in another engine.
/// Returns the number of prepared transactions for which this node has no decision.
pub fn finish_committed(
    engines: &mut [ClosedEngine],
    participant: usize,
    report: &CatchUpReport,
) -> Result<u64> {
    let mut undecided = 0;
    for (id, prepared) in prepared_before(&engines[participant], Timestamp::NEVER, usize::MAX)? {
        let mut current = engines.iter().filter(|engine| !report.others.contains(engine.name()));
        let primary = current.find(|engine| is_engine_of(GroupId(prepared.home.0), engine.name()));
        let Some(decision) = primary.map(|engine| decision_of(engine, id)).transpose()?.flatten()
        else {
            undecided += 1;
            continue;
        };

        let engine = &mut engines[participant];
        let notice = CommitNotice::from(decision);
        let own = notice.votes.iter().find(|(it, _)| is_engine_of(GroupId(it.0), engine.name()));
        let finish = own.map(|(shard, _)| CommitNotice::finish_command(id, *shard, Some(&notice)));

        let head = ShardHeader::read(engine)?;
        let effect =
            apply_entry(engine, &head, engine.clock(), EntryRules::Version4, finish.iter())?;
        engine.write(&effect.batch);
    }
    Ok(undecided)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvstore_core::command::{
        Change, Command, Commit, Outcome, ParticipantResults, Prepare, Txn, TxnId, TxnStep,
        TxnStepResult,
    };
    use kvstore_core::types::{Key, ShardId, Value};
    use kvstore_storage::engine::Environment as _;
    use kvstore_storage::engine::lsm::{Inspection, LsmEnvironment, LsmOptions};
    use kvstore_storage::util::fs::sim::SimFileSystem;

    use super::*;
    use crate::state_machine::record::document_key;

    const NOW: Timestamp = Timestamp::from_millis(1_000_000);
    const DEADLINE: Timestamp = Timestamp::from_millis(1_005_000);

    fn empty_engines() -> Vec<ClosedEngine> {
        let fs = SimFileSystem::new(1);
        let options = LsmOptions { threads: 0, ..LsmOptions::tiny(1) };
        let environment =
            LsmEnvironment::open(Arc::new(fs.clone()), "/lsm", options).expect("opens");
        for name in ["shard-0", "shard-1"] {
            environment.open(name).expect("is created");
        }

        let inspection = Inspection::open(Arc::new(fs.restart_killed()), "/lsm").expect("opens");
        inspection.engines().expect("intact engines")
    }

    fn step(engine: &mut ClosedEngine, step: TxnStep) -> TxnStepResult {
        let commands = [Command::from(Change::txn_step(step))];
        let head = ShardHeader::read(engine).expect("readable");
        let applied = apply_entry(engine, &head, NOW, EntryRules::Version4, commands.iter());
        let Ok(mut effect) = applied else { panic!("the engine is readable") };
        engine.write(&effect.batch);

        let Outcome::TxnStep(result) = effect.outcomes.remove(0) else { panic!("it was rejected") };
        *result
    }

    fn put(key: &str) -> Txn {
        let key = Key::new(key.to_owned()).expect("a short key");
        Txn::of_batch(vec![(key, Value::Raw("1".into()))], None)
    }

    #[test]
    fn only_committed_write_intents_become_documents() {
        let mut engines = empty_engines();
        let [vote, _] = [(TxnId(1), "committed"), (TxnId(2), "undecided")].map(|(id, key)| {
            let prepare =
                Prepare { id, age: 1, home: ShardId(0), not_after: DEADLINE, part: put(key) };
            match step(&mut engines[1], TxnStep::Prepare(prepare)) {
                TxnStepResult::Prepared { vote, .. } => vote,
                other => panic!("{other:?}"),
            }
        });
        let commit = Commit {
            id: TxnId(1),
            age: 1,
            not_after: DEADLINE,
            fingerprint: [0; 16],
            votes: vec![(ShardId(1), vote)],
            part: put("primary"),
            rest: ParticipantResults { lists: [vec![None], Vec::new()], ..Default::default() },
        };
        step(&mut engines[0], TxnStep::Commit(commit));
        let exists = |engine: &ClosedEngine| {
            ["committed", "undecided"].map(|key| {
                engine.get_with(&document_key(key.as_bytes()), &mut |_| ()).expect("readable")
            })
        };
        assert_eq!(exists(&engines[1]), [false, false]);

        let undecided = finish_committed(&mut engines, 1, &CatchUpReport::default());

        assert_eq!(undecided.expect("readable"), 1);
        assert_eq!(exists(&engines[1]), [true, false]);
    }
}
