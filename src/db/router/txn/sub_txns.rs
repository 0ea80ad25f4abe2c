//! Splits a transaction into per-shard sub-transactions and merges their results. Does no I/O.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use kvstore_core::command::{
    Operation, OperationError, OperationResult, OperationViolation, PRIMARY_POSITION,
    ParticipantResults, PrepareNumber, PreparedResult, QuotaFindings, Txn, TxnOutcome,
    TxnPositions,
};
use kvstore_core::types::{Key, ShardId};
use kvstore_storage::util::time::Timestamp;

use super::super::shard_map::ShardMap;
use crate::state_machine::record::RECORDED_READS_BYTES_MAX;

/// The part of a transaction that belongs to one shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SubTxn {
    /// The conditions and operations on this shard's keys.
    pub(super) txn: Txn,
    /// The position of each of this shard's conditions in the whole transaction.
    conditions: Vec<u32>,
    /// For each branch, the positions of this shard's operations in the whole transaction.
    operations: [Vec<u32>; 2],
}

/// A participant's response to a successful Prepare.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PreparedSubTxn {
    pub(super) shard: ShardId,
    pub(super) part: SubTxn,
    pub(super) vote: PrepareNumber,
    /// The positions of the failed conditions within the sub-transaction.
    pub(super) failed: Vec<u32>,
    /// The results that the sub-transaction would produce in each of its two branches, that is, if
    /// the conditions hold and if they do not.
    pub(super) lists: [Vec<PreparedResult>; 2],
    pub(super) findings: QuotaFindings,
    /// The earliest history time that the transaction may get.
    pub(super) time: Option<Timestamp>,
    /// The participant's change log position, if it can mark transactions.
    pub(super) next_change: Option<NonZeroU64>,
}

/// Splits `txn` into one sub-transaction per shard.
pub(super) fn split_by_shard(txn: &Txn, slices: ShardMap) -> BTreeMap<ShardId, SubTxn> {
    let mut parts = BTreeMap::<ShardId, SubTxn>::new();
    let shard = |key: &Key| slices.shard_of(key.as_bytes());
    for (position, condition) in (0..).zip(&txn.conditions) {
        let part = parts.entry(shard(&condition.key)).or_default();
        part.txn.conditions.push(condition.clone());
        part.conditions.push(position);
    }

    for (list, operations) in [&txn.operations, &txn.otherwise].into_iter().enumerate() {
        for (position, operation) in (0..).zip(operations) {
            let part = parts.entry(shard(operation.key())).or_default();
            let own = if list == 0 { &mut part.txn.operations } else { &mut part.txn.otherwise };
            own.push(operation.clone());
            part.operations[list].push(position);
        }
    }

    for part in parts.values_mut() {
        part.txn.found_bytes_max = txn.found_bytes_max;
    }
    parts
}

/// Summarizes the participants' results for the primary shard, whose sub-transaction is `home`. With
/// `is_recorded`, the summary has the documents that they read, if the primary's record can hold those.
pub(super) fn participant_results(
    txn: &Txn,
    home: &SubTxn,
    others: &[PreparedSubTxn],
    is_recorded: bool,
) -> ParticipantResults {
    let fits = |list: usize| {
        let results = others.iter().flat_map(|other| other.lists[list].iter().flatten());
        results.map(OperationResult::found_bytes).sum::<usize>() <= RECORDED_READS_BYTES_MAX
    };
    let has_reads = is_recorded && txn.has_gets() && fits(0) && fits(1);

    let mut rest = ParticipantResults {
        conditions: home.conditions.clone(),
        failed: Vec::new(),
        room: [txn.found_bytes_max; 2],
        lists: [vec![None; txn.operations.len()], vec![None; txn.otherwise.len()]],
        has_reads,
        positions: TxnPositions::new(),
    };

    for PreparedSubTxn { part, failed, lists, .. } in others {
        let failed = failed.iter().filter_map(|position| part.conditions.get(*position as usize));
        rest.failed.extend(failed);

        for (list, operations) in
            [&part.txn.operations, &part.txn.otherwise].into_iter().enumerate()
        {
            let room = &mut rest.room[list];
            let foreseen = operations.iter().zip(&lists[list]);
            for (position, (operation, foreseen)) in part.operations[list].iter().zip(foreseen) {
                let foreseen = match foreseen {
                    Ok(found) if found.is_get() => {
                        let bytes = found.found_bytes();
                        let bytes = (operation.key().as_bytes().len() + bytes) as u64;
                        // Each shard enforced the size limit only on its own results, so check the
                        // total across shards here.
                        match room.checked_sub(bytes) {
                            Some(left) => {
                                *room = left;
                                Ok(if has_reads {
                                    found.clone()
                                } else {
                                    OperationResult::Get(None)
                                })
                            }
                            None => Err(OperationError::TooLarge),
                        }
                    }
                    other => other.clone(),
                };
                debug_assert!(
                    rest.lists[list][*position as usize].is_none(),
                    "each operation belongs to one shard"
                );
                rest.lists[list][*position as usize] = Some(foreseen);
            }
        }
    }

    rest
}

