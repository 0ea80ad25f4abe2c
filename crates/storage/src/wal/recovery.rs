//! Opening a log: finds the segments, replays them in order, and judges the place where they end.
//! Then it makes the disk agree with the replayed records, and begins a new segment.
//!
//! 1. Every segment is opened and its header checked. Nothing changes on disk before 5.
//! 2. The segments must form a chain: each begins with a record that names the one before. A gap is
//!    damage.
//! 3. Records are handed to the visitor, segment by segment, as long as each segment ends where the
//!    next states it. If a segment names a next one, that one must follow, or a segment that an
//!    earlier opening put there.
//! 4. Where that ends, [`super::tail`] tells a torn tail from damage, which is refused.
//! 5. The next segment is made, with a number above all that were ever used: positions of lost
//!    records never come back.
//! 6. Unfinished files are removed, and so are the segments beyond the end. The newest segment goes
//!    first, each one durably before the next.
//! 7. The replayed records are made durable, because the visitor has seen them. Records that no
//!    other vouches for are written once more. A sync may have failed before the process ended.
//!    Then the system reads such records back, though the disk does not have them, and no later
//!    sync writes them.
//! 8. The new segment begins: a record, synced, states where the one before ends. From then on, all
//!    replayed records are vouched for.
//! 9. The last replayed segment is cut there. That only gives back the space: its end is stated
//!    already.
//!
//! **A second crash** at any point leaves a log that opens to the same records. After 5, there is
//! one more empty segment, removed like the others. Within 6, there are fewer segments to remove,
//! without a gap. Before 8 is synced, the new segment counts as empty. After it, the end of the old
//! one is stated and durable, cut or not. Recovered segments are never appended to.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::callbacks::Callbacks;
use super::commit::{CommitTurn, Turnstile};
use super::error::{Error, Result};
use super::files::{salt, small_bytes};
use super::owners::Owners;
use super::record::{KIND_BEGIN, KIND_MARK, KIND_NEXT, RecordHeader, SegmentLink};
use super::segment::{
    SEGMENT_HEADER_BYTES, Segment, TEMPORARY_SUFFIX, segment_name, segment_number,
};
use super::state::{Shared, State};
use super::status::Counts;
use super::sync::{Condvar, Mutex};
use super::tail::{ReplayEnd, judge, promise};
use super::window::Window;
use super::{Kind, Level, Options, Owner, Position, RecordRef};
use crate::util::fs::{FileSystem, Operation, write_again};

/// The findings of an opening.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Records that were handed to the visitor.
    pub records: u64,
    /// Bytes of their bodies.
    pub body_bytes: u64,
    /// Segments that were replayed.
    pub segments: usize,
    /// The records of each owner.
    pub owners: Vec<OwnerSummary>,
    /// The torn tail that was cut, if the log did not end cleanly.
    pub torn: Option<TornTail>,
}

/// The records of one owner in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerSummary {
    /// The owner.
    pub owner: Owner,
    /// Number of its records.
    pub records: u64,
    /// Bytes of their bodies.
    pub body_bytes: u64,
    /// Position of the first record.
    pub first: Position,
    /// Position of the last record.
    pub last: Position,
}

/// The end of a log that a crash has torn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The segment that was cut.
    pub file: PathBuf,
    /// The offset of the cut.
    pub offset: u64,
    /// The reason why there is no record.
    pub reason: String,
}

/// A segment as it was found.
struct DiscoveredSegment {
    segment: Segment,
    /// The link in its first record, or the reason why there is none. Then the segment was never
    /// used, or its beginning is torn.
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
    /// Returns the highest number that was ever used.
    fn newest(&self) -> u32 {
        let temporary = self.temporary.iter().filter_map(|name| number_held(name));
        let found = self.found.iter().map(|found| found.segment.number);
        found.chain(temporary).max().unwrap_or(0)
    }
}

