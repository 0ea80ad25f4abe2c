//! WAL recovery. Finds the segments, replays them in order and classifies the end of the log. It
//! then makes the disk match the replayed records, and starts a new segment.
//!
//! 1. Open every segment and check its header. Nothing on disk changes before step 5.
//! 2. Check that the segments form a chain, in which each segment's first record names its
//!    predecessor. A gap is corruption.
//! 3. Replay the records to the visitor, segment by segment, as long as each segment ends where its
//!    successor says. If a segment names a successor, then either that successor or a replacement
//!    from an earlier recovery must exist.
//! 4. Where replay stops, [`super::tail`] distinguishes a torn tail from corruption. Corruption
//!    fails the open.
//! 5. Create the next segment with a number higher than any used before, so that the positions of
//!    lost records are never reused.
//! 6. Remove temporary files and the segments beyond the end of the log. Segments are removed
//!    newest first, each durably before the next.
//! 7. Make the replayed records durable, because the visitor has seen them. Records above the
//!    highest sync watermark are rewritten, because a sync may have failed before the process
//!    exited. The kernel would then serve them from the page cache although they are not on disk,
//!    and no later sync would write them.
//! 8. Start the new segment with a synced link record that states where the previous segment ends.
//!    Its watermark covers all replayed records.
//! 9. Truncate the last replayed segment at that end. This only reclaims space.
//!
//! If the disk is too full for step 5, recovery frees the preallocated space after step 7, and then
//! creates a segment that fits (`full_disk.rs`).
//!
//! **A second crash** at any point leaves a log that recovers to the same records. After step 5,
//! there is one more empty segment, which is removed like the others. During step 6, there are
//! fewer segments to remove, and no gap. Until step 8 is synced, the new segment counts as empty.
//! Afterwards, the old segment's end is durably recorded, whether or not it was truncated.
//! Recovered segments are never appended to.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::callbacks::Callbacks;
use super::commit::{CommitTurn, Turnstile};
use super::error::{Error, Result};
use super::files::{salt, small_bytes};
use super::full_disk;
use super::owners::Owners;
use super::record::{KIND_BEGIN, KIND_MARK, KIND_NEXT, RecordHeader, SegmentLink};
use super::segment::{
    SEGMENT_HEADER_BYTES, Segment, TEMPORARY_SUFFIX, segment_name, segment_number,
};
use super::state::{Shared, State};
use super::status::Counts;
use super::sync::{Condvar, Mutex};
use super::tail::{ReplayEnd, check_torn_tail, sync_watermark};
use super::window::Window;
use super::{Kind, Level, Options, Owner, Position, RecordRef};
use crate::util::fs::{FileSystem, Operation, write_again};

/// A summary of what recovery found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The number of records that were replayed to the caller.
    pub records: u64,
    /// The total size of the replayed records' bodies, in bytes.
    pub body_bytes: u64,
    /// The number of segments that were replayed.
    pub segments: usize,
    /// A summary of the replayed records for each owner (an engine or Raft group).
    pub owners: Vec<OwnerSummary>,
    /// The torn tail that was truncated, if the log did not end cleanly.
    pub torn: Option<TornTail>,
}

/// The records of one owner in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerSummary {
    /// The engine or Raft group that appended the records.
    pub owner: Owner,
    /// The number of records that this owner has in the log.
    pub records: u64,
    /// The total size of this owner's record bodies, in bytes.
    pub body_bytes: u64,
    /// Position of the first record.
    pub first: Position,
    /// Position of the last record.
    pub last: Position,
}

/// A torn tail: incompletely written data that a crash left at the end of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The segment with the torn tail.
    pub file: PathBuf,
    /// The offset where the torn tail starts.
    pub offset: u64,
    /// Why the data at that offset is not a valid record.
    pub reason: String,
}

/// A segment found on disk during recovery.
struct DiscoveredSegment {
    segment: Segment,
    /// The link to the previous segment, read from this segment's first record. If that record is
    /// invalid, because the segment was never used or its start is torn, this holds the error.
    begin: Result<SegmentLink, String>,
}

/// The log's files in the directory.
struct Files {
    /// The segments, ordered by number.
    found: Vec<DiscoveredSegment>,
    /// Names of unfinished files.
    temporary: Vec<String>,
}

impl Files {
    /// Returns the highest segment number that was ever used.
    fn newest(&self) -> u32 {
        let temporary = self.temporary.iter().filter_map(|name| reserved_number(name));
        let found = self.found.iter().map(|found| found.segment.number);
        found.chain(temporary).max().unwrap_or(0)
    }
}