/// Returns the change log positions for a Commit to `primary`. The list has all participants that may
/// write, or else is empty, because a watcher relies on it to find every part of the transaction.
pub(super) fn change_positions(primary: ShardId, others: &[PreparedSubTxn]) -> TxnPositions {
    let may_write = |other: &&PreparedSubTxn| {
        let Txn { operations, otherwise, .. } = &other.part.txn;
        operations.iter().chain(otherwise).any(|it| !matches!(it, Operation::Get { .. }))
    };
    let writers = others.iter().filter(may_write).map(|it| Some((it.shard, it.next_change?.get())));

    let mut positions = writers.collect::<Option<TxnPositions>>().unwrap_or_default();
    if !positions.is_empty() {
        positions.push((primary, PRIMARY_POSITION));
    }
    positions
}

/// Merges the participants' quota findings. Returns `None` if they have none.
pub(super) fn participant_findings(others: &[PreparedSubTxn]) -> Option<QuotaFindings> {
    let mut merged = QuotaFindings::default();
    for PreparedSubTxn { part, findings, .. } in others {
        for list in 0..2 {
            if let Some(OperationViolation { position, violation }) = &findings.violations[list] {
                merged.add(list, part.operations[list][*position as usize], violation.clone());
            }
            for balance in &findings.balances[list] {
                balance.clone().add_to(&mut merged.balances[list]);
            }
        }
    }
    (!merged.is_empty()).then_some(merged)
}

