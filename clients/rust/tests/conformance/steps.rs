//! Executes a step, and returns its result with the suite's field names.

use std::collections::HashMap;

use base64::prelude::*;
use futures::TryStreamExt as _;
use futures::future::try_join_all;
use kvstore_client::builders::Query;
use kvstore_client::{
    AggregateGroup, Client, Condition, Entry, FolderItem, Index, LeaseInfo, Op, OpResult, Result,
};
use serde_json::{Value, json};

use crate::fields::{Fields, with};

pub(crate) async fn run(client: &Client, step: &mut Fields) -> Result<Value> {
    Ok(match step.text("op").as_str() {
        "put" => {
            let put = match step.raw() {
                Some(raw) => client.put_raw(step.text("key"), raw),
                None => client.put_text(step.text("key"), step.text("value")),
            };
            let put = with!(step, put; ttl, keep_ttl: bool, lease: u64, if_exists: bool);
            json!({"version": with!(step, put; if_version: u64, request_id: String).await?})
        }
        "get" => {
            let get = with!(step, client.get(step.text("key")); pointer: String, consistency);
            get.await?.map_or_else(missing, entry)
        }
        "touch" => {
            let touch = client.touch(step.text("key"), step.ttl());
            json!({"version": with!(step, touch; if_version: u64, request_id: String).await?})
        }
        "patch" => {
            let patch = match step.optional::<String>("merge") {
                Some(merge) => client.merge_patch_text(step.text("key"), merge),
                None => client.json_patch_text(step.text("key"), step.text("json_patch")),
            };
            let patch = with!(step, patch; create: bool, if_version: u64, request_id: String);
            json!({"version": patch.await?})
        }
        "delete" => {
            let delete = client.delete(step.text("key"));
            json!({"deleted": with!(step, delete; if_version: u64, request_id: String).await?})
        }
        "delete_range" => {
            let delete = with!(step, client.delete_range(); start: String, end: String);
            json!({"deleted": with!(step, delete; prefix: String, all: bool).await?})
        }
        "batch_put" => {
            let batch = client.batch_put_text(step.required::<HashMap<String, String>>("entries"));
            json!({"count": with!(step, batch; ttl, request_id: String, per_shard: bool).await?})
        }
        "batch_get" => {
            let batch = client.batch_get(step.required::<Vec<String>>("keys"));
            items(with!(step, batch; consistency).await?, &[])
        }
        "range" => range(client, step).await?,
        "scan" => {
            let scan = with!(step, client.scan(); prefix: String, start: String, end: String,
                limit: u64, reverse: bool, keys_only: bool, consistency, filter, fields: Vec);
            items(scan.stream().try_collect().await?, &[])
        }
        "count" => {
            let count = with!(step, client.count(); start: String, end: String, prefix: String);
            json!({"count": with!(step, count; filter, consistency).await?})
        }
        "grant_lease" => {
            let grant = client.grant_lease(step.ttl().expect("a ttl"));
            json!({"id": with!(step, grant; request_id: String).await?})
        }
        "renew_leases" => {
            json!({"ended": client.renew_leases(step.required::<Vec<u64>>("ids")).await?})
        }
        "revoke_lease" => json!({"revoked": client.revoke_lease(step.required("id")).await?}),
        "get_lease" => {
            let get = with!(step, client.get_lease(step.required("id")); keys: bool);
            get.await?.map_or_else(missing, lease)
        }
        "list_leases" => {
            let id: u64 = step.required("id");
            let list = with!(step, client.list_leases(); page_size: u32);
            let leases: Vec<_> = list.stream().try_collect().await?;
            leases.into_iter().find(|lease| lease.id == id).map_or_else(missing, lease)
        }
        "stats" => {
            let stats = client.stats().await?;
            json!({"keys": stats.keys, "bytes": stats.bytes, "uptime_seconds": stats.uptime_seconds})
        }
        "txn" => txn(client, step).await?,
        "transact" => {
            let (key, times) = (step.text("key"), step.required("times"));
            let callers = 0..step.required::<u32>("callers");
            try_join_all(callers.map(|_| increment(client, &key, times))).await?;
            json!({})
        }
        other => query_service(client, other, step).await?,
    })
}

