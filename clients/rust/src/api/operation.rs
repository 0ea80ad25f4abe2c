//! The conditions and operations of a transaction.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::job::Progress;
use super::request::{ArgumentError, encode, options, seconds, unchanged_version};
use super::update::Written;
use super::{Entry, FieldTest, Result};
use crate::proto::v1 as pb;
use crate::proto::v1::condition::Test;
use crate::proto::v1::operation::Kind;
use crate::proto::v1::patch_operation::Patch;
use crate::proto::v1::put_operation::Content;

/// A condition of [`Client::txn`](crate::Client::txn).
#[derive(Debug, Clone)]
#[must_use]
pub struct Condition {
    pub(super) message: Result<pb::Condition>,
    /// The entry of [`Self::unchanged`], which a put of its key updates.
    pub(super) entry: Option<Entry>,
}

impl Condition {
    /// Holds if the key exists.
    pub fn exists(key: impl Into<String>) -> Self {
        Self::new(key.into(), Ok(Test::Exists(true)))
    }

    /// Holds if the key does not exist.
    pub fn absent(key: impl Into<String>) -> Self {
        Self::new(key.into(), Ok(Test::Exists(false)))
    }

    /// Holds if the key has this version. A missing key has version 0.
    pub fn version(key: impl Into<String>, version: u64) -> Self {
        Self::new(key.into(), Ok(Test::Version(version)))
    }

    /// Holds if the key is as a get returned it: at the entry's version, or still missing for `None`.
    /// A put of the key then keeps unknown members, as with
    /// [`if_unchanged`](crate::builders::Put::if_unchanged).
    pub fn unchanged<'a>(key: impl Into<String>, entry: impl Into<Option<&'a Entry>>) -> Self {
        let (key, entry) = (key.into(), entry.into());
        let version = unchanged_version(&key, entry);
        Self { entry: entry.cloned(), ..Self::new(key, version.map(Test::Version)) }
    }

    /// Holds if the stored text is byte for byte the serialization of `value`.
    pub fn value(key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Self {
        Self::new(key.into(), encode(value).map(Test::Value))
    }

    /// Holds if the key has exactly this JSON text.
    pub fn text(key: impl Into<String>, json: impl Into<String>) -> Self {
        Self::new(key.into(), Ok(Test::Value(json.into())))
    }

    /// Holds if the key has this raw value.
    pub fn raw(key: impl Into<String>, bytes: impl Into<Bytes>) -> Self {
        Self::new(key.into(), Ok(Test::Raw(bytes.into())))
    }

    /// Holds if the key's document passes the test.
    pub fn field(key: impl Into<String>, test: FieldTest) -> Self {
        Self::new(key.into(), test.0.map(Test::Field))
    }

    /// Holds if the key is attached to this lease.
    pub fn lease(key: impl Into<String>, id: u64) -> Self {
        Self::new(key.into(), Ok(Test::Lease(id)))
    }

    fn new(key: String, test: Result<Test>) -> Self {
        Self::of(test.map(|test| pb::Condition { key, test: Some(test) }))
    }

    pub(super) fn of(message: Result<pb::Condition>) -> Self {
        Self { message, entry: None }
    }
}

/// An operation of [`Client::txn`](crate::Client::txn).
#[derive(Debug, Clone)]
#[must_use]
pub struct Op {
    pub(super) kind: Result<Kind>,
    /// Present for a put of a serialized value, which an update may extend.
    pub(super) written: Option<Written>,
    /// Present for the finish of a job, whose worker must learn of the commit.
    pub(super) finishes: Option<Arc<Progress>>,
}

impl Op {
    pub(super) fn of(kind: Result<Kind>) -> Self {
        Self { kind, written: None, finishes: None }
    }

    /// Reads a key.
    pub fn get(key: impl Into<String>) -> Self {
        Self::of(Ok(Kind::Get(pb::GetOperation { key: key.into() })))
    }

