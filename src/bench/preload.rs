//! Preloads the keys that the workload expects, using batched writes whose responses are validated.

use std::io::IsTerminal as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::args::{Plan, Transport};
use super::http2::{Connection, Method};
use super::tally::Failure;
use super::wire::{self, Frames, InvalidResponse, Messages};
use super::{Error, system};

/// Batch size limits, well below the server's defaults of 10,000 entries and 8 MiB.
const BATCH_ENTRIES_MAX: u64 = 1_000;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The number of batches in flight. Sending several at once lets the server commit them with one
/// disk sync.
const BATCHES_IN_FLIGHT: usize = 4;

/// The interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Writes the keys with the numbers `0..plan.keys` to the server.
pub(super) fn run(plan: &Plan, messages: &Messages, stop: &AtomicBool) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(system("an event loop"))?;
    runtime.block_on(store(plan, messages, stop))
}

async fn store(plan: &Plan, messages: &Messages, stop: &AtomicBool) -> Result<(), Error> {
    // The HTTP port accepts gRPC too.
    let places =
        if plan.transport == Transport::Rest { &plan.addresses.http } else { &plan.addresses.grpc };
    let connection = Connection::open(&places[0], plan.security.as_ref()).await?;
    let method = connection.method("/kvstore.v1.KvService/BatchPut");
    let entry_bytes = messages.key_bytes() + messages.value_bytes();
    let by_bytes = (BATCH_BYTES_MAX / entry_bytes).max(1) as u64;
    let batch = BATCH_ENTRIES_MAX.min(by_bytes);
    let (mut next, mut stored) = (0, 0);
    let mut calls = FuturesUnordered::new();
    let mut told = Instant::now();
    while stored < plan.keys {
        if stop.load(Ordering::Relaxed) {
            return Err(Error::Server(
                "the benchmark was interrupted before anything was measured".to_owned(),
            ));
        }
        while calls.len() < BATCHES_IN_FLIGHT && next < plan.keys {
            let end = plan.keys.min(next + batch);
            calls.push(put(&method, messages, next..end));
            next = end;
        }
        let Some(done) = calls.next().await else { break };
        stored += done.map_err(|failure| {
            Error::Server(format!("the preload failed after {stored} keys: {failure:?}"))
        })?;
        if told.elapsed() > PROGRESS_INTERVAL && std::io::stderr().is_terminal() {
            told = Instant::now();
            eprint!("\rpreload: {stored} of {} keys", plan.keys);
        }
    }
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K");
    }
    Ok(())
}

/// Writes the keys in `range` with one call, and returns how many were stored.
async fn put(
    method: &Method,
    messages: &Messages,
    range: std::ops::Range<u64>,
) -> Result<u64, Failure> {
    let expected = range.end - range.start;
    let mut entries = BytesMut::new();
    for key in range {
        wire::write_entry(messages, key, &mut entries);
    }
    wire::write_per_shard(&mut entries);
    let mut frame = BytesMut::new();
    wire::write_frame_head(entries.len(), &mut frame);
    frame.unsplit(entries);
    let mut count = Err(InvalidResponse("the batch response has no message"));
    Frames::default().feed(&method.call(Bytes::from(frame)).await?, |message| {
        count = wire::read_count(message);
        Ok(())
    })?;
    match count? {
        count if count == expected => Ok(count),
        _ => Err(Failure::Wrong(InvalidResponse(
            "the server reported the wrong number of stored entries for a preload batch",
        ))),
    }
}
