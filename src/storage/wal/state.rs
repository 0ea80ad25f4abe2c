//! The log's in-memory state (positions, write buffer and segments), and the append, read and
//! release operations. Writing and syncing are in `commit.rs`, and segment management is in
//! `files.rs`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::callbacks::Callbacks;
use super::commit::{CommitTurn, Turnstile};
use super::error::{Error, Result};
use super::files::small_bytes;
use super::owners::Owners;
use super::record::{
    ALIGNMENT, BEGIN_RECORD_BYTES, BODY_BYTES_MAX, KIND_BEGIN, KIND_MARK, KIND_NEXT,
    MARK_RECORD_BYTES, OWNER_LOG, RECORD_HEADER_BYTES, RecordHeader, SegmentLink, record_bytes,
};
use super::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::status::{Counts, Status};
use super::sync::{Condvar, Mutex};
use super::{Kind, Level, Options, Owner, Position, Record};
use crate::util::blocking::may_block;
use crate::util::fs::FileSystem;

/// Bodies of at least this size are copied outside the lock, into a separate chunk.
const OWN_CHUNK_BYTES_MIN: usize = 256 << 10;

/// Limits on the size and number of buffers that are kept for reuse.
const SPARE_BYTES_MAX: usize = 4 << 20;
const SPARES_MAX: usize = 2;

/// The state that all threads share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) dir: PathBuf,
    pub(super) options: Options,
    /// Held while segments are created or removed. Acquired before `growing` and `state`.
    pub(super) files: Mutex<()>,
    /// Held while a segment grows. On file systems where growing writes zeros, this prevents two
    /// concurrent grows from overwriting records. Acquired before `state`.
    pub(super) growing: Mutex<()>,
    pub(super) state: Mutex<State>,
    /// Where threads wait for a group commit leader to finish its write or sync.
    pub(super) writes: Turnstile,
    pub(super) syncs: Turnstile,
    /// Wakes the `wal-callbacks` thread when it may have work to do.
    pub(super) callbacks_due: Condvar,
    /// Wakes threads that are blocked on registering a callback, after some callbacks have run.
    pub(super) callbacks_called: Condvar,
    /// Wakes the `wal-files` thread when it may have work to do.
    pub(super) files_due: Condvar,
}

/// The log's mutable state, guarded by [`Shared::state`].
///
/// Invariants: `synced <= written <= end`. The buffer holds `written..end`, except for the part
/// that is being written. `segments` always contains the active segment, and contains earlier
/// segments at least until their records are released.
#[derive(Debug)]
pub(super) struct State {
    /// The active segment, or `None` if none has been started since the log was opened, for example
    /// because the disk is full.
    pub(super) active: Option<Active>,
    /// The next segment, preallocated and empty.
    pub(super) ready: Option<Arc<Segment>>,
    /// The number of the next segment to create.
    pub(super) next_number: u32,
    /// The link to the previous segment, to be written as the first record of the next segment.
    /// Only used while there is no active segment.
    pub(super) link: SegmentLink,
    /// All segments with records.
    pub(super) segments: BTreeMap<u32, Arc<Segment>>,
    pub(super) owners: Owners,

    /// The position of the next record.
    pub(super) end: Position,
    /// The position of the last record, or a position before all records if there is none.
    pub(super) last: Position,
    pub(super) written: Position,
    pub(super) synced: Position,

    /// Chunks that wait to be written, in order.
    pub(super) chunks: Vec<Chunk>,
    /// The total size of the chunks that are waiting to be written or are being written.
    pub(super) chunk_bytes: usize,
    pub(super) spares: Vec<Vec<u8>>,
    /// Segments that were written to since their last sync, in order.
    pub(super) dirty: Vec<Arc<Segment>>,

    pub(super) writing: CommitTurn,
    pub(super) syncing: CommitTurn,
    /// Number of commits and callbacks that the next sync will serve.
    pub(super) sync_requests: u64,
    /// The segment that was active when a sync was last requested.
    pub(super) last_sync_request_segment: Option<u32>,
    /// The expected size of the next group commit: the number of requests that the last sync
    /// served, plus the number that were waiting when it ended. The next field, `last_sync`, is the
    /// duration of the last sync.
    pub(super) expected_requests: u64,
    pub(super) last_sync: Duration,
    pub(super) callbacks: Callbacks,

