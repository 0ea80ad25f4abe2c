//! Accessors for the generated message of a transaction's operation.

use super::v1::Operation;
use super::v1::operation::Kind;

impl Operation {
    /// Returns the key that the operation reads or writes, or `None` if the operation is empty. For an
    /// enqueue it returns the queue, and for a finish the claim, because the server chooses a job's key.
    pub fn key(&self) -> Option<&str> {
        Some(match self.kind.as_ref()? {
            Kind::Put(put) => &put.key,
            Kind::Delete(delete) => &delete.key,
            Kind::Get(get) => &get.key,
            Kind::Add(add) => &add.key,
            Kind::Patch(patch) => &patch.key,
            Kind::Touch(touch) => &touch.key,
            Kind::Enqueue(enqueue) => &enqueue.queue,
            Kind::Finish(finish) => &finish.claim,
        })
    }
}
