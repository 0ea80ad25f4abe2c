//! Conditional transactions in one request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::job::Progress;
use super::request::{Call, awaitable, options};
use super::update::Written;
use super::{Client, Condition, Entry, Error, Op, Result};
use crate::proto::v1 as pb;
use crate::proto::v1::operation_result::Kind;

impl Client {
    /// Checks conditions and executes operations atomically, on keys in any shards.
    ///
    /// ```
    /// # use kvstore_client::{Condition, Op};
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// # client.delete("seats/7").await?;
    /// let result = client
    ///     .txn()
    ///     .when(Condition::absent("seats/7"))
    ///     .then(Op::put("seats/7", "Ada"))
    ///     .then(Op::add("seats-sold", 1))
    ///     .otherwise(Op::get("seats/7"))
    ///     .await?;
    /// assert!(result.succeeded);
    /// # Ok(()) });
    /// ```
    pub fn txn(&self) -> Txn {
        Txn {
            call: self.call(),
            message: pb::TxnRequest::default(),
            unchanged: BTreeMap::new(),
            written: Vec::new(),
            finishes: Vec::new(),
        }
    }
}

/// The builder of [`Client::txn`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Txn {
    call: Call,
    message: pb::TxnRequest,
    /// The entries of the `unchanged` conditions, by key.
    unchanged: BTreeMap<String, Entry>,
    /// One element for each operation of `then`.
    written: Vec<Option<Written>>,
    finishes: Vec<Arc<Progress>>,
}

awaitable!(Txn => TxnResult);

impl Txn {
    /// Adds a condition.
    pub fn when(mut self, condition: Condition) -> Self {
        self.message.conditions.extend(self.call.check(condition.message));
        self.unchanged.extend(condition.entry.map(|entry| (entry.key().to_owned(), entry)));
        self
    }

    /// Adds an operation that runs if all conditions hold.
    pub fn then(mut self, operation: impl Into<Op>) -> Self {
        let Op { kind, written, finishes } = operation.into();
        self.message.operations.push(pb::Operation { kind: self.call.check(kind) });
        self.written.push(written);
        self.finishes.extend(finishes);
        self
    }

    /// Adds an operation that runs if any condition fails.
    pub fn otherwise(mut self, operation: impl Into<Op>) -> Self {
        self.message.otherwise.push(pb::Operation { kind: self.call.check(operation.into().kind) });
        self
    }

    options!(comment, request_id, timeout);

    async fn send(mut self) -> Result<TxnResult> {
        let client = self.call.client()?;
        for (operation, written) in self.message.operations.iter_mut().zip(self.written) {
            if let Some(pb::operation::Kind::Put(put)) = &mut operation.kind
                && let Some(pb::put_operation::Content::Value(text)) = &mut put.content
                && let Some((entry, written)) = self.unchanged.get(&put.key).zip(written)
            {
                written.merge(entry, text)?;
            }
        }

        let response = client.txn(self.message).await?;
        for job in self.finishes.iter().filter(|_| response.succeeded) {
            job.is_finished.store(true, Ordering::Release);
        }

        Ok(TxnResult {
            succeeded: response.succeeded,
            failed_conditions: response.failed_conditions.iter().map(|&i| i as usize).collect(),
            results: response.results.into_iter().map(OpResult::new).collect::<Result<_>>()?,
        })
    }
}

/// The result of [`Client::txn`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnResult {
    /// True if all conditions held.
    pub succeeded: bool,
    /// The zero-based indexes of the conditions that failed.
    pub failed_conditions: Vec<usize>,
    /// The result of each operation that ran.
    pub results: Vec<OpResult>,
}

/// The result of an [`Op`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpResult {
    /// The key's version after a put, patch or touch.
    Version(u64),
    /// Whether the key of a delete existed.
    Deleted(bool),
    /// The entry that a get read.
    Entry(Option<Entry>),
    /// The result of an add.
    Sum {
        /// The integer's new value.
        sum: i64,
        /// The key's new version.
        version: u64,
    },
    /// The id of an enqueued job.
    JobId(String),
    /// The result of a finish.
    Finished,
}

impl OpResult {
    fn new(result: pb::OperationResult) -> Result<Self> {
        Ok(match result.kind.ok_or_else(|| Error::unexpected("operation result"))? {
            Kind::Put(put) => Self::Version(put.version),
            Kind::Patch(patch) => Self::Version(patch.version),
            Kind::Touch(touch) => Self::Version(touch.version),
            Kind::Delete(delete) => Self::Deleted(delete.deleted),
            Kind::Get(get) => Self::Entry(get.item.map(Entry::new)),
            Kind::Add(add) => Self::Sum { sum: add.sum, version: add.version },
            Kind::Enqueue(job) => Self::JobId(job.id),
            Kind::Finish(_) => Self::Finished,
        })
    }
}
