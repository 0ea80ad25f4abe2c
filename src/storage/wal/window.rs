//! Sequential, buffered reading of a segment's records, through a sliding window.

use super::error::Result;
use super::record::{RECORD_HEADER_BYTES, RecordHeader, verify};
use super::segment::Segment;

/// Default window size. The window grows to fit a larger record.
const WINDOW_BYTES: u32 = 256 << 10;

/// A piece of a segment in memory.
#[derive(Debug)]
pub(super) struct Window<'a> {
    segment: &'a Segment,
    start: u32,
    bytes: Vec<u8>,
}

impl<'a> Window<'a> {
    pub(super) const fn new(segment: &'a Segment) -> Self {
        Self { segment, start: 0, bytes: Vec::new() }
    }

    /// Returns `count` bytes starting at `offset`, or fewer at the end of the file.
    pub(super) fn bytes(&mut self, offset: u32, count: u32) -> Result<&[u8]> {
        let count = count.min(self.segment.bytes.saturating_sub(offset));
        let inside = |within: usize| within + count as usize <= self.bytes.len();
        let within = offset.checked_sub(self.start).map(|within| within as usize);
        let within = if let Some(within) = within.filter(|&within| inside(within)) {
            within
        } else {
            self.fill(offset, count)?;
            0
        };
        let end = self.bytes.len().min(within + count as usize);
        Ok(&self.bytes[within..end])
    }

    fn fill(&mut self, offset: u32, count: u32) -> Result<()> {
        let left = self.segment.bytes.saturating_sub(offset);
        let length = count.max(WINDOW_BYTES).min(left);
        self.bytes.resize(length as usize, 0);
        self.start = offset;
        let read = self.segment.read_at(&mut self.bytes, offset)?;
        self.bytes.truncate(read);
        Ok(())
    }

    /// Returns the record at `offset`, or why the data there is not a valid record.
    pub(super) fn record(
        &mut self,
        offset: u32,
    ) -> Result<std::result::Result<(RecordHeader, &[u8]), String>> {
        let Segment { number, salt, bytes: size, .. } = *self.segment;
        let head = self.bytes(offset, RECORD_HEADER_BYTES)?;
        let header = match RecordHeader::plausible(head, number, offset, size) {
            Ok(header) => header,
            Err(reason) => return Ok(Err(reason)),
        };
        let whole = self.bytes(offset, header.record_bytes())?;
        let body = verify(whole, &header, salt);
        Ok(body.map(|body| (header, body)).ok_or_else(|| "the checksum does not match".to_owned()))
    }
}
