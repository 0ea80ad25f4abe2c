//! Detects HTTP/2 rapid reset attacks (CVE-2023-44487).
//!
//! hyper starts and drops cancelled calls as fast as they arrive, and h2 only closes the connection
//! if many are pending at once. This module therefore counts RST_STREAM frames in the incoming
//! bytes. It parses only the nine-byte frame headers and buffers no payload. On the way, it passes
//! each header block to [`AuthorityRepair`].

use std::time::{Duration, Instant};

use super::authority::AuthorityRepair;

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The frame type of RST_STREAM.
const RESET: u8 = 3;

/// The frame type of HEADERS.
const HEADERS: u8 = 1;

/// The flags PADDED and PRIORITY, with which other fields precede a header block.
const PREFIX_FLAGS: u8 = 0x08 | 0x20;

/// The window over which resets are counted.
const SPAN: Duration = Duration::from_secs(1);

/// Rate-limits the stream resets of one connection.
#[derive(Debug)]
pub(super) struct Resets {
    place: FramePosition,
    repair: AuthorityRepair,
    /// Maximum resets allowed within [`SPAN`].
    most: usize,
    count: usize,
    since: Instant,
}

/// The parser's position in the byte stream.
#[derive(Debug)]
enum FramePosition {
    /// This many bytes of the preface have arrived.
    Preface(usize),
    /// This many bytes of a frame header have arrived.
    Head(usize, [u8; 9]),
    /// This many bytes of a frame's payload are still to come.
    Payload(usize),
    /// The connection does not use HTTP/2.
    Other,
}

const HEAD: FramePosition = FramePosition::Head(0, [0; 9]);

impl Resets {
    /// Creates a limiter that allows the given number of stream resets per second.
    pub(super) fn new(most: usize) -> Self {
        Self {
            place: FramePosition::Preface(0),
            repair: AuthorityRepair::Done,
            most,
            count: 0,
            since: Instant::now(),
        }
    }

    /// Parses the next received bytes. Returns false if the reset limit is exceeded.
    pub(super) fn allow(&mut self, mut bytes: &mut [u8]) -> bool {
        while !bytes.is_empty() {
            let taken = match &mut self.place {
                FramePosition::Other => return true,
                FramePosition::Preface(came) => {
                    let rest = &PREFACE[*came..];
                    let taken = rest.len().min(bytes.len());
                    *came += taken;

                    if rest[..taken] != bytes[..taken] {
                        self.place = FramePosition::Other;
                    } else if taken == rest.len() {
                        self.place = HEAD;
                    }
                    taken
                }
                FramePosition::Head(came, head) => {
                    let rest = &mut head[*came..];
                    let taken = rest.len().min(bytes.len());
                    rest[..taken].copy_from_slice(&bytes[..taken]);
                    *came += taken;

                    if *came == head.len() {
                        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
                        let cancels = head[3] == RESET;
                        let is_block = head[3] == HEADERS && head[4] & PREFIX_FLAGS == 0;
                        self.repair =
                            if is_block { AuthorityRepair::Field } else { AuthorityRepair::Done };
                        self.place =
                            if length == 0 { HEAD } else { FramePosition::Payload(length) };
                        if cancels && !self.allow_one() {
                            return false;
                        }
                    }
                    taken
                }
                FramePosition::Payload(left) => {
                    let taken = (*left).min(bytes.len());
                    self.repair.feed(&mut bytes[..taken]);
                    *left -= taken;
                    if *left == 0 {
                        self.place = HEAD;
                    }
                    taken
                }
            };

            bytes = &mut bytes[taken..];
        }
        true
    }

    fn allow_one(&mut self) -> bool {
        if self.since.elapsed() > SPAN {
            self.count = 0;
            self.since = Instant::now();
        }
        self.count += 1;
        self.count <= self.most
    }
}

/// Fuzzes the frames after the preface. The result must not depend on how the bytes are divided.
#[cfg(any(test, feature = "testing"))]
pub fn http2_frames(data: &[u8]) {
    let input = [&PREFACE[..], data].concat();
    let [at_once, bytewise] = [input.len(), 1].map(|size| {
        let mut output = input.clone();
        let mut resets = Resets::new(usize::MAX);
        assert!(output.chunks_mut(size).all(|part| resets.allow(part)));
        output
    });

    assert_eq!(at_once, bytewise);
    assert!(at_once == input || data.windows(10).any(|name| name == b":authority"));
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    use super::*;

    /// Returns HTTP/2 input with `resets` RST_STREAM frames, mixed with frames of other types.
    fn frames(resets: usize) -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        for _ in 0..resets {
            // A SETTINGS frame, a DATA frame whose payload looks like a reset, then a real reset.
            bytes.extend_from_slice(&[0, 0, 0, 4, 0, 0, 0, 0, 0]);
            bytes.extend_from_slice(&[
                0, 0, 13, 0, 0, 0, 0, 0, 1, 0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 8,
            ]);
            bytes.extend_from_slice(&[0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 8]);
        }
        bytes
    }

    #[test]
    fn mutated_frames_are_parsed_consistently() {
        let targets: &[(&str, crate::fuzzing::Target)] = &[("http2_frames", http2_frames)];
        run_seeds(targets);
        run_mutations(targets);
    }

    #[test]
    fn resets_are_counted_however_the_bytes_are_cut() {
        for size in 1..60 {
            for (resets, allowed) in [(5, true), (6, false)] {
                let mut counter = Resets::new(5);
                let all = frames(resets).chunks_mut(size).all(|part| counter.allow(part));
                assert_eq!(all, allowed, "{resets} in parts of {size}");
            }
        }
    }

    #[test]
    fn reset_limit_restarts_after_one_second() {
        let mut counter = Resets::new(5);
        assert!(counter.allow(&mut frames(5)));
        counter.since = Instant::now().checked_sub(SPAN * 2).expect("the machine runs for longer");
        assert!(counter.allow(&mut frames(5)[PREFACE.len()..]));
    }

    #[test]
    fn other_protocols_are_ignored() {
        let mut counter = Resets::new(0);
        let mut bytes = b"PRI /api HTTP/1.1\r\n\r\n".to_vec();
        bytes.extend_from_slice(&frames(5));
        assert!(counter.allow(&mut bytes));
    }
}
