//! The `Txn` operation: validates a request, converts it into a command, and converts the outcome
//! into a response.

use std::collections::HashSet;
use std::future::Future;

use futures::future::Either;

use crate::access::{Permission, allow};
use crate::api::kv::RunningCall;
use crate::api::kv::validate;
use crate::api::{Api, call::Call};
use crate::cluster::Feature;
use crate::command::{
    Condition, Operation, OperationError, OperationResult, Predicate, Txn, TxnOutcome,
};
use crate::error::{Error, Reason, Result};
use crate::proto::v1::{
    self, AddResult, DeleteResponse, GetResult, PutResponse, TxnRequest, TxnResponse, condition,
    operation, operation_result, put_operation,
};
use crate::router::Item;
use crate::telemetry::{Op, Subject};
use crate::types::{Key, RequestLimits, Version};

/// The request field names of a transaction's two branches, each of which is a list of operations.
const OPERATIONS: &str = "operations";
const OTHERWISE: &str = "otherwise";

impl Api {
    /// Executes a transaction.
    pub(in crate::api) fn txn(
        &self,
        request: TxnRequest,
        call: Call,
    ) -> impl Future<Output = Result<TxnResponse>> + use<> {
        let subject = Subject::first_of(written(&request).next(), written(&request).count());
        let started = RunningCall::now(Op::Txn, subject);
        let proposed = self.checked_txn(request, &call);
        let api = self.clone();
        async move {
            api.observed_since(started, async {
                let (names, outcome) = proposed?;
                Ok(call.memory.settle(answer(outcome.await?, names, api.limits())?))
            })
            .await
        }
    }

    /// Validates and proposes a transaction. Returns the keys that its Get operations read, and a
    /// future of its outcome. If memory for the Get results cannot be reserved yet, the future
    /// proposes the transaction later.
    fn checked_txn(
        &self,
        request: TxnRequest,
        call: &Call,
    ) -> Result<(Gets, impl Future<Output = Result<TxnOutcome>> + use<>)> {
        self.check_serving()?;
        self.0.cluster.check_feature(Feature::Transactions)?;
        let limits = &self.0.limits;
        let TxnRequest { conditions, operations, otherwise, request_id } = request;
        validate::batch_entries(
            conditions.len() + operations.len() + otherwise.len(),
            limits.batch_entries,
        )?;
        let conditions = (0..).zip(conditions).map(|(position, condition)| {
            checked_condition(condition, limits)
                .map_err(|error| within("conditions", position, &error))
        });
        let txn = Txn {
            conditions: conditions.collect::<Result<_>>()?,
            operations: checked_operations(operations, OPERATIONS, limits)?,
            otherwise: checked_operations(otherwise, OTHERWISE, limits)?,
            found_bytes_max: limits.page_bytes as u64,
        };
        validate::batch_size(0, txn.size_bytes(), limits)?;
        let request_id = call.request_id(request_id.as_deref())?;
        let gets = Gets::of(&txn);
        let (read, write) = needs(&txn);
        let granted = allow(&call.caller, Permission::Each { read: &read, write: &write })?;
        let router = self.router(granted).charging(call.memory.account());
        let (most, deadline) = (self.read_bytes(gets.most(), false), call.deadline);
        if call.memory.try_reserve_response(most) {
            return Ok((gets, Either::Left(router.txn(txn, request_id, deadline)?)));
        }
        let memory = call.memory.clone();
        let later = Box::pin(async move {
            memory.reserve_response(most, deadline).await?;
            router.txn(txn, request_id, deadline)?.await
        });
        Ok((gets, Either::Right(later)))
    }
}

/// The keys that a request reads or writes.
pub(in crate::api) fn touched(request: &TxnRequest) -> impl Iterator<Item = &str> {
    let operations = request.operations.iter().chain(&request.otherwise);
    let gets = operations.filter_map(|operation| match operation.kind.as_ref()? {
        operation::Kind::Get(get) => Some(get.key.as_str()),
        _ => None,
    });
    let conditions = request.conditions.iter().map(|condition| condition.key.as_str());
    written(request).chain(gets).chain(conditions)
}

/// The keys that a request may write.
pub(in crate::api) fn written(request: &TxnRequest) -> impl Iterator<Item = &str> {
    let operations = request.operations.iter().chain(&request.otherwise);
    operations.filter_map(|operation| match operation.kind.as_ref()? {
        operation::Kind::Put(put) => Some(put.key.as_str()),
        operation::Kind::Delete(delete) => Some(delete.key.as_str()),
        operation::Kind::Add(add) => Some(add.key.as_str()),
        operation::Kind::Get(_) => None,
    })
}

fn checked_condition(condition: v1::Condition, limits: &RequestLimits) -> Result<Condition> {
    let test = match condition.test {
        Some(condition::Test::Version(version)) => Predicate::Version(Version(version)),
        Some(condition::Test::Exists(exists)) => Predicate::Exists(exists),
        Some(condition::Test::Value(text)) => Predicate::Value(validate::json(text, limits)?),
        Some(condition::Test::Raw(bytes)) => Predicate::Value(validate::raw(bytes, limits)?),
        None => {
            let message = "the condition does not specify what to check; set one of version, exists, value, raw";
            return Err(Error::new(Reason::InvalidRequest, message));
        }
    };
    Ok(Condition { key: validate::key(condition.key, limits)?, test })
}

