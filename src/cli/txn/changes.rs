//! The options of `txn` that describe conditions and operations.

use kvstore_net::proto::v1::condition::Test;
use kvstore_net::proto::v1::operation::Kind;
use kvstore_net::proto::v1::patch_operation::Patch;
use kvstore_net::proto::v1::{
    AddOperation, Condition, DeleteOperation, EnqueueOperation, FieldTest, FinishOperation,
    GetOperation, Operation, PatchOperation, PutOperation, TouchOperation, TxnRequest,
    put_operation,
};
use kvstore_tools::args::{lease_id, ttl};

use crate::filter::{field, field_test};

#[derive(clap::Args)]
#[group(id = "changes", multiple = true)]
pub(super) struct Changes {
    /// Require that this key does not exist
    #[arg(long, value_name = "KEY")]
    if_absent: Vec<String>,
    /// Require that this key exists
    #[arg(long, value_name = "KEY")]
    if_exists: Vec<String>,
    /// Require that the key has this version; 0 means that it must not exist
    #[arg(long, value_name = "KEY=VERSION", value_parser = version)]
    if_version: Vec<(String, u64)>,
    /// Require that the key has this JSON text, byte for byte
    #[arg(long, value_name = "KEY=JSON", value_parser = pair)]
    if_value: Vec<(String, String)>,
    /// Require that the key's document passes a test as in --where, such as 'user/1=age>=18'
    #[arg(long, value_name = "KEY=TEST", value_parser = keyed_test)]
    if_field: Vec<(String, FieldTest)>,
    /// Require that the key is attached to this lease
    #[arg(long, value_name = "KEY=ID", value_parser = keyed_lease)]
    if_lease: Vec<(String, u64)>,
    /// Store JSON text
    #[arg(long, value_name = "KEY=JSON", value_parser = pair)]
    put: Vec<(String, String)>,
    /// Delete a key
    #[arg(long, value_name = "KEY")]
    delete: Vec<String>,
    /// Add to a JSON integer; a missing key counts as 0
    #[arg(long, value_name = "KEY=NUMBER", value_parser = addend)]
    add: Vec<(String, i64)>,
    /// Add to an integer inside a document, as in post/1=likes=1
    #[arg(long, value_name = "KEY=FIELD=NUMBER", value_parser = field_addend)]
    add_field: Vec<(String, String, i64)>,
    /// Apply a JSON Merge Patch
    #[arg(long, value_name = "KEY=JSON", value_parser = pair)]
    merge: Vec<(String, String)>,
    /// Apply a JSON Patch
    #[arg(long, value_name = "KEY=JSON", value_parser = pair)]
    json_patch: Vec<(String, String)>,
    /// Set a key's TTL; KEY=never removes it
    #[arg(long, value_name = "KEY=TIME", value_parser = expiry)]
    touch: Vec<(String, Option<u32>)>,
    /// Read a key's value from before the transaction
    #[arg(long, value_name = "KEY")]
    get: Vec<String>,
    /// Add a job to a queue; for a delay or other options, pass the transaction as JSON
    #[arg(long, value_name = "QUEUE=JSON", value_parser = pair)]
    enqueue: Vec<(String, String)>,
    /// Finish a claimed job; the transaction fails if the claim has ended
    #[arg(long, value_name = "CLAIM")]
    finish: Vec<String>,
    /// Expire the keys of --put and --else-put (not of --add) after this time: seconds, or 90s,
    /// 15m, 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u32>,
    /// Keep the current TTL or lease of the keys of --put and --else-put, which must exist
    #[arg(long, conflicts_with_all = ["ttl", "lease"])]
    keep_ttl: bool,
    /// Attach the keys of --put and --else-put to this lease
    #[arg(long, value_name = "ID", value_parser = lease_id, conflicts_with = "ttl")]
    lease: Option<u64>,
    /// Expire the keys that --add and --add-field create; existing keys keep their expiry
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    add_ttl: Option<u32>,
    /// Treat a missing key of --merge or --json-patch as {}
    #[arg(long)]
    create: bool,
    /// Like --put, but runs if a condition fails
    #[arg(long, value_name = "KEY=JSON", value_parser = pair)]
    else_put: Vec<(String, String)>,
    /// Like --delete, but runs if a condition fails
    #[arg(long, value_name = "KEY")]
    else_delete: Vec<String>,
    /// Like --add, but runs if a condition fails
    #[arg(long, value_name = "KEY=NUMBER", value_parser = addend)]
    else_add: Vec<(String, i64)>,
    /// Like --add-field, but runs if a condition fails
    #[arg(long, value_name = "KEY=FIELD=NUMBER", value_parser = field_addend)]
    else_add_field: Vec<(String, String, i64)>,
    /// Like --merge, but runs if a condition fails
    #[arg(long, value_name = "KEY=JSON", value_parser = pair)]
    else_merge: Vec<(String, String)>,
    /// Like --json-patch, but runs if a condition fails
    #[arg(long, value_name = "KEY=JSON", value_parser = pair)]
    else_json_patch: Vec<(String, String)>,
    /// Like --touch, but runs if a condition fails
    #[arg(long, value_name = "KEY=TIME", value_parser = expiry)]
    else_touch: Vec<(String, Option<u32>)>,
    /// Like --get, but runs if a condition fails
    #[arg(long, value_name = "KEY")]
    else_get: Vec<String>,
}

