//! Sends files from one node to another: those of a snapshot, as a checkpoint of an engine has
//! them.
//!
//! ```text
//! sender                                             receiver
//!   list: header, name, size and checksum of each ->
//!                                                  <- wanted: file 0, from offset 0
//!   chunk, chunk, ... to the end of the file       ->   checks each, then the file; syncs it
//!                                                  <- wanted: file 2, from offset 1 MiB
//!   chunk, ...                                     ->
//!                                                  <- complete: all are there, checked and durable
//!                                                  <- done: the reply
//! ```
//!
//! * The receiver asks for what it lacks. So a transfer that broke off goes on where it was.
//!   Complete files are not sent again, and of the last one only the rest is.
//! * Each chunk has a CRC-32C. Each file has an xxh3-64 over all its bytes, including those of an
//!   earlier attempt. A wrong file is cut to nothing.
//! * Files go into one flat directory. A name that is no plain file name is refused before anything
//!   is written. Files that are not on the list are removed.
//! * At most [`TRANSFERS_MAX`] transfers at a time leave a node, and as many arrive. Each header of
//!   a node has one transfer at a time.

mod receive;
mod send;

pub(super) use self::receive::{IncomingTransfers, Transfer};
pub(super) use self::send::OutgoingTransfers;

use super::rejection::{PeerRejection, Reason};

/// Most transfers at a time, in each direction.
const TRANSFERS_MAX: usize = 2;

/// Bytes of a chunk that is sent.
const CHUNK_BYTES: usize = 512 << 10;

/// Most bytes of a chunk that a receiver takes.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Most files of a transfer.
const FILES_MAX: usize = 100_000;

/// Longest name.
const NAME_BYTES_MAX: usize = 128;

/// Refuses a name that could lead out of the directory, or that no engine uses.
fn check_name(name: &str) -> Result<(), PeerRejection> {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if plain && (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') {
        return Ok(());
    }
    let shown: String = name.chars().take(NAME_BYTES_MAX).collect();
    let message = format!(
        "a file named {shown:?} is not taken; a name has 1 to {NAME_BYTES_MAX} characters of A-Z a-z 0-9 . _ - and does not begin with a dot"
    );
    Err(PeerRejection::new(Reason::BadFile, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_file_names_are_allowed() {
        for name in ["000001.sst", "CURRENT", "a", "manifest-7_x"] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        for name in [
            "",
            ".",
            "..",
            "../x",
            "a/b",
            "/etc/passwd",
            "a\\b",
            ".hidden",
            "a\0b",
            "ä",
            "a b",
            &long,
        ] {
            assert_eq!(check_name(name).expect_err(name).reason, Reason::BadFile);
        }
    }
}
