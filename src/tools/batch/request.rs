//! Stores one batch with as few requests as the cluster allows.
//!
//! `BatchPut` carries only JSON values with one TTL. Any other batch is sent as a transaction of
//! puts. An import does not need the transaction's atomicity, so if the cluster rejects the
//! transaction as a whole, for example during an upgrade, the batch is sent in smaller requests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use kvstore_net::proto::v1::{
    BatchPutRequest, Operation, PutOperation, PutRequest, TxnRequest, operation, put_operation,
    put_request,
};
use kvstore_net::{Client, Failure};

use super::entry::{Content, Entry};
use super::event::BadLine;
use super::hints::excerpt;
use super::pack::{Batch, Item, Sizes};

/// Maximum number of concurrent requests for the parts of one batch.
const PARTS_MAX: usize = 16;

/// A failed request.
pub(super) struct Rejection {
    /// The input line of the entry that caused the failure, if one entry did.
    pub(super) line: Option<u64>,
    pub(super) failure: Failure,
}

/// The result of storing a batch.
#[derive(Default)]
pub(super) struct Outcome {
    /// Number of input entries stored.
    pub(super) stored: u64,
    /// The entries that the node rejected and `--skip-invalid` left out.
    pub(super) skipped: Vec<BadLine>,
    /// The first failure.
    pub(super) rejection: Option<Rejection>,
}

/// Stores `batch`. With `skip_invalid`, bisects a rejected request to find its invalid entries,
/// because an error names only one entry, and only by the start of its key.
pub(super) async fn store(
    client: &Client,
    sizes: &Sizes,
    batch: &Batch,
    skip_invalid: bool,
    comment: Option<&str>,
) -> Outcome {
    let mut pending: Vec<Vec<&Item>> = vec![batch.items.iter().collect()];
    let mut outcome = Outcome::default();
    while !pending.is_empty() && outcome.rejection.is_none() {
        let parts = pending.split_off(pending.len().saturating_sub(PARTS_MAX));
        let results = join_all(parts.iter().map(|part| call(client, part, comment))).await;
        for (part, result) in parts.iter().zip(results) {
            let Err(mut failure) = result else {
                outcome.stored += part.iter().map(|item| item.occurrences).sum::<u64>();
                continue;
            };
            let line = rejected_line(part, &mut failure);
            let can_split = part.len() > 1
                && line.is_none()
                && !failure.maybe_applied
                && !failure.is_unconnected();
            let can_skip = skip_invalid && line.is_some() && is_invalid_entry(&failure);

            if can_skip && part.len() == 1 {
                outcome.skipped.push(BadLine { line: part[0].line, message: failure.message });
            } else if can_skip || (can_split && is_too_large(&failure, sizes)) {
                pending.extend(part.chunks(part.len().div_ceil(2)).map(<[_]>::to_vec));
            } else if can_split && !is_uniform(part) {
                pending.extend(without_transactions(part));
            } else {
                if line.is_some() && is_invalid_entry(&failure) {
                    failure.message.push_str("; --skip-invalid leaves out such entries");
                }
                outcome.rejection.get_or_insert(Rejection { line, failure });
            }
        }
    }
    outcome
}

/// True if the node rejected an entry for its size or content, so that other entries can succeed.
fn is_invalid_entry(failure: &Failure) -> bool {
    !failure.maybe_applied
        && matches!(failure.reason.as_str(), "LIMIT_EXCEEDED" | "INVALID_JSON" | "INVALID_KEY")
}

/// True if `BatchPut` can carry `items`.
fn is_uniform(items: &[&Item]) -> bool {
    items.iter().all(|item| {
        matches!(item.entry.content, Content::Json(_)) && item.entry.ttl == items[0].entry.ttl
    })
}

/// Groups the JSON values by TTL, and makes each raw value a part of its own.
fn without_transactions<'a>(items: &[&'a Item]) -> Vec<Vec<&'a Item>> {
    let (mut parts, mut by_ttl) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for &item in items {
        match item.entry.content {
            Content::Json(_) => by_ttl.entry(item.entry.ttl).or_default().push(item),
            Content::Raw(_) => parts.push(vec![item]),
        }
    }
    parts.extend(by_ttl.into_values());
    parts
}

