//! Finds connections that cancel calls faster than any caller does (CVE-2023-44487).
//!
//! hyper starts such calls and drops them as fast as they come. h2 ends the connection only when
//! many wait at a time. So this module counts the frames as the bytes come in. It reads the nine
//! bytes of each frame's head and keeps nothing.

use std::time::{Duration, Instant};

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The kind of a frame that cancels a call.
const RESET: u8 = 3;

/// Time for which cancelled calls are counted.
const SPAN: Duration = Duration::from_secs(1);

/// Counts the calls that the client of one connection cancels.
#[derive(Debug)]
pub(super) struct Resets {
    place: FramePosition,
    /// Most resets that are allowed within [`SPAN`].
    most: usize,
    count: usize,
    since: Instant,
}

/// The position reached in the stream of bytes.
#[derive(Debug)]
enum FramePosition {
    /// This many bytes of the preface have arrived.
    Preface(usize),
    /// This many bytes of a frame's head have arrived.
    Head(usize, [u8; 9]),
    /// This many bytes of a frame's payload are still to come.
    Payload(usize),
    /// Not HTTP/2.
    Other,
}

const HEAD: FramePosition = FramePosition::Head(0, [0; 9]);

impl Resets {
    /// Allows `most` a second.
    pub(super) fn new(most: usize) -> Self {
        Self { place: FramePosition::Preface(0), most, count: 0, since: Instant::now() }
    }

    /// Reads the next bytes. False if they cancel too many calls.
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

    /// Returns frames of other kinds with `resets` resets among them.
    fn frames(resets: usize) -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        for _ in 0..resets {
            // Settings, data that look like a reset, then a reset.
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
    fn a_second_later_as_many_are_allowed_again() {
        let mut counter = Resets::new(5);
        assert!(counter.allow(&frames(5)));
        counter.since = Instant::now().checked_sub(SPAN * 2).expect("the machine runs for longer");
        assert!(counter.allow(&frames(5)[PREFACE.len()..]));
    }

    #[test]
    fn other_protocols_are_not_looked_at() {
        let mut counter = Resets::new(0);
        let mut bytes = b"PRI /api HTTP/1.1\r\n\r\n".to_vec();
        bytes.extend_from_slice(&frames(5));
        assert!(counter.allow(&bytes));
    }
}
