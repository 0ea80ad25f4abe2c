//! Sends import requests concurrently. Requests that share a key are sent in input order, so the
//! last value of a key wins.

use std::collections::{BTreeSet, HashSet};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use indicatif::ProgressBar;
use kvstore_net::Client;
use tokio::sync::mpsc::Receiver;
use xxhash_rust::xxh64::xxh64;

use super::event::BadLine;
use super::pack::{Batch, Sizes};
use super::report::MESSAGES_MAX;
use super::request::{self, Outcome, Rejection};
use crate::error::{Error, Result};
use crate::output::{count, print_message};

/// Maximum requests in flight. Single-entry requests need high concurrency to benefit from the
/// node's group commit.
const REQUESTS_MAX: usize = 64;

/// Maximum number of entries in flight. Even a node with a slow disk can store this many entries
/// long before the request deadline.
const ENTRIES_MAX: usize = 8_000;

/// Maximum bytes in flight.
const BYTES_MAX: usize = 16 << 20;

/// Returns hashes of the keys. A hash collision is harmless: it only delays a request.
fn key_hashes(batch: &Batch) -> Vec<u64> {
    batch.items.iter().map(|item| xxh64(item.entry.key.as_bytes(), 0)).collect()
}

/// The outcome of an import request.
struct ImportResult {
    keys: Vec<u64>,
    bytes: usize,
    first_line: u64,
    outcome: Outcome,
}

/// The numbers of entries that the node stored, and that it rejected under `--skip-invalid`.
pub(super) struct Totals {
    pub(super) stored: u64,
    pub(super) skipped: u64,
}

/// The progress of the import, and its first failure.
#[derive(Default)]
struct Tally {
    stored: u64,
    skipped: u64,
    bytes: usize,
    keys: HashSet<u64>,
    /// Requests in flight.
    in_flight: usize,
    /// The first input line of each failed request.
    failed: BTreeSet<u64>,
    failure: Option<Rejection>,
}

impl Tally {
    fn count(&mut self, sent: ImportResult, name: &str, bar: &ProgressBar) {
        for bad in &sent.outcome.skipped {
            self.skipped += 1;
            if self.skipped <= MESSAGES_MAX as u64 {
                bar.suspend(|| print_message(&bad.located(name)));
            }
        }

        self.stored += sent.outcome.stored;
        self.bytes -= sent.bytes;
        for key in &sent.keys {
            self.keys.remove(key);
        }
        self.in_flight -= 1;
        if let Some(failure) = sent.outcome.rejection {
            self.failed.insert(sent.first_line);
            self.failure.get_or_insert(failure);
        }
        bar.set_message(format!("{} stored", self.stored));
    }

    fn has_capacity(&self, entries: usize, bytes: usize) -> bool {
        self.in_flight == 0
            || (self.in_flight < REQUESTS_MAX
                && self.keys.len() + entries <= ENTRIES_MAX
                && self.bytes + bytes <= BYTES_MAX)
    }
}

/// Sends all requests. After a failure, stops sending and waits for the requests in flight, so that
/// the reported count is accurate.
pub(super) async fn all(
    client: &Client,
    mut batches: Receiver<Result<Batch, BadLine>>,
    sizes: &Sizes,
    name: &str,
    bar: &ProgressBar,
    skip_invalid: bool,
    comment: Option<&str>,
) -> Result<Totals> {
    let mut tally = Tally::default();
    let mut in_flight = FuturesUnordered::new();
    let mut bad_line = None;

    while tally.failure.is_none() {
        let batch = tokio::select! {
            biased;
            Some(sent) = in_flight.next() => {
                tally.count(sent, name, bar);
                continue;
            }
            batch = batches.recv() => batch,
        };
        let batch = match batch {
            Some(Ok(batch)) => batch,
            Some(Err(bad)) => {
                bad_line = Some(bad);
                break;
            }
            None => break,
        };

        let (keys, bytes) = (key_hashes(&batch), batch.bytes);
        // If a key is already in flight, wait for the earlier write to complete first.
        let comes_again = keys.iter().any(|key| tally.keys.contains(key));
        while (comes_again && !in_flight.is_empty()) || !tally.has_capacity(keys.len(), bytes) {
            match in_flight.next().await {
                Some(sent) => tally.count(sent, name, bar),
                None => break,
            }
        }
        if tally.failure.is_some() {
            tally.failed.insert(batch.first_line);
            break;
        }

        tally.keys.extend(&keys);
        tally.bytes += bytes;
        tally.in_flight += 1;
        in_flight.push(async move {
            let outcome = request::store(client, sizes, &batch, skip_invalid, comment).await;
            ImportResult { keys, bytes, first_line: batch.first_line, outcome }
        });
    }

    while let Some(sent) = in_flight.next().await {
        tally.count(sent, name, bar);
    }

    match (tally.failure, bad_line) {
        (None, None) => Ok(Totals { stored: tally.stored, skipped: tally.skipped }),
        (None, Some(BadLine { line, message })) => Err(Error::Failed(format!(
            "{name}:{line}: {message}; the import stopped here, after storing {}",
            count(tally.stored, "entry", "entries")
        ))),
        (Some(Rejection { line, mut failure }), _) => {
            let first = tally.failed.first().filter(|line| **line > 1);
            let complete =
                first.map_or_default(|line| format!(", including all before line {line}"));
            let place = line.map_or_else(|| format!("{name}: "), |line| format!("{name}:{line}: "));
            failure.message = format!(
                "{place}{}; {} stored{complete}",
                failure.message,
                count(tally.stored, "entry", "entries")
            );
            Err(failure.into())
        }
    }
}
