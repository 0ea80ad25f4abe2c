//! Merges a transaction's adds to the fields of one document into one operation, because a shard
//! writes each key once, and restores a result for each add.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use kvstore_core::command::{Operation, OperationError, OperationResult, Update};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Key;
use kvstore_json::Pointer;

use super::txn::within;

/// Maximum number of adds to one document. Each is a pass over the document.
const ADDS_MAX: usize = 100;

/// For each operation of a request's list, the position of the operation that executes it.
#[derive(Default)]
pub(super) struct Positions(Vec<u32>);

/// Merges the adds in `list`, and rejects any other second write of a key.
pub(super) fn merge(
    operations: Vec<Operation>,
    list: &'static str,
) -> Result<(Vec<Operation>, Positions)> {
    let mut writers: HashMap<&Key, u32> = HashMap::new();
    let mut count = 0;
    let positions = operations.iter().map(|operation| {
        if !matches!(operation, Operation::Get { .. }) {
            match writers.entry(operation.key()) {
                Entry::Occupied(earlier) => return *earlier.get(),
                Entry::Vacant(first) => first.insert(count),
            };
        }
        count += 1;
        count - 1
    });
    let positions: Vec<u32> = positions.collect();

    let mut merged: Vec<Operation> = Vec::with_capacity(count as usize);
    for ((position, operation), &target) in (0..).zip(operations).zip(&positions) {
        match merged.get_mut(target as usize) {
            Some(earlier) => {
                append(earlier, operation).map_err(|error| within(list, position, &error))?;
            }
            None => merged.push(operation),
        }
    }
    Ok((merged, Positions(positions)))
}

/// Makes `earlier` also execute `later`, which writes the same key.
fn append(earlier: &mut Operation, later: Operation) -> Result<()> {
    let written_twice = || {
        let message = "the transaction's operation list writes this key twice; only adds with a pointer may share a key";
        Error::new(Reason::InvalidRequest, message)
    };
    let (Operation::Update { update, .. }, Some(add)) = (earlier, field_add(later)) else {
        return Err(written_twice());
    };

    match &mut **update {
        Update::Add { by, pointer: Some(pointer), ttl, bytes_max } => {
            let adds = vec![(pointer.clone(), *by), add];
            **update = Update::AddFields { adds, ttl: *ttl, bytes_max: *bytes_max };
        }
        Update::AddFields { adds, .. } if adds.len() < ADDS_MAX => adds.push(add),
        Update::AddFields { .. } => {
            let what = "the list of adds to this key";
            return Err(Error::limit(
                "adds to a document",
                what,
                ADDS_MAX,
                ADDS_MAX + 1,
                "entries",
            ));
        }
        _ => return Err(written_twice()),
    }
    Ok(())
}

/// Returns the pointer and the number of an add to a field. Its TTL cannot apply, because an earlier
/// add has created the key.
fn field_add(operation: Operation) -> Option<(Pointer, i64)> {
    let Operation::Update { update, .. } = operation else { return None };
    let Update::Add { by, pointer, .. } = *update else { return None };
    Some((pointer?, by))
}

impl Positions {
    /// Returns the position in the request of the operation that caused `why` at `merged`.
    pub(super) fn of_failure(&self, merged: u32, why: OperationError) -> u32 {
        let add = match why {
            OperationError::Edit(failure) => usize::from(failure.operation),
            _ => 0,
        };

        // The error of a patch counts the patch's own operations, and a patch is never merged.
        let originals = (0..).zip(&self.0).filter(|(_, target)| **target == merged);
        originals.take(add + 1).last().map_or(merged, |(position, _)| position)
    }

    /// Returns one result for each operation of the request.
    pub(super) fn expand(&self, results: Vec<OperationResult>) -> Vec<OperationResult> {
        if results.len() >= self.0.len() {
            return results;
        }

        let mut taken = vec![0; results.len()];
        let result_of = |&target: &u32| {
            let target = target as usize;
            let OperationResult::AddFields { sums, version } = results.get(target)? else {
                return Some(results[target].clone());
            };
            taken[target] += 1;
            Some(OperationResult::Add { sum: *sums.get(taken[target] - 1)?, version: *version })
        };
        self.0.iter().filter_map(result_of).collect()
    }
}