    pub(super) poison: Option<Error>,
    pub(super) removal: Option<Error>,
    /// True once the close marker has been appended. No record may follow it.
    pub(super) closed: bool,
    /// True once the background threads have been signalled to exit.
    pub(super) stopping: bool,
    /// True if the `wal-files` thread has work to do.
    pub(super) files_work: bool,
    pub(super) counts: Counts,
}

/// The segment that records are appended to.
#[derive(Debug)]
pub(super) struct Active {
    pub(super) segment: Arc<Segment>,
    /// The position at which the previous segment's records end.
    pub(super) previous_end: Position,
}

/// A buffer of consecutive records in one segment.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) segment: Arc<Segment>,
    pub(super) start: u32,
    pub(super) bytes: Vec<u8>,
}

/// A record body that is about to be buffered.
struct Body<'a> {
    parts: &'a [&'a [u8]],
    bytes: u32,
    crc: u32,
    /// For large records, a copy of the whole record with space for its header.
    copy: Option<Vec<u8>>,
}

impl<'a> Body<'a> {
    fn new(parts: &'a [&'a [u8]]) -> Result<Self> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let bytes = u32::try_from(length).ok().filter(|_| length <= BODY_BYTES_MAX);
        let Some(bytes) = bytes else {
            return Err(Error::Invalid(format!(
                "the log record has {length} bytes; at most {BODY_BYTES_MAX} are allowed"
            )));
        };
        let crc = parts.iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part));
        let mut body = Self { parts, bytes, crc, copy: None };
        if length >= OWN_CHUNK_BYTES_MIN {
            let mut copy = Vec::with_capacity(record_bytes(bytes) as usize);
            copy.resize(RECORD_HEADER_BYTES as usize, 0);
            body.copy_to(&mut copy);
            body.copy = Some(copy);
        }
        Ok(body)
    }

    /// Appends body and padding.
    fn copy_to(&self, buffer: &mut Vec<u8>) {
        for part in self.parts {
            buffer.extend_from_slice(part);
        }
        let padding = record_bytes(self.bytes) - RECORD_HEADER_BYTES - self.bytes;
        buffer.resize(buffer.len() + padding as usize, 0);
    }
}

impl Shared {
    pub(super) fn append(&self, owner: Owner, kind: Kind, parts: &[&[u8]]) -> Result<Position> {
        if kind < Kind::FIRST {
            let (kind, first) = (kind.0, Kind::FIRST.0);
            return Err(Error::Invalid(format!(
                "invalid record kind {kind}: kinds below {first} are reserved"
            )));
        }
        let body = Body::new(parts)?;
        let bytes = record_bytes(body.bytes);

        let mut state = self.state.lock();
        loop {
            state.check_not_poisoned()?;
            if !state.buffer_fits(bytes, self.options.buffer_bytes_max) {
                state.counts.buffer_full += 1;
                let last = state.last;
                may_block(|| self.write_through(&mut state, last))?;
            } else if state.active_fits(bytes) {
                break;
            } else if state.roll(bytes) {
                state.files_work = true;
                self.files_due.notify_one();
            } else if !may_block(|| self.extend_active(&mut state, bytes)) {
                state = may_block(|| self.make_segment(state, bytes))?;
                state.counts.segments_late += 1;
            }
        }

        let position = state.push(owner, kind, body);
        state.owners.appended(owner, position);
        state.counts.records += 1;
        state.counts.record_bytes += u64::from(bytes);
        Ok(position)
    }

    pub(super) fn read(&self, position: Position) -> Result<Record> {
        let mut state = self.state.lock();
        let missing = |state: &State| {
            let oldest = state.segments.keys().next().copied().unwrap_or_default();
            let end = state.end;
            Error::Invalid(format!(
                "position {position} is not in the log, which spans from segment {oldest} to position {end}"
            ))
        };
        let aligned = position.offset.is_multiple_of(ALIGNMENT);
        if position >= state.end || !aligned || position.offset < SEGMENT_HEADER_BYTES {
            return Err(missing(&state));
        }
        self.write_through(&mut state, position)?;
        let segment = state.segments.get(&position.segment).cloned();
        let segment = segment.ok_or_else(|| missing(&state))?;
        drop(state);
        let (header, body) = segment.read(position.offset)?;
        Ok(Record { owner: header.owner, kind: header.kind, body })
    }