async fn query_service(client: &Client, op: &str, step: &mut Fields) -> Result<Value> {
    Ok(match op {
        "query" => items(query(client, step).stream().try_collect().await?, &[]),
        "query_count" => {
            let count = with!(step, client.query_count(); start: String, end: String,
                prefix: String, order_by: String, sort: Vec, ignore_case: Vec, index: String,
                as_time: Vec, query_filter, consistency);
            json!({"count": count.await?})
        }
        "aggregate" => {
            let aggregate = with!(step, client.aggregate(); start: String, end: String,
                prefix: String, fields: Vec, group_by: String, ignore_case: Vec, as_time: Vec,
                index: String, query_filter, consistency);
            json!({"groups": aggregate.await?.iter().map(group).collect::<Value>()})
        }
        "explain" => {
            let plan = query(client, step).explain().await?;
            json!({
                "indexes": plan.indexes,
                "shards_read": plan.shards_read,
                "shards_scanned": plan.shards_scanned,
                "scan_reason": plan.scan_reason,
                "rows_examined": plan.rows_examined,
                "entries_examined": plan.entries_examined,
                "rows_skipped": plan.rows_skipped,
                "advice": plan.advice,
            })
        }
        "create_index" => {
            let fields: Vec<String> = step.required("fields");
            let create = client.create_index(step.text("name"), fields);
            let create = with!(step, create; prefix: String, pattern: String);
            index(&with!(step, create; segments: u32, delimiter: char).await?)
        }
        "list_indexes" => {
            let name = step.text("name");
            let indexes = client.list_indexes().await?;
            indexes.iter().find(|index| index.name == name).map_or_else(missing, index)
        }
        "drop_index" => json!({"dropped": client.drop_index(step.text("name")).await?}),
        other => crate::history::run(client, other, step).await?,
    })
}

fn query(client: &Client, step: &mut Fields) -> Query {
    with!(step, client.query(); prefix: String, start: String, end: String, order_by: String,
        sort: Vec, ignore_case: Vec, index: String, limit: u64, reverse: bool, keys_only: bool,
        as_time: Vec, consistency, query_filter, fields: Vec, page_size: u32)
}

fn group(group: &AggregateGroup) -> Value {
    let mut fields = json!({});
    for totals in &group.fields {
        fields[&totals.pointer] = json!({
            "count": totals.count,
            "skipped": totals.skipped,
            "sum": totals.sum,
            "minimum": totals.min,
            "maximum": totals.max,
            "average": totals.average,
        });
    }
    json!({"value": group.value, "count": group.count, "fields": fields})
}

fn index(index: &Index) -> Value {
    json!({
        "name": index.name,
        "prefix": index.prefix,
        "pattern": index.pattern,
        "fields": index.fields,
        "segments": index.segments,
        "delimiter": index.delimiter,
        "ready": index.ready,
        "documents_backfilled": index.documents_backfilled,
        "size_bytes": index.size_bytes,
        "reads": index.reads,
        "last_read_ms": index.last_read_ms,
    })
}

async fn range(client: &Client, step: &mut Fields) -> Result<Value> {
    let Some(delimiter) = step.optional::<String>("delimiter") else {
        let range = with!(step, client.range(); prefix: String, start: String, end: String,
            limit: u64, reverse: bool, keys_only: bool, consistency, filter, fields: Vec, page_size: u32);
        return Ok(items(range.stream().try_collect().await?, &[]));
    };
    let prefix: String = step.optional("prefix").unwrap_or_default();
    let folder = with!(step, client.list_folder(prefix, delimiter); start: String, end: String,
        limit: u64, reverse: bool, keys_only: bool, consistency, filter, fields: Vec, page_size: u32);
    let (mut folder, mut entries, mut prefixes) = (folder.stream(), Vec::new(), Vec::new());
    while let Some(item) = folder.try_next().await? {
        match item {
            FolderItem::Entry(entry) => entries.push(entry),
            FolderItem::Prefix(prefix) => prefixes.push(prefix),
        }
    }
    Ok(items(entries, &prefixes))
}

