//! Sends import requests concurrently. Requests that share a key are sent in input order, so the
//! last value of a key wins.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use indicatif::ProgressBar;
use tokio::sync::mpsc::Receiver;
use xxhash_rust::xxh64::xxh64;

use super::objects::BadLine;
use super::read::{Batch, ImportRequest, Sizes};
use crate::cli::error::{Error, Result};
use crate::cli::output::count;
use crate::net::{Client, Failure};
use crate::proto::v1::{BatchPutRequest, PutRequest, put_request};

/// Maximum requests in flight. Single-entry requests need high concurrency to benefit from the
/// node's group commit.
const REQUESTS_MAX: usize = 64;

/// Maximum number of entries in flight. Even a node with a slow disk can store this many entries
/// long before the request deadline.
const ENTRIES_MAX: usize = 8_000;

/// Maximum bytes in flight.
const BYTES_MAX: usize = 16 << 20;

impl ImportRequest {
    /// Bytes of keys and values.
    fn bytes(&self) -> usize {
        match self {
            Self::Batch(batch) => batch.bytes,
            Self::Raw { key, bytes, .. } => key.len() + bytes.len(),
        }
    }

    fn first_line(&self) -> u64 {
        match self {
            Self::Batch(batch) => batch.entries.values().map(|text| text.line).min().unwrap_or(0),
            Self::Raw { line, .. } => *line,
        }
    }

    /// Returns hashes of the keys. A hash collision is harmless: it only delays a request.
    fn keys(&self) -> Vec<u64> {
        let hash = |key: &String| xxh64(key.as_bytes(), 0);
        match self {
            Self::Batch(batch) => batch.entries.keys().map(hash).collect(),
            Self::Raw { key, .. } => vec![hash(key)],
        }
    }
}

/// The outcome of an import request.
struct ImportResult {
    keys: Vec<u64>,
    bytes: usize,
    first_line: u64,
    /// Number of stored lines.
    stored: u64,
    failure: Option<(Option<u64>, Failure)>,
}

/// The progress of the import, and its first failure.
#[derive(Default)]
struct Tally {
    stored: u64,
    bytes: usize,
    keys: HashSet<u64>,
    /// Requests in flight.
    under_way: usize,
    /// The first input line of each failed request.
    failed: BTreeSet<u64>,
    failure: Option<(Option<u64>, Failure)>,
}

impl Tally {
    fn count(&mut self, sent: ImportResult, bar: &ProgressBar) {
        self.stored += sent.stored;
        self.bytes -= sent.bytes;
        for key in &sent.keys {
            self.keys.remove(key);
        }
        self.under_way -= 1;
        if let Some(failure) = sent.failure {
            self.failed.insert(sent.first_line);
            self.failure.get_or_insert(failure);
        }
        bar.set_message(format!("{} stored", self.stored));
    }

    fn has_capacity(&self, entries: usize, bytes: usize) -> bool {
        self.under_way == 0
            || (self.under_way < REQUESTS_MAX
                && self.keys.len() + entries <= ENTRIES_MAX
                && self.bytes + bytes <= BYTES_MAX)
    }
}