    pub(super) fn release(&self, owner: Owner, position: Position) {
        let mut state = self.state.lock();
        state.owners.release(owner, position);
        self.after_release(&mut state);
    }

    pub(super) fn release_all(&self, owner: Owner) {
        let mut state = self.state.lock();
        state.owners.release_all(owner);
        self.after_release(&mut state);
    }

    fn after_release(&self, state: &mut State) {
        if state.removable().is_some() || state.can_shrink(small_bytes(&self.options)) {
            state.files_work = true;
            self.files_due.notify_one();
        }
    }

    pub(super) fn status(&self) -> Status {
        let state = self.state.lock();
        let segments = state.segments.values().chain(&state.ready);
        Status {
            segments: state.segments.len(),
            disk_bytes: segments.map(|segment| u64::from(segment.bytes)).sum(),
            buffer_bytes: state.chunk_bytes,
            callbacks: state.callbacks.len(),
            end: state.end,
            written: state.written,
            synced: state.synced,
            oldest: state.owners.oldest(),
            counts: state.counts,
            poison: state.poison.clone(),
            removal: state.removal.clone(),
        }
    }
}

impl State {
    pub(super) fn check_not_poisoned(&self) -> Result<()> {
        self.poison.clone().map_or(Ok(()), Err)
    }

    /// The first position that has not reached `level`.
    pub(super) fn reached(&self, level: Level) -> Position {
        match level {
            Level::Buffered => self.written,
            Level::Sync => self.synced,
        }
    }

    /// Returns the oldest segment, if all of its records have been released.
    pub(super) fn removable(&self) -> Option<Arc<Segment>> {
        let (&number, segment) = self.segments.first_key_value()?;
        // Always keep the newest segment, because the next segment links to its end.
        let newest = *self.segments.keys().next_back()?;
        let needed = self.owners.oldest().map_or(newest, |pin| pin.position.segment);
        (number < needed.min(newest)).then(|| Arc::clone(segment))
    }

    /// Returns the size of the next segment to preallocate.
    pub(super) fn next_segment_bytes(&self, options: &Options) -> u32 {
        let small = small_bytes(options);
        if self.owners.oldest().is_none() {
            return small;
        }
        let all: u64 = self.segments.values().map(|segment| u64::from(segment.bytes)).sum();
        u32::try_from(all).unwrap_or(u32::MAX).clamp(small, options.segment_bytes)
    }

    /// Returns the active segment and a larger size for it, at which a record of the given size
    /// fits. Returns `None` if growing the segment would not make the record fit.
    pub(super) fn extension(&self, bytes: u32, options: &Options) -> Option<(Arc<Segment>, u32)> {
        let segment = &self.active.as_ref()?.segment;
        let larger = segment.bytes.saturating_mul(2).min(options.segment_bytes);
        let needed = self.end.offset.saturating_add(bytes + MARK_RECORD_BYTES);
        (larger > segment.bytes && larger >= needed).then(|| (Arc::clone(segment), larger))
    }

    /// True if no record in the log is still needed, and the active segment exceeds the given size.
    pub(super) fn can_shrink(&self, bytes: u32) -> bool {
        let large = |active: &Active| active.segment.bytes > bytes;
        self.owners.oldest().is_none() && self.active.as_ref().is_some_and(large)
    }

    fn buffer_fits(&self, bytes: u32, bytes_max: usize) -> bool {
        self.chunk_bytes == 0 || self.chunk_bytes + bytes as usize <= bytes_max
    }

    fn active_fits(&self, bytes: u32) -> bool {
        let room = |active: &Active| active.segment.bytes.saturating_sub(self.end.offset);
        self.active.as_ref().is_some_and(|active| room(active) >= bytes + MARK_RECORD_BYTES)
    }