/// The state of a replay.
#[derive(Debug, Default)]
struct ReplayState {
    /// The number of segments that contain records. `end` is the offset at which the records of the
    /// last such segment end.
    kept: usize,
    end: u32,
    stop: ReplayEnd,
    /// True if only zeros and empty segments follow the point where replay stopped.
    clean: bool,
    /// The highest sync watermark in any replayed record.
    watermark: Position,
    summaries: BTreeMap<Owner, OwnerSummary>,
    last: Position,
    /// The successor segment's number, if the last replayed record is a `KIND_NEXT` link.
    next: Option<u32>,
}

/// Opens the log in `dir`, which is locked.
pub(super) fn recover<E: From<Error>>(
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    options: Options,
    mut visit: impl FnMut(RecordRef<'_>) -> Result<(), E>,
) -> Result<(Shared, Recovery), E> {
    let (files, replayed) = read(&*fs, &dir, &mut visit)?;
    Ok(repair(fs, dir, options, files, &replayed)?)
}

/// Replays and checks the log in `dir` like recovery does, but read-only.
pub(super) fn inspect<E: From<Error>>(
    fs: &dyn FileSystem,
    dir: &Path,
    mut visit: impl FnMut(RecordRef<'_>) -> Result<(), E>,
) -> Result<Recovery, E> {
    let (files, replayed) = read(fs, dir, &mut visit)?;
    Ok(replayed.report(&files.found))
}

/// Steps 1 to 4 of recovery: reads and checks the log without modifying it.
fn read<E: From<Error>>(
    fs: &dyn FileSystem,
    dir: &Path,
    visit: &mut impl FnMut(RecordRef<'_>) -> Result<(), E>,
) -> Result<(Files, ReplayState), E> {
    let files = find_files(fs, dir)?;
    let found = &files.found;
    check_chain(found)?;
    let replayed = replay(found, visit)?;
    check_next(dir, found, &files.temporary, &replayed)?;
    let beyond = found.iter().map(|found| &found.segment);
    let beyond: Vec<&Segment> =
        beyond.filter(|segment| segment.number >= replayed.stop.position.segment).collect();
    check_torn_tail(&beyond, &replayed.stop)?;
    Ok((files, replayed))
}

/// Step 1: lists the directory, opens every segment and checks its header.
fn find_files(fs: &dyn FileSystem, dir: &Path) -> Result<Files> {
    let names = fs.list(dir).map_err(|error| Error::io(Operation::List, dir, error))?;
    let mut found = BTreeMap::new();
    let mut temporary = Vec::new();
    for name in names {
        let path = dir.join(&name);
        if name.ends_with(TEMPORARY_SUFFIX) {
            temporary.push(name);
        } else if let Some(number) = segment_number(&name) {
            let segment = Segment::open(fs, &path, number)?;
            let begin = read_begin(&segment)?;
            found.insert(number, DiscoveredSegment { segment, begin });
        }
    }
    Ok(Files { found: found.into_values().collect(), temporary })
}

fn read_begin(segment: &Segment) -> Result<Result<SegmentLink, String>> {
    let mut window = Window::new(segment);
    let begin = match window.record(SEGMENT_HEADER_BYTES)? {
        Ok((header, body)) if header.kind == KIND_BEGIN => SegmentLink::decode(body),
        Ok(_) => None,
        Err(reason) => return Ok(Err(reason)),
    };
    // The checksum is valid, so this cannot be a torn write.
    let detail = "the first record is not a link to the previous segment";
    begin.map(Ok).ok_or_else(|| Error::corruption(&segment.path, SEGMENT_HEADER_BYTES, detail))
}

/// Step 2: checks that the segments form a chain. A gap before a segment with records is
/// corruption, because a segment's name is durable before the segment is used, and segments are
/// only removed in order from either end of the log.
fn check_chain(found: &[DiscoveredSegment]) -> Result<()> {
    for pair in found.windows(2) {
        let Ok(begin) = &pair[1].begin else { continue };
        if begin.previous != pair[0].segment.number {
            let [previous, before] = [begin.previous, pair[0].segment.number].map(segment_name);
            let detail =
                format!("the previous segment {previous} is missing; found {before} instead");
            let path = &pair[1].segment.path;
            return Err(Error::corruption(path, SEGMENT_HEADER_BYTES, detail));
        }
    }
    Ok(())
}

/// Step 3: replays the records of all segments to the visitor.
fn replay<E: From<Error>>(
    found: &[DiscoveredSegment],
    visit: &mut impl FnMut(RecordRef<'_>) -> Result<(), E>,
) -> Result<ReplayState, E> {
    let mut replayed = ReplayState { clean: true, ..ReplayState::default() };
    for (index, DiscoveredSegment { segment, begin }) in found.iter().enumerate() {
        let at = |offset| Position::new(segment.number, offset);
        let mut window = Window::new(segment);
        if let Err(reason) = begin {
            replayed.stop =
                ReplayEnd { position: at(SEGMENT_HEADER_BYTES), reason: reason.clone() };
            check_size(segment)?;
            replayed.clean &= all_unused(&found[index..])?;
            break;
        }

        let (end, reason) = replay_segment(&mut window, segment, &mut replayed, visit)?;
        (replayed.kept, replayed.end) = (index + 1, end);
        replayed.stop = ReplayEnd { position: at(end), reason };

        let next = found.get(index + 1);
        let stated = next.and_then(|next| next.begin.as_ref().ok()).map(|begin| begin.previous_end);
        match stated {
            Some(stated) if stated == end => {}
            Some(stated) if stated < end => {
                let detail = "this segment has a record beyond the end offset that the next segment stores for it";
                return Err(Error::corruption(&segment.path, stated, detail).into());
            }
            Some(stated) => {
                check_size(segment)?;
                let reason = &mut replayed.stop.reason;
                *reason = format!("{reason}, but records should extend to offset {stated}");
                replayed.clean = false;
                break;
            }
            None => {
                // If this segment is truncated and the next segment's first record is invalid,
                // report the next segment as the corrupt file.
                check_size(segment).or_else(|error| {
                    next.map_or(Err(error), |next| Err(invalid_link_error(next)))
                })?;
                if !segment.is_unused_from(end)? {
                    replayed.clean = false;
                    break;
                }
            }
        }
    }
    Ok(replayed)
}

/// If the last replayed record names a successor segment, checks that the successor either exists
/// or was discarded by an earlier recovery.
fn check_next(
    dir: &Path,
    found: &[DiscoveredSegment],
    temporary: &[String],
    replayed: &ReplayState,
) -> Result<()> {
    let Some(next) = replayed.next else { return Ok(()) };
    let last = replayed.last.segment;
    let is_there = found.iter().any(|found| {
        let Segment { number, follows, .. } = found.segment;
        number == next || follows == last
    });
    // If an earlier recovery had no disk space for a new segment, it left a temporary file that
    // reserves the discarded segment's number (see `reserve_number`).
    let is_held =
        || temporary.iter().filter_map(|name| reserved_number(name)).any(|number| number >= next);
    if is_there || is_held() {
        return Ok(());
    }
    let detail = format!("this segment is missing, but segment {last} names it as its successor");
    Err(Error::corruption(&dir.join(segment_name(next)), 0, detail))
}

/// Parses the segment number from the name of a temporary file. Such a file prevents its segment
/// number from being reused.
fn reserved_number(name: &str) -> Option<u32> {
    name.strip_suffix(TEMPORARY_SUFFIX).and_then(segment_number)
}

/// Checks that the segment file is not shorter than its initial size. The log only truncates a
/// segment after the segment's end offset has been stored in the next segment.
fn check_size(segment: &Segment) -> Result<()> {
    let Segment { bytes, initial_bytes: made_bytes, path, .. } = segment;
    if bytes >= made_bytes {
        return Ok(());
    }
    let detail = format!("the file is truncated; it was created with {made_bytes} bytes");
    Err(Error::corruption(path, *bytes, detail))
}

fn invalid_link_error(found: &DiscoveredSegment) -> Error {
    let reason = found.begin.as_ref().err().map_or("", String::as_str);
    let detail = format!(
        "{reason}; this segment must have been in use, because the previous one was truncated"
    );
    Error::corruption(&found.segment.path, SEGMENT_HEADER_BYTES, detail)
}

/// True if the segments were preallocated but never written to.
fn all_unused(found: &[DiscoveredSegment]) -> Result<bool> {
    for DiscoveredSegment { segment, .. } in found {
        if !segment.is_unused_from(SEGMENT_HEADER_BYTES)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Replays the records of one segment. Returns the offset where replay stopped, and the reason.
fn replay_segment<E: From<Error>>(
    window: &mut Window<'_>,
    segment: &Segment,
    replayed: &mut ReplayState,
    visit: &mut impl FnMut(RecordRef<'_>) -> Result<(), E>,
) -> Result<(u32, String), E> {
    let mut offset = SEGMENT_HEADER_BYTES;
    loop {
        let (header, body) = match window.record(offset)? {
            Ok(record) => record,
            Err(reason) => return Ok((offset, reason)),
        };

        let position = Position::new(segment.number, offset);
        replayed.watermark = replayed.watermark.max(sync_watermark(&header, body));
        replayed.last = position;
        replayed.next = None;

        if header.kind >= Kind::FIRST {
            replayed.count(&header, position);
            let RecordHeader { owner, kind, .. } = header;
            visit(RecordRef { position, owner, kind, body })?;
        } else if header.kind == KIND_NEXT {
            replayed.next = body.try_into().ok().map(u32::from_le_bytes);
        } else if ![KIND_BEGIN, KIND_MARK].contains(&header.kind) {
            let (file, kind) = (segment.path.display(), header.kind.0);
            return Err(Error::Invalid(format!(
                "{file} has a record of kind {kind} at offset {offset}, which this release does not support"
            ))
            .into());
        }
        offset += header.record_bytes();
    }
}

impl ReplayState {
    fn count(&mut self, header: &RecordHeader, position: Position) {
        let owner = header.owner;
        let fresh =
            OwnerSummary { owner, records: 0, body_bytes: 0, first: position, last: position };
        let summary = self.summaries.entry(owner).or_insert(fresh);
        summary.records += 1;
        summary.body_bytes += u64::from(header.body_bytes);
        summary.last = position;
    }

    fn report(&self, segments: &[DiscoveredSegment]) -> Recovery {
        let owners: Vec<_> = self.summaries.values().copied().collect();
        let torn = || {
            let ReplayEnd { position, reason } = &self.stop;
            let here = segments.iter().find(|found| found.segment.number == position.segment)?;
            let (file, offset) = (here.segment.path.clone(), u64::from(position.offset));
            Some(TornTail { file, offset, reason: reason.clone() })
        };
        Recovery {
            records: owners.iter().map(|owner| owner.records).sum(),
            body_bytes: owners.iter().map(|owner| owner.body_bytes).sum(),
            segments: self.kept,
            owners,
            torn: if self.clean { None } else { torn() },
        }
    }
}

/// Steps 5 to 9: makes the files on disk match the replayed records, and starts a new segment.
fn repair(
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    options: Options,
    files: Files,
    replayed: &ReplayState,
) -> Result<(Shared, Recovery)> {
    let newest = files.newest();
    let number = newest
        .checked_add(1)
        .ok_or_else(|| Error::Invalid("the log has run out of segment numbers".to_owned()))?;
    let (bytes, follows) = (small_bytes(&options), replayed.last.segment);
    let ready = match Segment::create(&*fs, &dir, number, salt(&options, number), bytes, follows) {
        Ok(segment) => Some(Arc::new(segment)),
        Err(Error::DiskFull { .. }) => None,
        Err(error) => return Err(error),
    };

    let Files { mut found, temporary } = files;
    let recovery = replayed.report(&found);
    // If no new segment was created, keep the temporary file that reserves the highest segment
    // number.
    let goes = |name: &String| ready.is_some() || reserved_number(name) != Some(newest);
    for name in temporary.into_iter().filter(goes) {
        remove(&*fs, &dir, &dir.join(name))?;
    }

    let mut beyond = found.split_off(replayed.kept);
    if ready.is_none() {
        reserve_number(&*fs, &dir, beyond.pop())?;
    }
    // Remove the newest segment first, so that a crash never leaves a gap before a used segment.
    while let Some(DiscoveredSegment { segment, .. }) = beyond.pop() {
        remove(&*fs, &dir, &segment.path)?;
    }

    let mut segments = BTreeMap::new();
    for DiscoveredSegment { segment, .. } in found {
        // Segments below the highest sync watermark are known to be durable already.
        if segment.number >= replayed.watermark.segment {
            make_durable(&*fs, &segment, replayed)?;
        }
        segments.insert(segment.number, Arc::new(segment));
    }

    let last = segments.get(&replayed.last.segment).map(|segment| (&**segment, replayed.end));
    let ready = match ready {
        None => full_disk::create_segment(&*fs, &dir, &options, number, last)?.map(Arc::new),
        ready => ready,
    };

    let next_number = number + u32::from(ready.is_some());
    let state = recovered_state(segments, ready, next_number, replayed);
    let shared = Shared {
        fs,
        dir,
        options,
        files: Mutex::new(()),
        growing: Mutex::new(()),
        state: Mutex::new(state),
        writes: Turnstile::default(),
        syncs: Turnstile::default(),
        callbacks_due: Condvar::default(),
        callbacks_called: Condvar::default(),
        files_due: Condvar::default(),
    };

    let rolled = shared.state.lock().roll(0);
    if rolled {
        shared.barrier(Level::Sync)?;
        shared.truncate_segment(replayed.last.segment, replayed.end)?;
    }
    Ok((shared, recovery))
}

/// Step 7: makes the replayed records of one segment durable.
fn make_durable(fs: &dyn FileSystem, segment: &Segment, replayed: &ReplayState) -> Result<()> {
    let Segment { number, bytes, path, .. } = segment;
    let contains_watermark = *number == replayed.watermark.segment;
    let from = if contains_watermark { replayed.watermark.offset } else { SEGMENT_HEADER_BYTES };
    let to = if *number == replayed.last.segment { replayed.end } else { *bytes };
    let file = fs.open_write(path).map_err(|error| Error::io(Operation::Open, path, error))?;
    let secured = write_again(&*file, from.into(), to.into());
    secured.map_err(|(operation, error)| Error::io(operation, path, error))
}

/// Step 6: durably removes one file.
fn remove(fs: &dyn FileSystem, dir: &Path, path: &Path) -> Result<()> {
    fs.remove(path).map_err(|error| Error::io(Operation::Remove, path, error))?;
    fs.sync_dir(dir).map_err(|error| Error::io(Operation::SyncDir, dir, error))
}

/// Prevents reuse of the highest segment number when the disk is too full to create a new segment.
/// Turns the newest discarded segment into an empty temporary file. The next recovery reads the
/// number from that file's name, and then removes the file.
fn reserve_number(
    fs: &dyn FileSystem,
    dir: &Path,
    newest: Option<DiscoveredSegment>,
) -> Result<()> {
    let Some(DiscoveredSegment { segment, .. }) = newest else { return Ok(()) };
    let path = &segment.path;
    let holder = dir.join(format!("{}{TEMPORARY_SUFFIX}", segment_name(segment.number)));
    fs.rename(path, &holder).map_err(|error| Error::io(Operation::Rename, path, error))?;
    fs.sync_dir(dir).map_err(|error| Error::io(Operation::SyncDir, dir, error))?;
    let file =
        fs.open_write(&holder).map_err(|error| Error::io(Operation::Open, &holder, error))?;
    file.truncate(0).map_err(|error| Error::io(Operation::Truncate, &holder, error))
}

impl Shared {
    /// Step 9: truncates segment `number` to `end`.
    fn truncate_segment(&self, number: u32, end: u32) -> Result<()> {
        let mut state = self.state.lock();
        let Some(segment) = state.segments.get(&number).filter(|segment| segment.bytes > end)
        else {
            return Ok(());
        };
        let Segment { salt, initial_bytes: made_bytes, follows, ref path, .. } = **segment;
        let file =
            self.fs.open_write(path).map_err(|error| Error::io(Operation::Open, path, error))?;
        let cut = file.truncate(u64::from(end));
        cut.map_err(|error| Error::io(Operation::Truncate, path, error))?;
        let path = path.clone();
        let segment =
            Segment { number, salt, bytes: end, initial_bytes: made_bytes, follows, path, file };
        state.segments.insert(number, Arc::new(segment));
        Ok(())
    }
}

fn recovered_state(
    segments: BTreeMap<u32, Arc<Segment>>,
    ready: Option<Arc<Segment>>,
    next_number: u32,
    replayed: &ReplayState,
) -> State {
    let mut owners = Owners::default();
    for summary in replayed.summaries.values() {
        owners.appended(summary.owner, summary.first);
        owners.appended(summary.owner, summary.last);
    }

    let (previous, end) = (replayed.last.segment, replayed.end);
    let link = SegmentLink { previous, previous_end: end, previous_synced: end };
    let end = Position::new(previous, end);
    State {
        active: None,
        ready,
        next_number,
        link,
        segments,
        owners,
        end,
        last: replayed.last,
        written: end,
        synced: end,
        chunks: Vec::new(),
        chunk_bytes: 0,
        spares: Vec::new(),
        dirty: Vec::new(),
        writing: CommitTurn::default(),
        syncing: CommitTurn::default(),
        sync_requests: 0,
        last_sync_request_segment: None,
        expected_requests: 0,
        last_sync: Duration::ZERO,
        callbacks: Callbacks::default(),
        poison: None,
        removal: None,
        closed: false,
        stopping: false,
        files_work: true,
        counts: Counts::default(),
    }
}
