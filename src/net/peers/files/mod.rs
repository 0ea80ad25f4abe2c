//! Resumable, checksummed file transfers between nodes, used to send the engine checkpoint of a
//! Raft snapshot.
//!
//! ```text
//! sender                                             receiver
//!   list: header; name, size, checksum per file    ->
//!                                                  <- wanted: file 0, from offset 0
//!   chunk, chunk, ... to the end of the file       ->   verifies chunks and file; syncs
//!                                                  <- wanted: file 2, from offset 1 MiB
//!   chunk, ...                                     ->
//!                                                  <- complete: all files verified and durable
//!                                                  <- done: the reply
//! ```
//!
//! * The receiver requests only the data that it lacks, so an interrupted transfer resumes
//!   where it stopped, even in the middle of a file.
//! * Each chunk has a CRC-32C. Each file has an xxh3-64 over all its bytes, including those
//!   from an earlier attempt. A file that fails verification is truncated to zero length.
//! * Files are staged in one flat directory. Anything other than a plain file name is rejected
//!   before any write. Files that are not on the list are removed.
//! * A node runs at most [`TRANSFERS_MAX`] transfers in each direction, and only one at a time
//!   per sender and header. The header is an opaque message that identifies the transfer.
//! * As many slots again are reserved for [urgent](crate::peers::Progress::set_urgent) transfers, which would
//!   otherwise wait for throttled transfers to end.

mod receive;
mod send;

pub(super) use self::receive::{IncomingTransfers, Transfer};
pub(super) use self::send::OutgoingTransfers;
use super::rejection::{PeerRejection, Reason};

/// Maximum number of concurrent transfers in each direction.
const TRANSFERS_MAX: usize = 2;

/// The gRPC header that marks a transfer as urgent. Releases up to 0.5.0 ignore it.
const URGENT_HEADER: &str = "kvstore-urgent";

/// The size of the chunks that this node sends. The receiver expects a chunk every 10 s, so a
/// transfer needs about 100 kbit/s.
const CHUNK_BYTES: usize = 128 << 10;

/// The maximum chunk size that this node accepts.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Maximum number of files in a transfer.
const FILES_MAX: usize = 100_000;

/// Maximum length of a file name.
const NAME_BYTES_MAX: usize = 128;

/// Rejects a file name that could escape the directory, or that no engine would use.
fn check_name(name: &str) -> Result<(), PeerRejection> {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if plain && (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') {
        return Ok(());
    }
    let shown: String = name.chars().take(NAME_BYTES_MAX).collect();
    let message = format!(
        "invalid file name {shown:?}; a name has 1 to {NAME_BYTES_MAX} characters of A-Z a-z 0-9 . _ - and does not begin with a dot"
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