/// The operations for one outcome of the conditions.
struct Branch<'a> {
    put: &'a [(String, String)],
    delete: &'a [String],
    add: &'a [(String, i64)],
    add_field: &'a [(String, String, i64)],
    merge: &'a [(String, String)],
    json_patch: &'a [(String, String)],
    touch: &'a [(String, Option<u32>)],
    get: &'a [String],
}

impl Changes {
    pub(super) fn into_request(self) -> TxnRequest {
        let mut operations = self.operations(&Branch {
            put: &self.put,
            delete: &self.delete,
            add: &self.add,
            add_field: &self.add_field,
            merge: &self.merge,
            json_patch: &self.json_patch,
            touch: &self.touch,
            get: &self.get,
        });
        let otherwise = self.operations(&Branch {
            put: &self.else_put,
            delete: &self.else_delete,
            add: &self.else_add,
            add_field: &self.else_add_field,
            merge: &self.else_merge,
            json_patch: &self.else_json_patch,
            touch: &self.else_touch,
            get: &self.else_get,
        });

        let enqueues = self.enqueue.into_iter().map(|(queue, value)| {
            Kind::Enqueue(EnqueueOperation { queue, value, ..EnqueueOperation::default() })
        });
        let finishes = self.finish.into_iter().map(|claim| Kind::Finish(FinishOperation { claim }));
        operations.extend(enqueues.chain(finishes).map(|kind| Operation { kind: Some(kind) }));

        let mut conditions = Vec::new();
        let mut add = |key, test| conditions.push(Condition { key, test: Some(test) });
        self.if_absent.into_iter().for_each(|key| add(key, Test::Exists(false)));
        self.if_exists.into_iter().for_each(|key| add(key, Test::Exists(true)));
        self.if_version.into_iter().for_each(|(key, version)| add(key, Test::Version(version)));
        self.if_value.into_iter().for_each(|(key, value)| add(key, Test::Value(value)));
        self.if_field.into_iter().for_each(|(key, test)| add(key, Test::Field(test)));
        self.if_lease.into_iter().for_each(|(key, id)| add(key, Test::Lease(id)));
        TxnRequest { conditions, operations, otherwise, request_id: None, comment: None }
    }

    fn operations(&self, branch: &Branch<'_>) -> Vec<Operation> {
        let Self { ttl, keep_ttl, lease, add_ttl, create, .. } = *self;
        let put = |(key, value)| {
            let content = Some(put_operation::Content::Value(value));
            Kind::Put(PutOperation { key, content, ttl, keep_ttl, lease })
        };
        let add = |key, pointer, by| Kind::Add(AddOperation { key, by, pointer, ttl: add_ttl });
        let patch = |key, patch| Kind::Patch(PatchOperation { key, patch: Some(patch), create });
        let mut kinds: Vec<_> = branch.put.iter().cloned().map(put).collect();
        kinds
            .extend(branch.delete.iter().cloned().map(|key| Kind::Delete(DeleteOperation { key })));
        kinds.extend(branch.add.iter().cloned().map(|(key, by)| add(key, None, by)));
        kinds.extend(branch.add_field.iter().cloned().map(|(key, at, by)| add(key, Some(at), by)));
        kinds
            .extend(branch.merge.iter().cloned().map(|(key, text)| patch(key, Patch::Merge(text))));
        kinds.extend(
            branch.json_patch.iter().cloned().map(|(key, text)| patch(key, Patch::JsonPatch(text))),
        );
        kinds.extend(
            branch.touch.iter().cloned().map(|(key, ttl)| Kind::Touch(TouchOperation { key, ttl })),
        );
        kinds.extend(branch.get.iter().cloned().map(|key| Kind::Get(GetOperation { key })));
        kinds.into_iter().map(|kind| Operation { kind: Some(kind) }).collect()
    }
}

/// Splits `KEY=VALUE` at the first `=`.
fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("there is no = after the key")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses `KEY=VERSION`. The key may contain `=`, so that every lock can guard a write.
fn version(text: &str) -> Result<(String, u64), String> {
    let (key, value) = text.rsplit_once('=').ok_or("there is no = after the key")?;
    let invalid = |_| format!("{value:?} is not a whole number from 0 to {}", u64::MAX);
    Ok((key.to_owned(), value.parse().map_err(invalid)?))
}

/// Parses `KEY=NUMBER`.
fn addend(text: &str) -> Result<(String, i64), String> {
    let (key, value) = pair(text)?;
    let invalid = |_| format!("{value:?} is not a whole number from {} to {}", i64::MIN, i64::MAX);
    Ok((key, value.parse().map_err(invalid)?))
}

/// Parses `KEY=FIELD=NUMBER`.
fn field_addend(text: &str) -> Result<(String, String, i64), String> {
    let (key, rest) = pair(text)?;
    if !rest.contains('=') {
        return Err("there is no = after the field".to_owned());
    }
    let (name, by) = addend(&rest)?;
    Ok((key, field(&name)?, by))
}

/// Parses `KEY=TEST`.
fn keyed_test(text: &str) -> Result<(String, FieldTest), String> {
    let (key, test) = pair(text)?;
    Ok((key, field_test(&test)?))
}

/// Parses `KEY=ID`.
fn keyed_lease(text: &str) -> Result<(String, u64), String> {
    let (key, id) = pair(text)?;
    Ok((key, lease_id(&id)?))
}

/// Parses `KEY=TIME` or `KEY=never`.
fn expiry(text: &str) -> Result<(String, Option<u32>), String> {
    let (key, time) = pair(text)?;
    if time == "never" {
        return Ok((key, None));
    }
    Ok((key, Some(ttl(&time).map_err(|expected| format!("{expected}; or never"))?)))
}