/// The state of a replay.
#[derive(Debug, Default)]
struct ReplayState {
    /// Number of segments with records, and the end of the last of these.
    kept: usize,
    end: u32,
    stop: ReplayEnd,
    /// True if there are only zeros and segments without records beyond the stop.
    clean: bool,
    /// The highest place that a record vouches for.
    vouched: Position,
    summaries: BTreeMap<Owner, OwnerSummary>,
    last: Position,
    /// The segment that the log goes on in, according to the last record.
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

/// Reads and judges the log in `dir` as an opening would, and changes nothing.
pub(super) fn inspect<E: From<Error>>(
    fs: &dyn FileSystem,
    dir: &Path,
    mut visit: impl FnMut(RecordRef<'_>) -> Result<(), E>,
) -> Result<Recovery, E> {
    let (files, replayed) = read(fs, dir, &mut visit)?;
    Ok(replayed.report(&files.found))
}

/// Steps 1 to 4.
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
    judge(&beyond, &replayed.stop)?;
    Ok((files, replayed))
}

/// Step 1.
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
    // The record is sound by its checksum: no crash makes that.
    let detail = "the first record does not say what comes before";
    begin.map(Ok).ok_or_else(|| Error::corruption(&segment.path, SEGMENT_HEADER_BYTES, detail))
}

/// Does step 2. Names are durable before they are used. Segments are removed in order, from the
/// front and from the back. So a gap before a segment that was used is damage.
fn check_chain(found: &[DiscoveredSegment]) -> Result<()> {
    for pair in found.windows(2) {
        let Ok(begin) = &pair[1].begin else { continue };
        if begin.previous != pair[0].segment.number {
            let [previous, before] = [begin.previous, pair[0].segment.number].map(segment_name);
            let detail =
                format!("this segment follows {previous}, which is missing; before it is {before}");
            let path = &pair[1].segment.path;
            return Err(Error::corruption(path, SEGMENT_HEADER_BYTES, detail));
        }
    }
    Ok(())
}

/// Step 3.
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
                let detail = "the next segment says that this one ends here, but a record follows";
                return Err(Error::corruption(&segment.path, stated, detail).into());
            }
            Some(stated) => {
                check_size(segment)?;
                let reason = &mut replayed.stop.reason;
                *reason = format!("{reason}, where records up to offset {stated} should be");
                replayed.clean = false;
                break;
            }
            None => {
                // If there is a next segment, whose beginning is not sound, that one is to blame.
                check_size(segment)
                    .or_else(|error| next.map_or(Err(error), |next| Err(unsound(next))))?;
                if !window.is_zero_from(end)? {
                    replayed.clean = false;
                    break;
                }
            }
        }
    }
    Ok(replayed)
}

/// Checks that the segment which the last one names as the next is there, or that an opening gave
/// it up.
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
    // An opening without room for another segment leaves such a file.
    let is_held =
        || temporary.iter().filter_map(|name| number_held(name)).any(|number| number >= next);
    if is_there || is_held() {
        return Ok(());
    }
    let detail = format!("this segment is missing, segment {last} says that the log goes on in it");
    Err(Error::corruption(&dir.join(segment_name(next)), 0, detail))
}

/// Returns the number that a file under a temporary name keeps.
fn number_held(name: &str) -> Option<u32> {
    name.strip_suffix(TEMPORARY_SUFFIX).and_then(segment_number)
}

/// Checks the size of a file: it is only ever shortened after the next one has stated its end.
fn check_size(segment: &Segment) -> Result<()> {
    let Segment { bytes, made_bytes, path, .. } = segment;
    if bytes >= made_bytes {
        return Ok(());
    }
    let detail = format!("the file ends here; it was made with {made_bytes} bytes");
    Err(Error::corruption(path, *bytes, detail))
}

fn unsound(found: &DiscoveredSegment) -> Error {
    let reason = found.begin.as_ref().err().map_or("", String::as_str);
    let detail = format!("{reason}; this segment had begun when the one before it was cut");
    Error::corruption(&found.segment.path, SEGMENT_HEADER_BYTES, detail)
}