/// Sends `items`, which is not empty, in one request.
async fn call(client: &Client, items: &[&Item], comment: Option<&str>) -> Result<(), Failure> {
    let comment = comment.map(str::to_owned);
    let Entry { key, content, ttl } = &items[0].entry;
    let entries = items.iter().map(|item| item.entry.clone());

    if is_uniform(items) {
        let texts = entries.filter_map(|entry| match entry.content {
            Content::Json(text) => Some((entry.key, text)),
            Content::Raw(_) => None,
        });
        let request = BatchPutRequest {
            entries: texts.collect(),
            ttl: *ttl,
            request_id: None,
            per_shard: true,
            comment,
        };
        return client.batch_put(request).await.map(drop);
    }

    if let (1, Content::Raw(bytes)) = (items.len(), content) {
        let content = Some(put_request::Content::Raw(bytes.clone()));
        let request =
            PutRequest { key: key.clone(), content, ttl: *ttl, comment, ..PutRequest::default() };
        return client.put(request).await.map(drop);
    }

    let puts = entries.map(|Entry { key, content, ttl }| {
        let content = Some(match content {
            Content::Json(text) => put_operation::Content::Value(text),
            Content::Raw(bytes) => put_operation::Content::Raw(bytes),
        });
        Operation {
            kind: Some(operation::Kind::Put(PutOperation {
                key,
                content,
                ttl,
                ..PutOperation::default()
            })),
        }
    });
    let request = TxnRequest { operations: puts.collect(), comment, ..TxnRequest::default() };
    client.txn(request).await.map(drop)
}

/// Returns the input line of the entry that the node rejected, and adds the entry's key to the
/// message, because many exports are a single line.
fn rejected_line(items: &[&Item], failure: &mut Failure) -> Option<u64> {
    if let Some(rest) = failure.message.strip_prefix("operations[") {
        let (index, reason) = rest.split_once("]: ")?;
        let item = items.get(index.parse::<usize>().ok()?)?;
        failure.message = format!("entry {:?}: {reason}", excerpt(&item.entry.key));
        return Some(item.line);
    }
    if let [item] = items {
        if is_invalid_entry(failure) && !failure.message.starts_with("entry ") {
            failure.message = format!("entry {:?}: {}", excerpt(&item.entry.key), failure.message);
        }
        return Some(item.line);
    }
    // The error contains only the start of a long key.
    let start = failure.metadata.get("key")?;
    let named = items.iter().filter(|item| item.entry.key.starts_with(start.as_str()));
    named.min_by_key(|item| (item.entry.key != *start, item.line)).map(|item| item.line)
}

/// Returns true if the node rejected the batch as a whole, rather than a single entry, for
/// exceeding a limit. In that case, also caps later batches at that limit.
fn is_too_large(failure: &Failure, sizes: &Sizes) -> bool {
    let fact = |name: &str| failure.metadata.get(name).map(String::as_str);
    if failure.reason != "LIMIT_EXCEEDED" || fact("key").is_some() {
        return false;
    }
    let keep = |size: &AtomicUsize, share: usize| {
        let max = fact("max").and_then(|max| max.parse::<usize>().ok());
        size.fetch_min(max.map_or(1, |max| (max / share).max(1)), Ordering::Relaxed);
        true
    };
    match fact("limit") {
        Some("kvstore.limits.batch-entries") => keep(&sizes.entries, 1),
        Some("kvstore.limits.batch-size") => keep(&sizes.bytes, 1),
        // Leave a margin, because the node's limit also counts the encoding overhead of each entry.
        Some("kvstore.limits.request-size") => keep(&sizes.bytes, 2),
        // These depend on the indexes that cover the keys, so they imply no size for later batches.
        Some("bytes written to one shard" | "bytes parsed for indexes in one shard") => true,
        _ => false,
    }
}
