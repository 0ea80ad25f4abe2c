//! Detects HTTP/2 rapid reset attacks (CVE-2023-44487).
//!
//! hyper starts and drops cancelled calls as fast as they arrive, and h2 only closes the connection
//! if many are pending at once. This module therefore counts RST_STREAM frames in the incoming
//! bytes. It parses only the nine-byte frame headers and buffers no payload.

use std::time::{Duration, Instant};

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The frame type of RST_STREAM.
const RESET: u8 = 3;

/// The window over which resets are counted.
const SPAN: Duration = Duration::from_secs(1);

/// Rate-limits the stream resets of one connection.
#[derive(Debug)]
pub(super) struct Resets {
    place: FramePosition,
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
        Self { place: FramePosition::Preface(0), most, count: 0, since: Instant::now() }
    }

    /// Parses the next received bytes. Returns false if the reset limit is exceeded.
    pub(super) fn allow(&mut self, mut bytes: &[u8]) -> bool {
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
                    *left -= taken;
                    if *left == 0 {
                        self.place = HEAD;
                    }
                    taken
                }
            };

            bytes = &bytes[taken..];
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

#[cfg(test)]
mod tests {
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
    fn resets_are_counted_however_the_bytes_are_cut() {
        for size in 1..60 {
            for (resets, allowed) in [(5, true), (6, false)] {
                let mut counter = Resets::new(5);
                let all = frames(resets).chunks(size).all(|part| counter.allow(part));
                assert_eq!(all, allowed, "{resets} in parts of {size}");
            }
        }
    }

    #[test]
    fn reset_limit_restarts_after_one_second() {
        let mut counter = Resets::new(5);
        assert!(counter.allow(&frames(5)));
        counter.since = Instant::now().checked_sub(SPAN * 2).expect("the machine runs for longer");
        assert!(counter.allow(&frames(5)[PREFACE.len()..]));
    }

    #[test]
    fn other_protocols_are_ignored() {
        let mut counter = Resets::new(0);
        let mut bytes = b"PRI /api HTTP/1.1\r\n\r\n".to_vec();
        bytes.extend_from_slice(&frames(5));
        assert!(counter.allow(&bytes));
    }
}