    /// Stores `value` as a JSON document.
    pub fn put(key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> PutOp {
        let (text, written) = Written::encode(value);
        PutOp { written: Some(written), ..PutOp::new(key.into(), text.map(Content::Value)) }
    }

    /// Stores JSON text byte for byte.
    pub fn put_text(key: impl Into<String>, json: impl Into<String>) -> PutOp {
        PutOp::new(key.into(), Ok(Content::Value(json.into())))
    }

    /// Stores arbitrary bytes.
    pub fn put_raw(key: impl Into<String>, bytes: impl Into<Bytes>) -> PutOp {
        PutOp::new(key.into(), Ok(Content::Raw(bytes.into())))
    }

    /// Deletes a key.
    pub fn delete(key: impl Into<String>) -> Self {
        Self::of(Ok(Kind::Delete(pb::DeleteOperation { key: key.into() })))
    }

    /// Sets a key's TTL, or removes it with `None`.
    pub fn touch(key: impl Into<String>, ttl: impl Into<Option<Duration>>) -> Self {
        let ttl = ttl.into().map(seconds).transpose();
        Self::of(ttl.map(|ttl| Kind::Touch(pb::TouchOperation { key: key.into(), ttl })))
    }

    /// Adds to an integer. A missing key counts as 0.
    pub fn add(key: impl Into<String>, by: i64) -> AddOp {
        let message = pb::AddOperation { key: key.into(), by, ..Default::default() };
        AddOp { error: ArgumentError::default(), message }
    }

    /// Applies a JSON Merge Patch (RFC 7396).
    pub fn merge_patch(key: impl Into<String>, patch: &(impl Serialize + ?Sized)) -> PatchOp {
        PatchOp::new(key.into(), encode(patch).map(Patch::Merge))
    }

    /// Like [`Self::merge_patch`], but takes JSON text.
    pub fn merge_patch_text(key: impl Into<String>, json: impl Into<String>) -> PatchOp {
        PatchOp::new(key.into(), Ok(Patch::Merge(json.into())))
    }

    /// Applies a JSON Patch (RFC 6902).
    pub fn json_patch(key: impl Into<String>, operations: &(impl Serialize + ?Sized)) -> PatchOp {
        PatchOp::new(key.into(), encode(operations).map(Patch::JsonPatch))
    }

    /// Like [`Self::json_patch`], but takes JSON text.
    pub fn json_patch_text(key: impl Into<String>, json: impl Into<String>) -> PatchOp {
        PatchOp::new(key.into(), Ok(Patch::JsonPatch(json.into())))
    }
}

/// The builder of [`Op::put`].
#[derive(Debug, Clone)]
#[must_use]
pub struct PutOp {
    error: ArgumentError,
    message: pb::PutOperation,
    /// Present if the content is a serialized value, which an update may extend.
    written: Option<Written>,
}

impl From<PutOp> for Op {
    fn from(operation: PutOp) -> Self {
        Self {
            written: operation.written,
            ..Self::of(operation.error.or(Kind::Put(operation.message)))
        }
    }
}

impl PutOp {
    options!(keep_ttl, lease);

    /// Sets the time to live, which is rounded up to whole seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.message.ttl = self.error.check(seconds(ttl));
        self
    }

    fn new(key: String, content: Result<Content>) -> Self {
        let mut error = ArgumentError::default();
        let content = error.check(content);
        Self {
            error,
            written: None,
            message: pb::PutOperation { key, content, ..Default::default() },
        }
    }

    pub(super) fn into_parts(self) -> Result<(pb::PutOperation, Option<Written>)> {
        self.error.or((self.message, self.written))
    }
}

/// The builder of [`Op::add`].
#[derive(Debug, Clone)]
#[must_use]
pub struct AddOp {
    error: ArgumentError,
    message: pb::AddOperation,
}

impl From<AddOp> for Op {
    fn from(operation: AddOp) -> Self {
        Self::of(operation.error.or(Kind::Add(operation.message)))
    }
}

impl AddOp {
    /// Adds to the integer at this JSON Pointer.
    pub fn pointer(mut self, pointer: impl Into<String>) -> Self {
        self.message.pointer = Some(pointer.into());
        self
    }

    /// Sets the time to live, but only if this operation creates the key.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.message.ttl = self.error.check(seconds(ttl));
        self
    }

    pub(super) fn into_message(self) -> Result<pb::AddOperation> {
        self.error.or(self.message)
    }
}

/// The builder of [`Op::merge_patch`].
#[derive(Debug, Clone)]
#[must_use]
pub struct PatchOp {
    error: ArgumentError,
    message: pb::PatchOperation,
}

impl From<PatchOp> for Op {
    fn from(operation: PatchOp) -> Self {
        Self::of(operation.error.or(Kind::Patch(operation.message)))
    }
}

impl PatchOp {
    options!(create);

    fn new(key: String, patch: Result<Patch>) -> Self {
        let mut error = ArgumentError::default();
        let patch = error.check(patch);
        Self { error, message: pb::PatchOperation { key, patch, create: false } }
    }
}

/// An operation that [`Transaction::write`](crate::Transaction::write) can buffer.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum WriteOp {
    /// A put.
    Put(PutOp),
    /// An add.
    Add(AddOp),
}

impl From<PutOp> for WriteOp {
    fn from(put: PutOp) -> Self {
        Self::Put(put)
    }
}

impl From<AddOp> for WriteOp {
    fn from(add: AddOp) -> Self {
        Self::Add(add)
    }
}