async fn increment(client: &Client, key: &str, times: u32) -> Result<()> {
    for _ in 0..times {
        client
            .transact(|t| async move {
                let count: u64 = t.get_json(key).await?.unwrap_or(0);
                t.put(key, &(count + 1))
            })
            .await?;
    }
    Ok(())
}

async fn txn(client: &Client, step: &mut Fields) -> Result<Value> {
    let mut txn = with!(step, client.txn(); request_id: String);
    for each in step.list("when") {
        txn = txn.when(condition(each));
    }
    for each in step.list("do") {
        txn = txn.then(operation(each));
    }
    for each in step.list("otherwise") {
        txn = txn.otherwise(operation(each));
    }
    let outcome = txn.await?;
    let results = outcome.results.into_iter().map(|result| match result {
        OpResult::Version(version) => json!({"version": version}),
        OpResult::Deleted(deleted) => json!({"deleted": deleted}),
        OpResult::Entry(found) => found.map_or_else(missing, entry),
        OpResult::Sum { sum, version } => json!({"sum": sum, "version": version}),
        OpResult::JobId(id) => json!({"id": id}),
        OpResult::Finished => json!({}),
        unknown => panic!("unknown result {unknown:?}"),
    });
    Ok(json!({
        "succeeded": outcome.succeeded,
        "failed_conditions": outcome.failed_conditions,
        "results": results.collect::<Value>(),
    }))
}

fn condition(mut step: Fields) -> Condition {
    let key = step.text("key");
    if let Some(exists) = step.optional("exists") {
        if exists { Condition::exists(key) } else { Condition::absent(key) }
    } else if let Some(version) = step.optional("version") {
        Condition::version(key, version)
    } else if let Some(raw) = step.raw() {
        Condition::raw(key, raw)
    } else if let Some(test) = step.optional::<Fields>("field") {
        Condition::field(key, test.into_test())
    } else if let Some(id) = step.optional("lease") {
        Condition::lease(key, id)
    } else {
        Condition::text(key, step.text("value"))
    }
}

fn operation(mut step: Fields) -> Op {
    let key: String = step.optional("key").unwrap_or_default();
    match step.text("op").as_str() {
        "enqueue" => crate::jobs::enqueue_operation(&mut step).into(),
        "finish" => Op::finish_claim(step.text("claim")),
        "put" => {
            let put = match step.raw() {
                Some(raw) => Op::put_raw(key, raw),
                None => Op::put_text(key, step.text("value")),
            };
            with!(step, put; ttl, keep_ttl: bool, lease: u64).into()
        }
        "patch" => {
            let patch = match step.optional::<String>("merge") {
                Some(merge) => Op::merge_patch_text(key, merge),
                None => Op::json_patch_text(key, step.text("json_patch")),
            };
            with!(step, patch; create: bool).into()
        }
        "add" => with!(step, Op::add(key, step.required("by")); pointer: String, ttl).into(),
        "touch" => Op::touch(key, step.ttl()),
        "delete" => Op::delete(key),
        "get" => Op::get(key),
        unknown => panic!("unknown operation {unknown}"),
    }
}

pub(crate) fn missing() -> Value {
    json!({"missing": true})
}

pub(crate) fn entry(entry: Entry) -> Value {
    json!({
        "key": entry.key(),
        "value": entry.text(),
        "raw_base64": entry.raw().map(|raw| BASE64_STANDARD.encode(raw)),
        "version": entry.version(),
        "ttl": entry.ttl().map(|ttl| ttl.as_secs()),
        "lease": entry.lease(),
    })
}

pub(crate) fn items(entries: Vec<Entry>, prefixes: &[String]) -> Value {
    let items: Vec<_> = entries.into_iter().map(entry).collect();
    json!({"count": items.len(), "items": items, "prefixes": prefixes})
}

fn lease(lease: LeaseInfo) -> Value {
    json!({
        "granted_ttl": lease.granted_ttl.as_secs(),
        "ttl": lease.ttl.as_secs(),
        "keys": lease.keys,
        "more_keys": lease.more_keys,
    })
}
