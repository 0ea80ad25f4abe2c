//! Small files with a checksum that are read and replaced as a whole. They have text, a line feed,
//! the CRC-32C of the text in eight hexadecimal digits, and a line feed.
//!
//! Any pager can show them, and a flipped bit or a cut is found. Callers keep a few facts there
//! that must not change unseen. They are kept twice (`mirrored`).

use std::io;
use std::path::Path;

use super::{FileSystem, read_file, read_twice, replace_twice};

/// Reads the file `dir/name`, of at most `size_max` bytes. Returns `None` if there is none.
///
/// # Errors
///
/// Returns `InvalidData` with a description if the file and its copy are damaged, and errors of the
/// disk.
pub fn read_sealed(
    fs: &dyn FileSystem,
    dir: &Path,
    name: &str,
    size_max: u64,
) -> io::Result<Option<Vec<u8>>> {
    read_twice(fs, dir, name, size_max, unseal)
}

/// Does the same as [`read_sealed`] without the copy, and changes nothing.
///
/// # Errors
///
/// Those of [`read_sealed`].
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
    let Some((text, checksum)) = text else { return damaged("it is cut off") };
    if checksum[..] != *seal(text).as_bytes() {
        return damaged("its checksum does not match");
    }
    Ok(text.to_vec())
}

/// Makes `dir/name` hold `text`, atomically and durably; see [`replace_twice`].
///
/// # Errors
///
/// Returns errors of the disk.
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