fn checked_operations(
    operations: Vec<v1::Operation>,
    list: &'static str,
    limits: &RequestLimits,
) -> Result<Vec<Operation>> {
    let operations = (0..).zip(operations).map(|(position, operation)| {
        checked_operation(operation, limits).map_err(|error| within(list, position, &error))
    });
    let operations = operations.collect::<Result<Vec<_>>>()?;
    let mut written = HashSet::new();
    for (position, operation) in (0..).zip(&operations) {
        if !matches!(operation, Operation::Get { .. }) && !written.insert(operation.key()) {
            let message = "the transaction's operation list writes this key twice";
            return Err(within(list, position, &Error::new(Reason::InvalidRequest, message)));
        }
    }
    Ok(operations)
}

fn checked_operation(operation: v1::Operation, limits: &RequestLimits) -> Result<Operation> {
    let key = |key| validate::key(key, limits);
    Ok(match operation.kind {
        Some(operation::Kind::Put(put)) => {
            let value = match put.content {
                Some(put_operation::Content::Value(text)) => validate::json(text, limits)?,
                Some(put_operation::Content::Raw(bytes)) => validate::raw(bytes, limits)?,
                None => {
                    let message = "no value was given; set value (JSON text in a string) or raw (bytes, base64 in REST)";
                    return Err(Error::new(Reason::InvalidValue, message));
                }
            };
            Operation::Put { key: key(put.key)?, value, ttl: validate::ttl(put.ttl)? }
        }
        Some(operation::Kind::Delete(delete)) => Operation::Delete { key: key(delete.key)? },
        Some(operation::Kind::Get(get)) => Operation::Get { key: key(get.key)? },
        Some(operation::Kind::Add(add)) => Operation::Add { key: key(add.key)?, by: add.by },
        None => {
            let message = "the operation is empty; set one of put, delete, get, add";
            return Err(Error::new(Reason::InvalidRequest, message));
        }
    })
}

/// Adds the list name and position of the offending entry to an error.
fn within(list: &'static str, position: u32, error: &Error) -> Error {
    let message = format!("{list}[{position}]: {}", error.message());
    let mut named = Error::new(error.reason(), message).with("field", list);
    for (name, value) in error.metadata() {
        named = named.with(name, value);
    }
    named
}

/// Returns the keys that need read permission and the keys that need write permission. Write
/// permission on a key also allows checking its version.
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
        }
    }
    let written: HashSet<&Key> = write.iter().copied().collect();
    for Condition { key, test } in &txn.conditions {
        if matches!(test, Predicate::Value(_)) || !written.contains(key) {
            read.push(key);
        }
    }
    (read, write)
}

/// The keys of the Get operations in each of a transaction's two branches, in order. The response
/// needs these keys, and the transaction's outcome does not include them.
struct Gets([Vec<Key>; 2]);

impl Gets {
    fn of(txn: &Txn) -> Self {
        let keys = |operations: &[Operation]| {
            let gets = operations.iter().filter(|it| matches!(it, Operation::Get { .. }));
            gets.map(|operation| operation.key().clone()).collect()
        };
        Self([keys(&txn.operations), keys(&txn.otherwise)])
    }

    /// The number of Get operations in whichever branch of the transaction has more of them.
    fn most(&self) -> usize {
        self.0[0].len().max(self.0[1].len())
    }
}

fn answer(outcome: TxnOutcome, gets: Gets, limits: &RequestLimits) -> Result<TxnResponse> {
    let Gets([of_operations, of_otherwise]) = gets;
    let (succeeded, failed_conditions, results) = match outcome {
        TxnOutcome::Done { succeeded, failed, results } => (succeeded, failed, results),
        TxnOutcome::Refused { succeeded, operation, why } => {
            let list = if succeeded { OPERATIONS } else { OTHERWISE };
            return Err(within(list, operation, &operation_error(why, limits)));
        }
    };
    let mut keys = if succeeded { of_operations } else { of_otherwise }.into_iter();
    let results = results.into_iter().map(|result| {
        let kind = match result {
            OperationResult::Put(version) => {
                operation_result::Kind::Put(PutResponse { version: version.0 })
            }
            OperationResult::Delete(deleted) => {
                operation_result::Kind::Delete(DeleteResponse { deleted })
            }
            OperationResult::Get(found) => {
                let item =
                    keys.next().zip(found).map(|(key, found)| Item::found(key, found).into());
                operation_result::Kind::Get(GetResult { item })
            }
            OperationResult::Add { sum, version } => {
                operation_result::Kind::Add(AddResult { sum, version: version.0 })
            }
        };
        v1::OperationResult { kind: Some(kind) }
    });
    Ok(TxnResponse { succeeded, failed_conditions, results: results.collect() })
}

fn operation_error(why: OperationError, limits: &RequestLimits) -> Error {
    let message = match why {
        OperationError::NoInteger => {
            "cannot add to the value, because it is not a 64-bit JSON integer; nothing was changed"
        }
        OperationError::Overflow => "the sum does not fit into 64 bits; nothing was changed",
        OperationError::TooLarge => {
            let message = format!(
                "the transaction reads more than {} bytes (kvstore.limits.page-size); nothing was changed",
                limits.page_bytes
            );
            return Error::new(Reason::LimitExceeded, message).with("max", limits.page_bytes);
        }
    };
    Error::new(Reason::InvalidValue, message)
}
