//! The `Txn` operation: validates a request, converts it into a command, and converts the outcome
//! into a response.

use std::collections::{BTreeMap, HashSet};
use std::future::Future;

use futures::TryFutureExt as _;
use futures::future::Either;
use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::cluster::Capability;
use kvstore_core::command::{
    Condition, Operation, OperationResult, Predicate, Txn, TxnOutcome, Update,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::{Key, RequestLimits, Version};
use kvstore_db::router::{ReadItem, Router};
use kvstore_json::is_time;
use kvstore_net::proto::v1::{
    self, AddResult, DeleteResponse, GetResult, PatchResponse, PutResponse, TouchResponse,
    TxnRequest, TxnResponse, condition, operation, operation_result, put_operation,
};

use crate::kv::attribution::AttributionResult;
use crate::kv::field_adds::{self, Positions};
use crate::kv::job_operations::JobOperations;
use crate::kv::leases::lease_ref;
use crate::kv::operation_errors::operation_error;
use crate::kv::{RunningCall, validate};
use crate::memory::{COVERED_BYTES, ELEMENT_BYTES};
use crate::{Api, call::Call};

/// The request field names of a transaction's two branches, each of which is a list of operations.
pub(super) const OPERATIONS: &str = "operations";
pub(super) const OTHERWISE: &str = "otherwise";

impl Api {
    /// Executes a transaction.
    pub fn txn(
        &self,
        request: TxnRequest,
        call: Call,
    ) -> impl Future<Output = Result<TxnResponse>> + use<> {
        let subject = match written(&request).count() {
            0 => call
                .subject(request.operations.iter().find_map(v1::Operation::key).unwrap_or(""))
                .writing(0),
            count => call
                .subject_of_many(written(&request).next(), count)
                .writing(prost::Message::encoded_len(&request)),
        };
        let started = RunningCall::now(Rpc::Txn, subject);
        let proposed = self.propose_attributed(request, &call, Self::checked_txn);
        let api = self.clone();
        async move {
            api.observed_since(started, async {
                let (mut context, outcome) = proposed?.await?;
                let jobs = std::mem::take(&mut context.jobs);
                Ok(call.memory.settle(jobs.restore(answer(outcome, context, api.limits())?)?))
            })
            .await
        }
    }

    /// Validates and proposes a transaction. Returns a future of what the response needs from it,
    /// and of its outcome. If memory for the Get results cannot be reserved yet, the future
    /// proposes the transaction later.
    fn checked_txn(
        &self,
        request: TxnRequest,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<impl Future<Output = Result<(ResponseContext, TxnOutcome)>> + use<>> {
        self.check_serving()?;
        let limits = self.limits();
        let has_writes = written(&request).next().is_some();
        let TxnRequest { conditions, mut operations, mut otherwise, request_id, comment: _ } =
            request;
        validate::batch_entries(
            conditions.len() + operations.len() + otherwise.len(),
            limits.batch_entries,
        )?;

        // Reads are idempotent, and recording their documents would let a reader fill the disk.
        let request_id = call.request_id(request_id.as_deref())?.filter(|_| has_writes);
        let mut jobs =
            JobOperations::rewrite([&mut operations, &mut otherwise], request_id.as_ref(), limits)?;
        if !jobs.is_empty() {
            self.require_capability(Capability::Queues, "queues")?;
        }

        let conditions = (0..).zip(conditions).map(|(position, condition)| {
            checked_condition(condition, limits)
                .map_err(|error| within("conditions", position, &error))
        });
        let conditions = conditions.collect::<Result<_>>()?;
        let (operations, of_operations) =
            checked_operations(operations, OPERATIONS, &call.caller, limits)?;
        let (otherwise, of_otherwise) =
            checked_operations(otherwise, OTHERWISE, &call.caller, limits)?;
        let mut txn =
            Txn { conditions, operations, otherwise, found_bytes_max: limits.page_bytes as u64 };
        validate::batch_size(0, txn.size_bytes() + jobs.added_bytes(), limits)?;
        let new_jobs = jobs.attach_to(&mut txn);

        let context =
            ResponseContext { jobs, ..ResponseContext::of(&txn, [of_operations, of_otherwise]) };
        let router = self.router_for(&mut txn, call)?.attributed(attribution?);
        let router = router.charging(call.memory.account());
        let (most, deadline) = (self.read_bytes(context.most_gets(), false), call.deadline);

        let propose = move || {
            if new_jobs.is_empty() {
                return router.transactions().txn(txn, request_id, deadline).map(Either::Left);
            }
            Ok(Either::Right(router.queues().txn_with_jobs(txn, new_jobs, request_id, deadline)))
        };

        let proposed = if call.memory.try_reserve_response(most) {
            Either::Left(propose()?)
        } else {
            let memory = call.memory.clone();
            Either::Right(Box::pin(async move {
                memory.reserve_response(most, deadline).await?;
                propose()?.await
            }))
        };
        Ok(proposed.map_ok(|outcome| (context, outcome)))
    }

    /// Returns the router if the client may run `txn`, and all nodes can apply it. Adds the
    /// permissions that only the shard can check to `txn`.
    pub(super) fn router_for(&self, txn: &mut Txn, call: &Call) -> Result<&Router> {
        let (read, write) = needs(txn);
        let granted = allow(&call.caller, Permission::Each { read: &read, write: &write })?;
        let tests_lease = txn.conditions.iter().any(|it| matches!(it.test, Predicate::Lease(_)));
        if tests_lease || txn.leases().next().is_some() {
            self.scope_leases(txn, &call.caller)?;
        }
        if txn.needs_version_3() {
            charge_parsed(txn, call)?;
            self.fit_to_cluster_version(txn)?;
        }
        Ok(self.router(granted))
    }

    /// Gives `txn` the conditions and updates that all nodes can decode, and rejects it if there are none.
    fn fit_to_cluster_version(&self, txn: &mut Txn) -> Result<()> {
        for condition in &mut txn.conditions {
            if let Predicate::Field(test) = &mut condition.test
                && is_time(test.operand().as_bytes())
                && self.has_capability(Capability::InferredTimes)?
            {
                **test = (**test).clone().inferring_time();
            }
        }

        for operation in txn.operations.iter_mut().chain(&mut txn.otherwise) {
            let Operation::Update { update, .. } = operation else { continue };
            match &**update {
                Update::ReplaceExisting { value }
                    if !self.has_capability(Capability::StrictKeepTtl)? =>
                {
                    **update = Update::Replace { value: value.clone() };
                }
                Update::AddFields { .. } if !self.has_capability(Capability::FieldAdds)? => {
                    let message = format!(
                        "several adds to one document need cluster version {}; upgrade all nodes, and run `kvstore cluster upgrade --now`",
                        Capability::FieldAdds.since()
                    );
                    return Err(Error::new(Reason::FailedPrecondition, message));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Adds parsed pointers and patches to the request's memory charge, because they can be 40 times
/// as large as their text.
fn charge_parsed(txn: &Txn, call: &Call) -> Result<()> {
    let conditions = txn.conditions.iter().map(|condition| match &condition.test {
        Predicate::Field(test) => test.pointer().memory_bytes(),
        _ => 0,
    });
    let operations = txn.operations.iter().chain(&txn.otherwise).map(|operation| {
        let Operation::Update { update, .. } = operation else { return 0 };
        match &**update {
            Update::Patch { patch, .. } => patch.memory_bytes(),
            Update::Add { pointer: Some(pointer), .. } => pointer.memory_bytes(),
            Update::AddFields { adds, .. } => {
                adds.iter().map(|(pointer, _)| pointer.memory_bytes()).sum()
            }
            _ => 0,
        }
    });

    let parsed: usize = conditions.chain(operations).sum();
    if parsed <= COVERED_BYTES {
        return Ok(());
    }
    call.memory.charge_request(txn.size_bytes() + txn.keys().count() * ELEMENT_BYTES + parsed)
}

/// The keys that a request reads or writes.
pub(crate) fn touched(request: &TxnRequest) -> impl Iterator<Item = &str> {
    let operations = request.operations.iter().chain(&request.otherwise);
    let conditions = request.conditions.iter().map(|condition| condition.key.as_str());
    operations.filter_map(v1::Operation::key).chain(conditions)
}

/// The keys that a request may write.
pub(crate) fn written(request: &TxnRequest) -> impl Iterator<Item = &str> {
    let operations = request.operations.iter().chain(&request.otherwise);
    operations
        .filter(|operation| !matches!(operation.kind, Some(operation::Kind::Get(_))))
        .filter_map(v1::Operation::key)
}

/// The keys whose values a request may change.
pub(super) fn written_values(request: &TxnRequest) -> impl Iterator<Item = &str> {
    use operation::Kind::{Get, Touch};
    let operations = request.operations.iter().chain(&request.otherwise);
    operations
        .filter(|operation| !matches!(operation.kind, Some(Get(_) | Touch(_))))
        .filter_map(v1::Operation::key)
}

fn checked_condition(condition: v1::Condition, limits: &RequestLimits) -> Result<Condition> {
    let test = match condition.test {
        Some(condition::Test::Version(version)) => Predicate::Version(Version(version)),
        Some(condition::Test::Exists(exists)) => Predicate::Exists(exists),
        Some(condition::Test::Value(text)) => Predicate::Value(validate::json(text, limits)?),
        Some(condition::Test::Raw(bytes)) => Predicate::Value(validate::raw(bytes, limits)?),
        Some(condition::Test::Field(test)) => Predicate::Field(validate::field_test(test)?.into()),
        Some(condition::Test::Lease(id)) => Predicate::Lease(validate::lease_id(id)?),
        None => {
            let message = "the condition does not specify what to check; set one of version, exists, value, raw, field, lease";
            return Err(Error::new(Reason::InvalidRequest, message));
        }
    };
    Ok(Condition { key: validate::key(condition.key, limits)?, test })
}

fn checked_operations(
    operations: Vec<v1::Operation>,
    list: &'static str,
    caller: &Caller,
    limits: &RequestLimits,
) -> Result<(Vec<Operation>, Positions)> {
    let operations = (0..).zip(operations).map(|(position, operation)| {
        checked_operation(operation.kind, caller, limits)
            .map_err(|error| within(list, position, &error))
    });
    field_adds::merge(operations.collect::<Result<_>>()?, list)
}

/// Validates an operation. It becomes an update only if no plain operation can express it.
pub(super) fn checked_operation(
    kind: Option<operation::Kind>,
    caller: &Caller,
    limits: &RequestLimits,
) -> Result<Operation> {
    let key = |key| validate::key(key, limits);
    let update =
        |key, update| Operation::Update { key, if_version: None, update: Box::new(update) };
    let bytes_max = limits.value_bytes;

    Ok(match kind {
        Some(operation::Kind::Put(put)) => {
            let value = match put.content {
                Some(put_operation::Content::Value(text)) => validate::json(text, limits)?,
                Some(put_operation::Content::Raw(bytes)) => validate::raw(bytes, limits)?,
                None => {
                    let message = "no value was given; set value (JSON text in a string) or raw (bytes, base64 in REST)";
                    return Err(Error::new(Reason::InvalidValue, message));
                }
            };
            let key = key(put.key)?;
            match (validate::ttl(put.ttl)?, put.keep_ttl, put.lease) {
                (ttl, false, None) => Operation::Put { key, value, ttl },
                (None, true, None) => update(key, Update::ReplaceExisting { value }),
                (None, false, Some(id)) => {
                    let lease = lease_ref(validate::lease_id(id)?, caller);
                    update(key, Update::PutLeased { value, lease })
                }
                _ => {
                    let message = "ttl, keep_ttl and lease cannot be combined; set at most one";
                    return Err(Error::new(Reason::InvalidRequest, message));
                }
            }
        }
        Some(operation::Kind::Delete(delete)) => Operation::Delete { key: key(delete.key)? },
        Some(operation::Kind::Get(get)) => Operation::Get { key: key(get.key)? },
        Some(operation::Kind::Add(add)) => {
            let (key, by) = (key(add.key)?, add.by);
            let pointer = add.pointer.as_deref().map(validate::pointer).transpose()?;
            // The empty pointer names the whole value.
            match (pointer.filter(|it| !it.as_str().is_empty()), validate::ttl(add.ttl)?) {
                (None, None) => Operation::Add { key, by },
                (pointer, ttl) => update(key, Update::Add { by, pointer, ttl, bytes_max }),
            }
        }
        Some(operation::Kind::Patch(request)) => {
            let (key, patch) = (key(request.key)?, validate::patch(request.patch, limits)?.into());
            update(key, Update::Patch { patch, create: request.create, bytes_max })
        }
        Some(operation::Kind::Touch(touch)) => {
            update(key(touch.key)?, Update::Touch { ttl: validate::ttl(touch.ttl)? })
        }
        Some(operation::Kind::Enqueue(_) | operation::Kind::Finish(_)) => {
            unreachable!("job operations have been rewritten")
        }
        None => {
            let message = "the operation is empty; set one of put, delete, get, add, patch, touch, enqueue, finish";
            return Err(Error::new(Reason::InvalidRequest, message));
        }
    })
}

/// Adds the list name and position of the offending entry to an error.
pub(super) fn within(list: &'static str, position: u32, error: &Error) -> Error {
    error.in_part(format_args!("{list}[{position}]"), "field", list)
}

/// Returns the keys that need read permission and the keys that need write permission. Write
/// permission on a key also allows checking its version and its lease.
fn needs(txn: &Txn) -> (Vec<&Key>, Vec<&Key>) {
    let (mut read, mut write) = (Vec::new(), Vec::new());
    for operation in txn.operations.iter().chain(&txn.otherwise) {
        match operation {
            Operation::Get { key } => read.push(key),
            Operation::Put { key, .. } | Operation::Delete { key } => write.push(key),
            Operation::Add { key, .. } => {
                read.push(key);
                write.push(key);
            }
            Operation::Update { key, update, .. } => {
                // A sum, and the success or failure of a patch, reveal the document's content.
                if matches!(
                    **update,
                    Update::Patch { .. } | Update::Add { .. } | Update::AddFields { .. }
                ) {
                    read.push(key);
                }
                write.push(key);
            }
        }
    }

    let written: HashSet<&Key> = write.iter().copied().collect();
    for Condition { key, test } in &txn.conditions {
        if matches!(test, Predicate::Value(_) | Predicate::Field(_)) || !written.contains(key) {
            read.push(key);
        }
    }
    (read, write)
}

/// The parts of a transaction's two branches that the response needs and the outcome lacks.
#[derive(Default)]
struct ResponseContext {
    /// The keys of the Get operations, in order.
    gets: [Vec<Key>; 2],
    /// The updates by position, for error messages.
    updates: [BTreeMap<u32, Update>; 2],
    positions: [Positions; 2],
    jobs: JobOperations,
}

impl ResponseContext {
    fn of(txn: &Txn, positions: [Positions; 2]) -> Self {
        let mut context = Self { positions, ..Self::default() };
        for (branch, operations) in [&txn.operations, &txn.otherwise].into_iter().enumerate() {
            for (position, operation) in (0..).zip(operations) {
                match operation {
                    Operation::Get { key } => context.gets[branch].push(key.clone()),
                    Operation::Update { update, .. } => {
                        context.updates[branch].insert(position, Update::clone(update));
                    }
                    _ => {}
                }
            }
        }
        context
    }

    /// The number of Get operations in whichever branch of the transaction has more of them.
    fn most_gets(&self) -> usize {
        self.gets[0].len().max(self.gets[1].len())
    }
}

fn answer(
    outcome: TxnOutcome,
    context: ResponseContext,
    limits: &RequestLimits,
) -> Result<TxnResponse> {
    let ResponseContext { gets: [of_operations, of_otherwise], updates, positions, jobs: _ } =
        context;
    let positions = &positions[usize::from(!outcome.succeeded())];
    let (succeeded, failed_conditions, results) = match outcome {
        TxnOutcome::Done { succeeded, failed, results } => (succeeded, failed, results),
        TxnOutcome::Refused { succeeded, operation, why } => {
            let list = if succeeded { OPERATIONS } else { OTHERWISE };
            let update = updates[usize::from(!succeeded)].get(&operation);
            let error = operation_error(why, update, limits.page_bytes);
            return Err(within(list, positions.of_failure(operation, why), &error));
        }
    };

    let mut keys = if succeeded { of_operations } else { of_otherwise }.into_iter();
    let results = positions.expand(results).into_iter().map(|result| {
        let kind = match result {
            OperationResult::Put(version) => {
                operation_result::Kind::Put(PutResponse { version: version.0 })
            }
            OperationResult::Delete(deleted) => {
                operation_result::Kind::Delete(DeleteResponse { deleted })
            }
            OperationResult::Get(found) => {
                let item = keys
                    .next()
                    .zip(found)
                    .map(|(key, found)| ReadItem::found(key, found, None).into());
                operation_result::Kind::Get(GetResult { item })
            }
            OperationResult::GetLeased(found, lease) => {
                let item = keys.next().map(|key| ReadItem::found(key, found, Some(lease)).into());
                operation_result::Kind::Get(GetResult { item })
            }
            OperationResult::Patch(version) => {
                operation_result::Kind::Patch(PatchResponse { version: version.0 })
            }
            OperationResult::Touch(version) => {
                operation_result::Kind::Touch(TouchResponse { version: version.0 })
            }
            OperationResult::Add { sum, version } => {
                operation_result::Kind::Add(AddResult { sum, version: version.0 })
            }
            OperationResult::AddFields { .. } => unreachable!("merged adds have been expanded"),
        };
        v1::OperationResult { kind: Some(kind) }
    });
    Ok(TxnResponse { succeeded, failed_conditions, results: results.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_condition_needs_read_permission_even_on_a_written_key() {
        let key = Key::new("k".to_owned()).expect("a key");
        let test = Some(v1::field_test::Test::Exists(true));
        let test = validate::field_test(v1::FieldTest { pointer: String::new(), test });
        let test = Predicate::Field(Box::new(test.expect("valid")));
        let txn = Txn {
            conditions: vec![Condition { key: key.clone(), test }],
            operations: vec![Operation::Delete { key: key.clone() }],
            ..Txn::default()
        };
        assert_eq!(needs(&txn), (vec![&key], vec![&key]));
    }
}