    /// Rolls over to the preallocated segment, if there is one and it fits a record of `bytes`.
    pub(super) fn roll(&mut self, bytes: u32) -> bool {
        let takes = |segment: &mut Arc<Segment>| segment.bytes >= segment_bytes_for(bytes);
        let Some(segment) = self.ready.take_if(takes) else { return false };
        if self.active.is_some() {
            // Append the next segment's number in the space reserved for this segment's final
            // record, so that recovery can detect a missing next segment.
            let next = segment.number.to_le_bytes();
            let body = Body::new(&[&next]).map(|body| self.push(OWNER_LOG, KIND_NEXT, body));
            body.expect("a 4-byte body is within the size limit");
        }
        let begin = self.active.take().map_or(self.link, |active| SegmentLink {
            previous: active.segment.number,
            previous_end: self.end.offset,
            previous_synced: self.synced_upto(&active),
        });
        self.segments.insert(segment.number, Arc::clone(&segment));
        self.end = Position::new(segment.number, SEGMENT_HEADER_BYTES);
        let previous_end = Position::new(begin.previous, begin.previous_end);
        self.active = Some(Active { segment, previous_end });
        let begin = begin.encode();
        let body = Body::new(&[&begin]).map(|body| self.push(OWNER_LOG, KIND_BEGIN, body));
        body.expect("a 12-byte body is within the size limit");
        true
    }

    /// Appends the close marker, using the space that every segment reserves for its final record.
    pub(super) fn push_mark(&mut self) {
        if self.active.is_some() {
            let body = Body::new(&[]).map(|body| self.push(OWNER_LOG, KIND_MARK, body));
            body.expect("an empty body is within the size limit");
        }
    }

    /// Returns the sync watermark (`synced_upto`) for a record that is appended to `active` now.
    fn synced_upto(&self, active: &Active) -> u32 {
        if self.synced.segment == active.segment.number {
            self.synced.offset
        } else if self.synced >= active.previous_end {
            SEGMENT_HEADER_BYTES
        } else {
            0
        }
    }

    /// Buffers a record at position `end`. The active segment must have space for it.
    fn push(&mut self, owner: Owner, kind: Kind, body: Body<'_>) -> Position {
        let active = self.active.as_ref().expect("the caller ensured an active segment");
        let segment = Arc::clone(&active.segment);
        let header = RecordHeader {
            body_bytes: body.bytes,
            segment: segment.number,
            synced_upto: self.synced_upto(active),
            owner,
            kind,
        };

        let bytes = header.record_bytes();
        let position = self.end;
        assert!(
            position.segment == segment.number && position.offset + bytes <= segment.bytes,
            "a write of {bytes} bytes at position {position} must fit in segment {} of {} bytes",
            segment.number,
            segment.bytes
        );

        let header = header.encode(body.crc, segment.salt);
        self.buffer(segment, &header, body);
        self.chunk_bytes += bytes as usize;
        self.end.offset += bytes;
        self.last = position;
        position
    }

    fn buffer(&mut self, segment: Arc<Segment>, header: &[u8], body: Body<'_>) {
        let start = self.end.offset;
        if let Some(mut bytes) = body.copy {
            bytes[..header.len()].copy_from_slice(header);
            self.chunks.push(Chunk { segment, start, bytes });
            return;
        }
        let open = |chunk: &Chunk| {
            chunk.segment.number == segment.number && chunk.bytes.len() < SPARE_BYTES_MAX
        };
        if !self.chunks.last().is_some_and(open) {
            let bytes = self.spares.pop().unwrap_or_default();
            self.chunks.push(Chunk { segment, start, bytes });
        }
        let bytes = &mut self.chunks.last_mut().expect("a chunk is open").bytes;
        bytes.extend_from_slice(header);
        body.copy_to(bytes);
    }

    /// Recycles the buffers of written chunks, and marks their segments as dirty.
    pub(super) fn recycle(&mut self, chunks: Vec<Chunk>) {
        for Chunk { segment, mut bytes, .. } in chunks {
            self.chunk_bytes -= bytes.len();
            if self.dirty.last().is_none_or(|last| last.number != segment.number) {
                self.dirty.push(segment);
            }
            if self.spares.len() < SPARES_MAX && bytes.capacity() <= 2 * SPARE_BYTES_MAX {
                bytes.clear();
                self.spares.push(bytes);
            }
        }
    }
}

/// Returns the smallest segment size that fits a record of `bytes`.
pub(super) const fn segment_bytes_for(bytes: u32) -> u32 {
    SEGMENT_HEADER_BYTES + BEGIN_RECORD_BYTES + bytes + MARK_RECORD_BYTES
}
