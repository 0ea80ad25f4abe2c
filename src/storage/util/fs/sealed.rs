//! Sealed files: small checksummed text files that are always read and replaced in full. The format
//! is the text, a line feed, the text's CRC-32C as eight hexadecimal digits, and a line feed.
//!
//! The files are human-readable, and bit flips and truncation are detected. They hold metadata that
//! must never change unnoticed, and are stored twice (see `mirrored`).

use std::io;
use std::path::Path;

use super::{FileSystem, read_file, read_twice, replace_twice};

/// Reads the file `dir/name`, of at most `size_max` bytes. Returns `None` if it does not exist.
///
/// # Errors
///
/// Returns `InvalidData` with a description if both the file and its copy are corrupt, or an I/O
/// error.
pub fn read_sealed(
    fs: &dyn FileSystem,
    dir: &Path,
    name: &str,
    size_max: u64,
) -> io::Result<Option<Vec<u8>>> {
    read_twice(fs, dir, name, size_max, unseal)
}

/// Like [`read_sealed`], but ignores the copy and never modifies any file.
///
/// # Errors
///
/// The same as for [`read_sealed`].
pub fn inspect_sealed(
    fs: &dyn FileSystem,
    path: &Path,
    size_max: u64,
) -> io::Result<Option<Vec<u8>>> {
    match read_file(fs, path, size_max) {
        Ok(content) => unseal(&content).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the text of a sealed file.
fn unseal(content: &[u8]) -> io::Result<Vec<u8>> {
    let damaged = |what| Err(io::Error::new(io::ErrorKind::InvalidData, what));
    let text = content.strip_suffix(b"\n").and_then(|text| text.split_last_chunk::<9>());
    let Some((text, checksum)) = text else { return damaged("the file is truncated") };
    if checksum[..] != *seal(text).as_bytes() {
        return damaged("the file's checksum does not match");
    }
    Ok(text.to_vec())
}

/// Atomically and durably replaces the contents of `dir/name` with `text`, using [`replace_twice`].
///
/// # Errors
///
/// Returns any I/O error.
pub fn write_sealed(
    fs: &dyn FileSystem,
    dir: &Path,
    name: &str,
    mut text: Vec<u8>,
) -> io::Result<()> {
    let seal = seal(&text);
    text.extend_from_slice(seal.as_bytes());
    text.push(b'\n');
    replace_twice(fs, dir, name, &text)
}

fn seal(text: &[u8]) -> String {
    format!("\n{:08x}", crc32c::crc32c(text))
}
