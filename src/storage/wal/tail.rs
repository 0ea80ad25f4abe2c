//! Distinguishes a torn tail from corruption, at the position where replay stops.
//!
//! After a power loss, the unsynced end of the log may be torn, have holes or be missing, and later
//! records may have survived. None of that data was acknowledged as durable, so all of it is
//! truncated. But if *any* later record was appended after a sync had covered the stop position,
//! then the data there was once valid, and an acknowledged record is corrupt.
//!
//! Every record has a sync watermark, which states how far the log was synced when the record was
//! appended. The search therefore scans the rest of this segment and all later segments in 8-byte
//! steps, for a valid record whose watermark is beyond the stop position.
//!
//! User values cannot imitate a valid record, because users do not know the salt. They could slow
//! down the search with bytes that resemble the headers of long records, so the work is capped, and
//! recovery fails if it reaches the cap.

use super::Position;
use super::error::{Error, Result};
use super::record::{ALIGNMENT, KIND_BEGIN, RECORD_HEADER_BYTES, RecordHeader, SegmentLink};
use super::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::window::Window;

/// Maximum number of bytes to checksum while searching for valid records beyond the point where
/// replay stopped. Checksumming this much takes about a second. Tests use a small limit so that
/// they can reach it.
const CHECKED_BYTES_MAX: u64 = if cfg!(test) { 1 << 20 } else { 4 << 30 };

/// Where replay stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ReplayEnd {
    pub(super) position: Position,
    /// Why the data at that position is not a valid record.
    pub(super) reason: String,
}

/// Checks that replay stopped at a torn write and not at corruption: no later record may show that
/// the data at or beyond `stop` had been synced. `segments` contains the segment in which replay
/// stopped, and all later segments.
pub(super) fn check_torn_tail(segments: &[&Segment], stop: &ReplayEnd) -> Result<()> {
    let mut search = Search { stop, checked_bytes: 0 };
    for &segment in segments {
        let from = if segment.number == stop.position.segment {
            stop.position.offset + ALIGNMENT
        } else {
            SEGMENT_HEADER_BYTES
        };
        let proof = search.find_proof(segment, from).map_err(|error| match error {
            SearchResult::Failed(error) => error,
            SearchResult::TooLong => search.corruption_error(
                segments,
                "cannot distinguish a torn tail from corruption: search limit reached",
            ),
        })?;

        if let Some(proof) = proof {
            let file = segment.path.display();
            let detail = format!(
                "the record at offset {proof} of {file} shows that the invalid data had been synced, so this is corruption and not a torn write"
            );
            return Err(search.corruption_error(segments, &detail));
        }
    }
    Ok(())
}

/// Returns a valid record's sync watermark: the position up to which the log was known to be
/// durable.
pub(super) fn sync_watermark(header: &RecordHeader, body: &[u8]) -> Position {
    let own = match header.synced_upto {
        0 => Position::BEGINNING,
        upto => Position::new(header.segment, upto),
    };
    let begin = (header.kind == KIND_BEGIN).then(|| SegmentLink::decode(body)).flatten();
    let before = begin.filter(|begin| begin.previous_synced > 0);
    own.max(
        before.map_or(Position::BEGINNING, |begin| {
            Position::new(begin.previous, begin.previous_synced)
        }),
    )
}

struct Search<'a> {
    stop: &'a ReplayEnd,
    checked_bytes: u64,
}

enum SearchResult {
    Failed(Error),
    TooLong,
}

impl From<Error> for SearchResult {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Search<'_> {
    /// Searches `segment`, starting at offset `from`, for a record which proves that the log had
    /// been synced beyond the point where replay stopped. Returns that record's offset.
    fn find_proof(&mut self, segment: &Segment, from: u32) -> Result<Option<u32>, SearchResult> {
        let mut window = Window::new(segment);
        let mut offset = from;
        loop {
            let head = window.bytes(offset, RECORD_HEADER_BYTES)?;
            if head.len() < RECORD_HEADER_BYTES as usize {
                return Ok(None);
            }
            let mut step = ALIGNMENT;
            // A cheap check of the segment number rejects most offsets.
            if head[8..12] == segment.number.to_le_bytes()
                && let Ok((header, body)) = self.candidate(&mut window, segment, offset)?
            {
                if sync_watermark(&header, body) > self.stop.position {
                    return Ok(Some(offset));
                }
                step = header.record_bytes();
            }
            offset = offset.saturating_add(step);
        }
    }

    fn candidate<'w>(
        &mut self,
        window: &'w mut Window<'_>,
        segment: &Segment,
        offset: u32,
    ) -> Result<Result<(RecordHeader, &'w [u8]), String>, SearchResult> {
        let head = window.bytes(offset, RECORD_HEADER_BYTES)?;
        let header = RecordHeader::plausible(head, segment.number, offset, segment.bytes);
        self.checked_bytes += header.map_or(0, |header| u64::from(header.record_bytes()));
        if self.checked_bytes > CHECKED_BYTES_MAX {
            return Err(SearchResult::TooLong);
        }
        Ok(window.record(offset)?)
    }

    fn corruption_error(&self, segments: &[&Segment], detail: &str) -> Error {
        let ReplayEnd { position, reason } = self.stop;
        let here = segments.iter().find(|segment| segment.number == position.segment);
        let file = here.map_or(std::path::Path::new(""), |segment| segment.path.as_path());
        Error::corruption(file, position.offset, format!("{reason}; {detail}"))
    }
}