/// Sends all requests and returns the number of entries stored. After a failure, stops sending and
/// waits for the requests in flight, so that the reported count is accurate.
pub(super) async fn all(
    client: &Client,
    mut parcels: Receiver<Result<ImportRequest, BadLine>>,
    sizes: &Sizes,
    name: &str,
    bar: &ProgressBar,
) -> Result<u64> {
    let mut tally = Tally::default();
    let mut under_way = FuturesUnordered::new();
    let mut bad_line = None;
    while tally.failure.is_none() {
        let parcel = tokio::select! {
            biased;
            Some(sent) = under_way.next() => {
                tally.count(sent, bar);
                continue;
            }
            parcel = parcels.recv() => parcel,
        };
        let parcel = match parcel {
            Some(Ok(parcel)) => parcel,
            Some(Err(bad)) => {
                bad_line = Some(bad);
                break;
            }
            None => break,
        };
        let (keys, bytes) = (parcel.keys(), parcel.bytes());
        // If a key is already in flight, wait for the earlier write to complete first.
        let comes_again = keys.iter().any(|key| tally.keys.contains(key));
        while (comes_again && !under_way.is_empty()) || !tally.has_capacity(keys.len(), bytes) {
            match under_way.next().await {
                Some(sent) => tally.count(sent, bar),
                None => break,
            }
        }
        if tally.failure.is_some() {
            tally.failed.insert(parcel.first_line());
            break;
        }
        tally.keys.extend(&keys);
        tally.bytes += bytes;
        tally.under_way += 1;
        under_way.push(send(client, sizes, parcel, keys));
    }
    while let Some(sent) = under_way.next().await {
        tally.count(sent, bar);
    }
    match (tally.failure, bad_line) {
        (None, None) => Ok(tally.stored),
        (None, Some(BadLine { line, message })) => Err(Error::Failed(format!(
            "{name}:{line}: {message}; {} stored before it",
            count(tally.stored, "entry", "entries")
        ))),
        (Some((line, mut failure)), _) => {
            let first = tally.failed.first().copied().unwrap_or(0);
            let place = line.map_or_else(|| format!("{name}: "), |line| format!("{name}:{line}: "));
            failure.message = format!(
                "{place}{}; {} stored, including all before line {first}",
                failure.message,
                count(tally.stored, "entry", "entries")
            );
            Err(failure.into())
        }
    }
}

async fn send(
    client: &Client,
    sizes: &Sizes,
    parcel: ImportRequest,
    keys: Vec<u64>,
) -> ImportResult {
    let (bytes, first_line) = (parcel.bytes(), parcel.first_line());
    let (stored, failure) = match parcel {
        ImportRequest::Batch(batch) => send_batch(client, sizes, batch).await,
        ImportRequest::Raw { line, key, bytes, ttl } => {
            let content = Some(put_request::Content::Raw(bytes));
            let request = PutRequest { key, content, ttl, ..PutRequest::default() };
            match client.put(request).await {
                Ok(_) => (1, None),
                Err(failure) => (0, Some((Some(line), failure))),
            }
        }
    };
    ImportResult { keys, bytes, first_line, stored, failure }
}

/// Sends a batch, splitting it in half recursively if the node rejects it as too large.
async fn send_batch(
    client: &Client,
    sizes: &Sizes,
    batch: Batch,
) -> (u64, Option<(Option<u64>, Failure)>) {
    let (mut stored, mut parts) = (0, vec![batch]);
    while let Some(batch) = parts.pop() {
        let entries = batch.entries.iter().map(|(key, text)| (key.clone(), text.text.clone()));
        // The import need not be atomic: a failed line is reported by number, and the other entries
        // remain stored.
        let (entries, ttl) = (entries.collect(), batch.ttl);
        let request = BatchPutRequest { entries, ttl, request_id: None, per_shard: true };
        match client.batch_put(request).await {
            Ok(_) => stored += batch.lines,
            Err(failure) if batch.entries.len() > 1 && is_too_large(&failure, sizes) => {
                parts.extend(halves(batch));
            }
            Err(failure) => return (stored, Some((line_of(&batch, &failure), failure))),
        }
    }
    (stored, None)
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
        _ => false,
    }
}

fn halves(batch: Batch) -> [Batch; 2] {
    let middle = batch.entries.len() / 2;
    let mut halves = [(); 2].map(|()| Batch { ttl: batch.ttl, ..Batch::default() });
    for (index, (key, text)) in batch.entries.into_iter().enumerate() {
        let half = &mut halves[usize::from(index >= middle)];
        half.bytes += key.len() + text.text.len();
        half.lines += 1;
        half.entries.insert(key, text);
    }
    // An input line whose key was repeated later in the batch has no entry of its own. Count such
    // lines in the first half of the split batch, so that the total line count stays the same.
    let lines: u64 = halves.iter().map(|half| half.lines).sum();
    halves[0].lines += batch.lines - lines;
    halves
}

/// Returns the input line of the entry that the node rejected. Matches keys by prefix, because the
/// error contains only the start of the key.
fn line_of(batch: &Batch, failure: &Failure) -> Option<u64> {
    let start = failure.metadata.get("key")?;
    let named = batch.entries.iter().filter(|(key, _)| key.starts_with(start.as_str()));
    named.map(|(_, text)| text.line).min()
}
