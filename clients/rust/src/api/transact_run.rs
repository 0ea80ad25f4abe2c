//! The read set and the write set of one run of a transaction's function, and their commit.

use std::collections::BTreeMap;

use tokio::time::Instant;
use tonic::Code;

use super::operation::PutOp;
use super::txn::Txn;
use super::{Client, Condition, Entry, Error, Op, Result};
use crate::proto::v1 as pb;
use crate::proto::v1::operation::Kind;
use crate::proto::v1::put_operation::Content;

#[derive(Debug, Default)]
pub(super) struct Run {
    /// `None` is a missing key.
    pub(super) reads: BTreeMap<String, Option<Entry>>,
    pub(super) writes: BTreeMap<String, Write>,
    /// The entry that the function has last read of each key, which a put updates.
    pub(super) bases: BTreeMap<String, Entry>,
    /// The enqueues and finishes.
    pub(super) jobs: Vec<Op>,
    pub(super) comment: Option<String>,
    pub(super) error: Option<Error>,
}

/// The buffered change of one key.
#[derive(Debug)]
pub(super) enum Write {
    Put(pb::PutOperation),
    Delete,
    Adds(Vec<pb::AddOperation>),
}

impl Run {
    /// Returns the result of a get, or `None` if the key must be read from the store.
    #[expect(clippy::option_option, reason = "unread and missing are different results")]
    pub(super) fn known(&mut self, key: &str) -> Result<Option<Option<Entry>>> {
        Ok(match self.writes.get(key) {
            None => self.reads.get(key).cloned(),
            Some(Write::Delete) => Some(None),
            Some(Write::Put(put)) => {
                let mut entry = Entry::from_put(put.clone());
                if let Some(earlier) = self.bases.get(key) {
                    entry = entry.succeeding(earlier);
                }
                self.bases.insert(key.to_owned(), entry.clone());
                Some(Some(entry))
            }
            Some(Write::Adds(_)) => {
                let message = format!(
                    "cannot read {key:?} after an add, because only the server knows the sum; read the key first"
                );
                return Err(Error::invalid("INVALID_REQUEST", message));
            }
        })
    }

    pub(super) fn put(&mut self, put: PutOp) -> Result<()> {
        let (mut put, written) = put.into_parts()?;
        match (self.bases.get(&put.key), written, &mut put.content) {
            (Some(base), Some(written), Some(Content::Value(text))) => written.merge(base, text)?,
            _ => drop(self.bases.remove(&put.key)),
        }

        let keeps_ttl = put.keep_ttl && put.ttl.is_none() && put.lease.is_none();
        match self.writes.get(&put.key).filter(|_| keeps_ttl) {
            // Only the last write is sent, so it inherits what the earlier write would have left.
            Some(Write::Put(earlier)) => {
                (put.keep_ttl, put.ttl, put.lease) = (earlier.keep_ttl, earlier.ttl, earlier.lease);
            }
            Some(Write::Delete) => {
                let message = format!(
                    "cannot keep the TTL of {:?}, because the transaction has deleted the key",
                    put.key
                );
                return Err(Error::new(Code::NotFound, "KEY_NOT_FOUND", message));
            }
            Some(Write::Adds(_)) | None => {}
        }

        self.writes.insert(put.key.clone(), Write::Put(put));
        Ok(())
    }

    pub(super) fn delete(&mut self, key: String) {
        self.bases.remove(&key);
        self.writes.insert(key, Write::Delete);
    }

    pub(super) fn add(&mut self, add: pb::AddOperation) -> Result<()> {
        let write = self.writes.entry(add.key.clone()).or_insert(Write::Adds(Vec::new()));
        let Write::Adds(adds) = write else {
            let message = format!(
                "cannot add to {:?} after a put or a delete; put the final value instead",
                add.key
            );
            return Err(Error::invalid("INVALID_REQUEST", message));
        };

        let Some(earlier) = adds.iter_mut().find(|it| it.pointer() == add.pointer()) else {
            adds.push(add);
            return Ok(());
        };
        earlier.by = earlier.by.checked_add(add.by).ok_or_else(|| {
            let message = format!("the sum of the adds to {:?} does not fit into 64 bits", add.key);
            Error::invalid("INVALID_VALUE", message)
        })?;
        Ok(())
    }

    /// Commits the writes, and returns the keys that have changed since they were read. If there are any,
    /// nothing was written.
    pub(super) async fn commit(
        self,
        client: &Client,
        guard: Option<&pb::Condition>,
        deadline: Instant,
    ) -> Result<Vec<String>> {
        // A single read is consistent without validation.
        if self.writes.is_empty() && self.jobs.is_empty() && self.reads.len() < 2 && guard.is_none()
        {
            return Ok(Vec::new());
        }
        if Instant::now() >= deadline {
            return Err(Error::timed_out("the transaction timed out; nothing was written"));
        }

        let mut txn = client.txn();
        if let Some(comment) = self.comment.filter(|_| !self.writes.is_empty()) {
            txn = txn.comment(comment);
        }
        for (key, entry) in &self.reads {
            txn = txn.when(Condition::version(key, entry.as_ref().map_or(0, Entry::version)));
        }
        if let Some(guard) = guard {
            txn = txn.when(Condition::of(Ok(guard.clone())));
        }
        for (key, write) in self.writes {
            txn = match write {
                Write::Put(put) => txn.then(Op::of(Ok(Kind::Put(put)))),
                Write::Delete => txn.then(Op::delete(key)),
                Write::Adds(adds) => {
                    adds.into_iter().fold(txn, |txn, add| txn.then(Op::of(Ok(Kind::Add(add)))))
                }
            };
        }

        let result = self.jobs.into_iter().fold(txn, Txn::then).await?;
        if result.succeeded != result.failed_conditions.is_empty() {
            return Err(Error::unexpected("transaction response"));
        }

        // The guard's condition follows those of the reads.
        let keys: Vec<_> = self.reads.into_keys().collect();
        let changed = result.failed_conditions.iter().map(|&position| keys.get(position).cloned());
        changed
            .collect::<Option<_>>()
            .ok_or_else(|| Error::lock_lost(guard.map_or("", |it| &it.key)))
    }
}
