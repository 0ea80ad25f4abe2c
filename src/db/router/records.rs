//! What feeds and queues share. Both store their state in ordinary keys, and change it with
//! conditional transactions, so replication, reshardings and backups need to know neither.

use kvstore_core::command::{
    Condition, Operation, OperationError, OperationResult, Predicate, Txn, TxnOutcome,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, Version, beyond_prefix};
use kvstore_json::{FieldTest, Pointer, Test};
use kvstore_storage::engine::{Direction, KeyRange};
use tokio::time::Instant;

use super::{Query, Router};
use crate::raft::blocking::offload;
use crate::shard::Shard;
use crate::state_machine::record::document_key;

const NAME_BYTES_MAX: usize = 128;

/// The name of a feed or a queue, which is one segment of its keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(String);

impl Name {
    /// Validates the name that a request has in `field`.
    ///
    /// # Errors
    ///
    /// INVALID_REQUEST.
    pub fn new(text: &str, field: &'static str) -> Result<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed) {
            return Ok(Self(text.to_owned()));
        }

        let shown = &text[..text.floor_char_boundary(NAME_BYTES_MAX)];
        let message = format!(
            "the name {shown:?} is invalid; use 1 to {NAME_BYTES_MAX} ASCII letters, digits, dots, underscores and hyphens"
        );
        Err(Error::new(Reason::InvalidRequest, message).with("field", field))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The outcome of [`Router::commit_if`].
pub(super) enum Committed {
    Yes(Vec<OperationResult>),
    /// The positions of the conditions that failed.
    No(Vec<u32>),
}

impl Committed {
    pub(super) const fn is_yes(&self) -> bool {
        matches!(self, Self::Yes(_))
    }
}

pub(super) fn key(text: String) -> Key {
    Key::new(text).expect("a name is short enough for its keys")
}

/// Selects the keys from `prefix` + `start` to `prefix` + `end`, or to the end of the prefix.
pub(super) fn query(prefix: &str, start: &str, end: Option<&str>, keys_only: bool) -> Query {
    let bound = |suffix: &str| [prefix.as_bytes(), suffix.as_bytes()].concat();
    let end = end.map(bound).or_else(|| beyond_prefix(prefix.as_bytes()));
    Query::of_bounds(bound(start), end, Direction::Forward, keys_only)
}

pub(super) const fn has_version(key: Key, version: Version) -> Condition {
    Condition { key, test: Predicate::Version(version) }
}

/// Requires that the document of `key` has `number` at `pointer`.
pub(super) fn has_number(key: Key, pointer: &str, number: u64) -> Condition {
    let pointer = Pointer::parse(pointer).expect("the pointer is a constant");
    let test = FieldTest::new(pointer, Test::Equal, &number.to_string());
    Condition { key, test: Predicate::Field(Box::new(test.expect("a number is JSON"))) }
}

impl Router {
    /// Returns the cluster's wall time, in milliseconds since 1970.
    pub(super) fn now_ms(&self) -> Result<u64> {
        let starting = || Error::new(Reason::NotServing, "the node is starting or stopping");
        Ok(self.base_route().owner().ok_or_else(starting)?.clock.cluster_time().as_millis())
    }

    /// Runs `operations` if `conditions` hold. The conditions must make a repetition harmless, because
    /// the transaction has no request id.
    pub(super) async fn commit_if(
        &self,
        conditions: Vec<Condition>,
        operations: Vec<Operation>,
        found_bytes_max: usize,
        deadline: Instant,
    ) -> Result<Committed> {
        assert!(!conditions.is_empty(), "the transaction is conditional");
        let found_bytes_max = found_bytes_max as u64;
        let txn = Txn { conditions, operations, otherwise: Vec::new(), found_bytes_max };

        match self.transactions().txn(txn, None, deadline)?.await? {
            TxnOutcome::Done { succeeded: true, results, .. } => Ok(Committed::Yes(results)),
            TxnOutcome::Done { failed, .. } => Ok(Committed::No(failed)),
            TxnOutcome::Refused { why: OperationError::LeaseNotFound, .. } => {
                Err(Error::new(Reason::LeaseNotFound, "the lease has ended or never existed"))
            }
            TxnOutcome::Refused { why: OperationError::LeaseNotOwned, .. } => {
                Err(Error::new(Reason::NotAllowed, "the lease belongs to another user"))
            }
            TxnOutcome::Refused { why, .. } => {
                let message = format!("a stored job or feed cannot be updated: {why:?}");
                Err(Error::new(Reason::FailedPrecondition, message))
            }
        }
    }
}

/// True if this node leads `shard`, and the shard has a key with `prefix`. Unlike a read through the
/// router, this sends no message and counts as no request, so an unused feature leaves no trace.
pub(super) async fn leads_key_with(shard: &Shard, prefix: &'static str) -> bool {
    let Some(replica) = shard.route().local_replica().filter(|it| it.is_leader()) else {
        return false;
    };

    let engine = replica.state().engine();
    let has_key = offload(move || {
        let start = document_key(prefix.as_bytes());
        let end = beyond_prefix(&start);
        let rows = engine.scan(KeyRange::new(&start, end.as_deref()), Direction::Forward);
        rows.is_ok_and(|mut rows| matches!(rows.next(), Ok(Some(_))))
    });
    has_key.await.unwrap_or(false)
}
