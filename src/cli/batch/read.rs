//! Groups input entries into import requests. Runs on its own thread.

use std::collections::HashMap;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc::Sender;

use super::entry::{self, Content, Entry, EntryFormat};
use super::hints;
use super::objects::{BadLine, Objects};

/// Batch size limits. They are below a node's limits so that several batches can be in flight, and
/// are lowered if a node rejects a batch as too large.
#[derive(Debug)]
pub(super) struct Sizes {
    pub(super) entries: AtomicUsize,
    pub(super) bytes: AtomicUsize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { entries: AtomicUsize::new(1_000), bytes: AtomicUsize::new(1 << 20) }
    }
}

/// A JSON value and its input line number.
#[derive(Debug, Clone)]
pub(super) struct Text {
    pub(super) line: u64,
    pub(super) text: String,
}

/// The payload of one request.
#[derive(Debug)]
pub(super) enum ImportRequest {
    Batch(Batch),
    /// A value of raw bytes, which batches cannot carry.
    Raw {
        line: u64,
        key: String,
        bytes: Bytes,
        ttl: Option<u32>,
    },
}

/// JSON values with distinct keys and the same TTL.
#[derive(Debug, Clone, Default)]
pub(super) struct Batch {
    pub(super) entries: HashMap<String, Text>,
    pub(super) ttl: Option<u32>,
    /// Bytes of keys and values.
    pub(super) bytes: usize,
    /// Number of input entries. Exceeds `entries.len()` if a key was repeated.
    pub(super) lines: u64,
}

/// Reads objects and groups their entries into requests.
pub(super) struct Reader<R> {
    objects: Objects<R>,
    /// Default TTL for entries that do not specify one.
    ttl: Option<u32>,
    sizes: Arc<Sizes>,
    /// The line on which the last object began.
    line: u64,
    batch: Batch,
    /// True if the last range page in the input had a next-page token, so the export is incomplete.
    more: bool,
}

impl<R: Read> Reader<R> {
    pub(super) fn new(input: R, ttl: Option<u32>, sizes: Arc<Sizes>) -> Self {
        let objects = Objects::new(input);
        Self { objects, ttl, sizes, line: 0, batch: Batch::default(), more: false }
    }

    /// Reads until the end of the input, the first invalid object, or the receiver is dropped.
    /// Returns true if the last page in the input had a next-page token.
    pub(super) fn run(mut self, parcels: &Sender<Result<ImportRequest, BadLine>>) -> bool {
        let send = |parcel: Result<ImportRequest, BadLine>| parcels.blocking_send(parcel).is_ok();
        loop {
            let entries = match self.entries() {
                Ok(Some(entries)) => entries,
                ended => {
                    let rest = self.take();
                    let sent = rest.is_none_or(|rest| send(Ok(rest)));
                    if let Err(bad) = ended
                        && sent
                    {
                        send(Err(bad));
                    }
                    return self.more;
                }
            };
            for entry in entries {
                if !self.pack(entry).into_iter().all(|parcel| send(Ok(parcel))) {
                    return false;
                }
            }
        }
    }

    /// Reads the entries of the next object.
    fn entries(&mut self) -> Result<Option<Vec<Entry>>, BadLine> {
        let Some(object) = self.objects.next()? else { return Ok(None) };
        let is_first = self.line == 0;
        self.line = object.line;
        let form = entry::read(object.text.get(), object.in_array)
            .map_err(|wrong| object.bad(wrong.at, &wrong.message))?;
        Ok(Some(match form {
            EntryFormat::Entry(entry) => vec![entry],
            EntryFormat::Page { items, more } => {
                self.more = more;
                items
            }
            EntryFormat::Map(entries) if is_first && self.objects.next()?.is_none() => entries,
            EntryFormat::Map(_) => {
                return Err(object.bad(None, &hints::no_key(object.text.get(), false)));
            }
        }))
    }

    /// Adds an entry to the current batch. Returns the requests that are now ready to send.
    fn pack(&mut self, entry: Entry) -> Vec<ImportRequest> {
        let mut finished = Vec::new();
        let ttl = entry.ttl.or(self.ttl);
        let text = match entry.content {
            Content::Json(text) => text,
            Content::Raw(bytes) => {
                finished.extend(self.take());
                finished.push(ImportRequest::Raw { line: self.line, key: entry.key, bytes, ttl });
                return finished;
            }
        };
        let bytes = entry.key.len() + text.len();
        let entries = self.sizes.entries.load(Ordering::Relaxed);
        let is_full = self.batch.lines >= entries as u64
            || self.batch.bytes + bytes > self.sizes.bytes.load(Ordering::Relaxed);
        if is_full || self.batch.ttl != ttl {
            finished.extend(self.take());
        }
        self.batch.ttl = ttl;
        // If the key is already in the batch, the replaced entry still counts towards the batch
        // size, because the limits apply to the input that was read.
        self.batch.bytes += bytes;
        self.batch.lines += 1;
        self.batch.entries.insert(entry.key, Text { line: self.line, text });
        finished
    }

    fn take(&mut self) -> Option<ImportRequest> {
        let batch = std::mem::take(&mut self.batch);
        (batch.lines > 0).then_some(ImportRequest::Batch(batch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads all of `text`. Returns the number of entries in each request, and the error, if any.
    fn parcels(text: &str, sizes: Sizes) -> (Vec<u64>, Option<BadLine>) {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1_000);
        Reader::new(text.as_bytes(), None, Arc::new(sizes)).run(&sender);
        drop(sender);
        let (mut lines, mut bad) = (Vec::new(), None);
        while let Some(parcel) = receiver.blocking_recv() {
            match parcel {
                Ok(ImportRequest::Batch(batch)) => lines.push(batch.lines),
                Ok(ImportRequest::Raw { .. }) => lines.push(1),
                Err(line) => bad = Some(line),
            }
        }
        (lines, bad)
    }

    #[test]
    fn batches_are_split_by_entry_count_size_and_ttl() {
        let line = |key: u32| format!("{{\"key\":\"{key}\",\"value\":{key}}}\n");
        let five: String = (0..5).map(line).collect();
        let sizes = |entries, bytes| Sizes {
            entries: AtomicUsize::new(entries),
            bytes: AtomicUsize::new(bytes),
        };
        assert_eq!(parcels(&five, sizes(2, 1_000)).0, [2, 2, 1]);
        assert_eq!(parcels(&five, sizes(1_000, 6)).0, [3, 2]);
        let mixed = "\u{feff}{\"key\":\"a\",\"value\":1}\n\n{\"key\":\"b\",\"value\":1,\"ttl\":9}\n{\"key\":\"c\",\"raw\":\"\"}";
        assert_eq!(parcels(mixed, Sizes::default()).0, [1, 1, 1]);
    }

    #[test]
    fn map_is_accepted_only_as_the_sole_object() {
        let map = r#"{"a":"1","b":"{}"}"#;
        assert_eq!(parcels(map, Sizes::default()).0, [2]);
        for records in [format!("{map}\n{map}"), format!("[{map}]")] {
            let (lines, bad) = parcels(&records, Sizes::default());
            let bad = bad.expect("records without keys");
            assert!(lines.is_empty() && bad.message.contains("no \"key\""), "{}", bad.message);
        }
    }

    #[test]
    fn entries_before_an_invalid_line_are_sent() {
        let (lines, bad) = parcels("{\"key\":\"a\",\"value\":1}\noops\n", Sizes::default());
        let bad = bad.expect("the second line");
        assert_eq!((lines, bad.line), (vec![1], 2));
    }
}