/// True if the segments were made and never written to.
fn all_unused(found: &[DiscoveredSegment]) -> Result<bool> {
    for DiscoveredSegment { segment, .. } in found {
        if !Window::new(segment).is_zero_from(SEGMENT_HEADER_BYTES)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Visits the records of one segment. Returns their end, and the reason for it.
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
        replayed.vouched = replayed.vouched.max(promise(&header, body));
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
                "{file} has a record of kind {kind} at offset {offset}, which this program does not know"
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

/// Steps 5 to 9.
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
        .ok_or_else(|| Error::Invalid("the numbers of the segments are used up".to_owned()))?;
    let (bytes, follows) = (small_bytes(&options), replayed.last.segment);
    let ready = match Segment::create(&*fs, &dir, number, salt(&options, number), bytes, follows) {
        Ok(segment) => Some(Arc::new(segment)),
        // The next append reports it, if there is still no room.
        Err(Error::DiskFull { .. }) => None,
        Err(error) => return Err(error),
    };
    let Files { mut found, temporary } = files;
    let recovery = replayed.report(&found);
    // The file that keeps the newest number stays while no other has it.
    let goes = |name: &String| ready.is_some() || number_held(name) != Some(newest);
    for name in temporary.into_iter().filter(goes) {
        remove(&*fs, &dir, &dir.join(name))?;
    }
    let mut beyond = found.split_off(replayed.kept);
    if ready.is_none() {
        hold_number(&*fs, &dir, beyond.pop())?;
    }
    // Goes from the back, so that there is never a gap in front of a segment that was used.
    while let Some(DiscoveredSegment { segment, .. }) = beyond.pop() {
        remove(&*fs, &dir, &segment.path)?;
    }
    let mut segments = BTreeMap::new();
    for DiscoveredSegment { segment, .. } in found {
        // Later records vouch for the segments before, so those were synced.
        if segment.number >= replayed.vouched.segment {
            secure(&*fs, &segment, replayed)?;
        }
        segments.insert(segment.number, Arc::new(segment));
    }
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
        shared.cut(replayed.last.segment, replayed.end)?;
    }
    Ok((shared, recovery))
}

/// Step 7 for one segment.
fn secure(fs: &dyn FileSystem, segment: &Segment, replayed: &ReplayState) -> Result<()> {
    let Segment { number, bytes, path, .. } = segment;
    let is_vouched_in = *number == replayed.vouched.segment;
    let from = if is_vouched_in { replayed.vouched.offset } else { SEGMENT_HEADER_BYTES };
    let to = if *number == replayed.last.segment { replayed.end } else { *bytes };
    let file = fs.open_write(path).map_err(|error| Error::io(Operation::Open, path, error))?;
    let secured = write_again(&*file, from.into(), to.into());
    secured.map_err(|(operation, error)| Error::io(operation, path, error))
}

/// Does step 6 for one file.
fn remove(fs: &dyn FileSystem, dir: &Path, path: &Path) -> Result<()> {
    fs.remove(path).map_err(|error| Error::io(Operation::Remove, path, error))?;
    fs.sync_dir(dir).map_err(|error| Error::io(Operation::SyncDir, dir, error))
}

/// Keeps the newest number used if there was no room for the next segment. The newest segment that
/// is to go becomes an empty file under a temporary name. The next opening counts and removes it.
fn hold_number(fs: &dyn FileSystem, dir: &Path, newest: Option<DiscoveredSegment>) -> Result<()> {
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
    /// Does step 9: cuts the segment `number` at its end, `end`.
    fn cut(&self, number: u32, end: u32) -> Result<()> {
        let mut state = self.state.lock();
        let Some(segment) = state.segments.get(&number).filter(|segment| segment.bytes > end)
        else {
            return Ok(());
        };
        let Segment { salt, made_bytes, follows, ref path, .. } = **segment;
        let file =
            self.fs.open_write(path).map_err(|error| Error::io(Operation::Open, path, error))?;
        let cut = file.truncate(u64::from(end));
        cut.map_err(|error| Error::io(Operation::Truncate, path, error))?;
        let path = path.clone();
        let segment = Segment { number, salt, bytes: end, made_bytes, follows, path, file };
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
        sync_asked: None,
        peers: 0,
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
