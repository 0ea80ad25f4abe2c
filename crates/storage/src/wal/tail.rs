//! Tells a torn tail from damage, at the place where replay finds no further record.
//!
//! After a power loss, the unsynced end of a log may be torn, have holes, or be missing. Records
//! beyond it may have survived. None of that was acknowledged as durable, and all of it is cut. But
//! if *anything* beyond the place was written after a sync had covered it, the place was sound
//! once. Then an acknowledged record is damaged.
//!
//! Every record states how far the log was synced when it was written. So the search looks at
//! everything beyond the place, in steps of 8 bytes, in this segment and the later ones. It looks
//! for a sound record that vouches for more than is left.
//!
//! Values of users cannot imitate a sound record, because users do not know the salt. They could
//! make the search slow, with bytes that look like the headers of long records. The search is
//! limited, and refuses then.

use super::Position;
use super::error::{Error, Result};
use super::record::{ALIGNMENT, KIND_BEGIN, RECORD_HEADER_BYTES, RecordHeader, SegmentLink};
use super::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::window::Window;

/// Most bytes of candidates whose checksums are computed in one search: about a second. Small in
/// tests, so that they reach it.
const CHECKED_BYTES_MAX: u64 = if cfg!(test) { 1 << 20 } else { 4 << 30 };

/// The place where replay ends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ReplayEnd {
    pub(super) position: Position,
    /// The reason why there is no record.
    pub(super) reason: String,
}

/// Returns `Ok` if nothing at or beyond `stop` was ever promised. `segments` has the segment of
/// `stop` and all later ones.
pub(super) fn judge(segments: &[&Segment], stop: &ReplayEnd) -> Result<()> {
    let mut search = Search { stop, checked_bytes: 0 };
    for &segment in segments {
        let from = if segment.number == stop.position.segment {
            stop.position.offset + ALIGNMENT
        } else {
            SEGMENT_HEADER_BYTES
        };
        let voucher = search.voucher(segment, from).map_err(|error| match error {
            SearchResult::Failed(error) => error,
            SearchResult::TooLong => search.refuse(
                segments,
                "whether it is a torn tail or damage cannot be told from what follows",
            ),
        })?;
        if let Some(voucher) = voucher {
            let file = segment.path.display();
            let detail = format!(
                "the record at offset {voucher} of {file} was written after this place had been synced"
            );
            return Err(search.refuse(segments, &detail));
        }
    }
    Ok(())
}

/// Returns the position up to which a sound record states that the log was on stable storage.
pub(super) fn promise(header: &RecordHeader, body: &[u8]) -> Position {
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
    /// Returns the offset in `segment`, from `from` on, of a record that vouches for more than the
    /// stop.
    fn voucher(&mut self, segment: &Segment, from: u32) -> Result<Option<u32>, SearchResult> {
        let mut window = Window::new(segment);
        let mut offset = from;
        loop {
            let head = window.bytes(offset, RECORD_HEADER_BYTES)?;
            if head.len() < RECORD_HEADER_BYTES as usize {
                return Ok(None);
            }
            let mut step = ALIGNMENT;
            // Most places fail already here.
            if head[8..12] == segment.number.to_le_bytes()
                && let Ok((header, body)) = self.candidate(&mut window, segment, offset)?
            {
                if promise(&header, body) > self.stop.position {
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

    fn refuse(&self, segments: &[&Segment], detail: &str) -> Error {
        let ReplayEnd { position, reason } = self.stop;
        let here = segments.iter().find(|segment| segment.number == position.segment);
        let file = here.map_or(std::path::Path::new(""), |segment| segment.path.as_path());
        Error::corruption(file, position.offset, format!("{reason}; {detail}"))
    }
}