/// Adds the documents that the participants read to the primary shard's outcome.
pub(super) fn with_found(mut outcome: TxnOutcome, others: Vec<PreparedSubTxn>) -> TxnOutcome {
    if let TxnOutcome::Done { succeeded, results, .. } = &mut outcome {
        let list = usize::from(!*succeeded);
        for PreparedSubTxn { part, mut lists, .. } in others {
            let foreseen = std::mem::take(&mut lists[list]);
            for (position, foreseen) in part.operations[list].iter().zip(foreseen) {
                if let Ok(found) = foreseen
                    && found.is_get()
                    && let Some(result) = results.get_mut(*position as usize)
                {
                    *result = found;
                }
            }
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use kvstore_core::command::{Condition, FoundValue, Predicate, QuotaLimit, QuotaViolation};
    use kvstore_core::types::{Value, Version};

    use super::*;

    const SLICES: ShardMap = ShardMap::ungrouped(0, 2);

    /// Returns a key that belongs to the shard with id `shard`.
    fn key(shard: u32, name: &str) -> Key {
        let keys = (0..).map(|number| Key::new(format!("{name}{number}")).expect("a key"));
        let mut keys = keys.filter(|key| SLICES.shard_of(key.as_bytes()) == ShardId(shard));
        keys.next().expect("there is one")
    }

    fn exists(key: Key) -> Condition {
        Condition { key, test: Predicate::Exists(true) }
    }

    #[test]
    fn first_violation_of_the_entire_branch_is_reported() {
        let rejected = |position, tenant: &str| {
            let [quota, tenant] = ["*/", tenant].map(str::to_owned);
            let violation = QuotaViolation {
                quota,
                tenant,
                limit: QuotaLimit::Keys,
                max: 1,
                used: 1,
                history_bytes: 0,
            };
            let violations = [None, Some(OperationViolation { position, violation })];
            QuotaFindings { violations, ..QuotaFindings::default() }
        };
        let prepared = |positions, findings| PreparedSubTxn {
            shard: ShardId(1),
            part: SubTxn { operations: [Vec::new(), positions], ..SubTxn::default() },
            vote: 5,
            failed: Vec::new(),
            lists: [Vec::new(), Vec::new()],
            findings,
            time: None,
            next_change: None,
        };
        let others = [
            prepared(vec![0], QuotaFindings::default()),
            prepared(vec![3], rejected(0, "a/")),
            prepared(vec![1, 2], rejected(1, "b/")),
            prepared(vec![4], rejected(0, "c/")),
        ];

        assert_eq!(participant_findings(&others[..1]), None);
        assert_eq!(participant_findings(&others), Some(rejected(2, "b/")));
    }

    #[test]
    fn positions_list_all_writers_or_none() {
        let prepared = |shard, operation, next_change| PreparedSubTxn {
            shard: ShardId(shard),
            part: SubTxn {
                txn: Txn { otherwise: vec![operation], ..Txn::default() },
                ..SubTxn::default()
            },
            vote: 5,
            failed: Vec::new(),
            lists: [Vec::new(), Vec::new()],
            findings: QuotaFindings::default(),
            time: None,
            next_change: NonZeroU64::new(next_change),
        };
        let others = [
            prepared(1, Operation::Get { key: key(1, "a") }, 0),
            prepared(2, Operation::Delete { key: key(1, "b") }, 7),
            prepared(3, Operation::Delete { key: key(1, "c") }, 0),
        ];

        let positions = |count: usize| change_positions(ShardId(0), &others[..count]);
        assert_eq!(positions(1), []);
        assert_eq!(positions(2), [(ShardId(2), 7), (ShardId(0), PRIMARY_POSITION)]);
        assert_eq!(positions(3), []);
    }

    #[test]
    fn sub_txn_results_keep_their_original_positions() {
        let (near, far) = (key(0, "near"), key(1, "far"));
        let get = |key: &Key| Operation::Get { key: key.clone() };
        let txn = Txn {
            conditions: vec![exists(far.clone()), exists(near.clone()), exists(far.clone())],
            operations: vec![get(&near), Operation::Delete { key: far.clone() }],
            otherwise: vec![get(&far), get(&near), get(&far)],
            found_bytes_max: 100,
        };
        let mut parts = split_by_shard(&txn, SLICES);
        let home = parts.remove(&ShardId(0)).expect("it has keys");
        let part = parts.remove(&ShardId(1)).expect("it has keys");
        assert!(parts.is_empty());
        assert_eq!((home.txn.conditions.len(), part.txn.otherwise.len()), (1, 2));
        let found = |bytes: usize| {
            let value = Value::Raw(vec![0; bytes].into());
            OperationResult::Get(Some(FoundValue { value, version: Version(1), lives_ms: None }))
        };
        let prepared = |lists| {
            let (shard, part, failed) = (ShardId(1), part.clone(), vec![1]);
            let findings = QuotaFindings::default();
            vec![PreparedSubTxn {
                shard,
                part,
                vote: 5,
                failed,
                lists,
                findings,
                time: None,
                next_change: None,
            }]
        };
        let lists = [vec![Ok(OperationResult::Delete(true))], vec![Ok(found(10)), Ok(found(20))]];
        let others = prepared(lists.clone());
        let joined = participant_results(&txn, &home, &others, false);
        assert_eq!((joined.conditions.clone(), joined.failed.clone()), (vec![1], vec![2]));
        let hidden = Some(Ok(OperationResult::Get(None)));
        let expected = [
            vec![None, Some(Ok(OperationResult::Delete(true)))],
            vec![hidden.clone(), None, hidden],
        ];
        assert_eq!(joined.lists, expected);
        assert_eq!(joined.room, [100, 100 - 30 - 2 * far.as_bytes().len() as u64]);

        let nothing = || OperationResult::Get(None);
        let results = vec![nothing(), found(1), nothing()];
        let outcome = TxnOutcome::Done { succeeded: false, failed: vec![2], results };
        let results = vec![found(10), found(1), found(20)];
        let expected = TxnOutcome::Done { succeeded: false, failed: vec![2], results };
        assert_eq!(with_found(outcome, others), expected);

        let large = [lists[0].clone(), vec![Ok(found(50)), Ok(found(50))]];
        let joined = participant_results(&txn, &home, &prepared(large), false);
        assert_eq!(joined.lists[1][2], Some(Err(OperationError::TooLarge)));
    }
}
