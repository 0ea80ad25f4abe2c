//! Finds the boundaries between the JSON objects of a request stream, which need no separator and
//! may arrive in any fragments.

/// Tracks brackets and strings across fragments. It does not validate the JSON, so invalid text ends
/// at an arbitrary byte, and the decoder then rejects it.
#[derive(Debug, Default)]
pub(super) struct Splitter {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Splitter {
    /// Scans the next fragment. If an object ends in it, returns the length of the fragment up to
    /// there, and the next call must continue at that position.
    pub(super) fn find_end(&mut self, fragment: &[u8]) -> Option<usize> {
        fragment.iter().position(|byte| self.is_last(*byte)).map(|index| index + 1)
    }

    const fn is_last(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' if self.is_in_string => self.is_escaped = true,
            b'"' if self.depth > 0 => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        self.depth == 0 && !byte.is_ascii_whitespace()
    }
}
