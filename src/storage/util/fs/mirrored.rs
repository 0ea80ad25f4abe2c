//! Mirrored files. Small files that the whole node depends on are stored twice, so that the node
//! survives corruption of one copy.
//!
//! `NAME.copy` is written before `NAME`, so the copy is either identical to the primary file or, if
//! a crash interrupted an update, one update ahead. Callers must be able to recover from either
//! version, as after any crash.
//!
//! The copy is only used if the primary file is corrupt, and the corrupt file is then kept as
//! `NAME.damaged`. A missing primary file is not restored.

use std::io;
use std::path::Path;

use super::{FileSystem, read_file, replace_file};

/// File name suffix of the mirror copy.
const COPY: &str = ".copy";

/// Name suffix of corrupt files and directories that have been quarantined.
pub const DAMAGED: &str = ".damaged";

/// Replaces the contents of `dir/name` and its copy with `bytes`. Errors are as for
/// [`replace_file`].
pub fn replace_twice(fs: &dyn FileSystem, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    replace_file(fs, dir, &format!("{name}{COPY}"), bytes)?;
    replace_file(fs, dir, name, bytes)
}

/// Reads `dir/name`, of at most `size_max` bytes, and parses it with `decode`. Returns `None` if
/// the file does not exist.
///
/// If the file is corrupt and its copy is intact, the file is restored from the copy. If the file
/// is intact, the copy is brought up to date, in case an older release modified only the primary
/// file.
///
/// # Errors
///
/// The error from `decode` for the primary file if both files are corrupt, or an I/O error.
pub fn read_twice<T, E: From<io::Error>>(
    fs: &dyn FileSystem,
    dir: &Path,
    name: &str,
    size_max: u64,
    decode: impl Fn(&[u8]) -> Result<T, E>,
) -> Result<Option<T>, E> {
    let copy = format!("{name}{COPY}");
    let other = read_file(fs, &dir.join(&copy), size_max).ok();
    let bytes = match read_file(fs, &dir.join(name), size_max) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    let damage = match decode(&bytes) {
        Ok(value) => {
            if other.as_ref() != Some(&bytes) {
                // Ignore failures such as a full disk, because the node works without a copy. The
                // next open retries.
                let _ = replace_file(fs, dir, &copy, &bytes);
            }
            return Ok(Some(value));
        }
        Err(damage) => damage,
    };

    let Some((value, sound)) = other.and_then(|other| Some((decode(&other).ok()?, other))) else {
        return Err(damage);
    };
    replace_file(fs, dir, &format!("{name}{DAMAGED}"), &bytes)?;
    replace_file(fs, dir, name, &sound)?;
    Ok(Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::fs::sim::SimFileSystem;

    const NAME: &str = "facts";

    fn read(fs: &SimFileSystem) -> io::Result<Option<Vec<u8>>> {
        read_twice(fs, "/".as_ref(), NAME, 100, |bytes| {
            let sound = bytes.starts_with(b"sound").then(|| bytes.to_vec());
            sound.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
        })
    }

    fn write(fs: &SimFileSystem, name: &str, bytes: &[u8]) {
        replace_file(fs, "/".as_ref(), name, bytes).expect("there is room");
    }

    #[test]
    fn corrupt_file_is_quarantined_and_restored_from_its_copy() {
        let fs = SimFileSystem::new(1);
        assert_eq!(read(&fs).expect("there is none"), None);
        replace_twice(&fs, "/".as_ref(), NAME, b"sound 1").expect("there is room");
        write(&fs, NAME, b"bent");
        for fs in [&fs, &fs.restart(1)] {
            assert_eq!(read(fs).expect("the copy").as_deref(), Some(&b"sound 1"[..]));
        }
        let aside = read_file(&fs, "/facts.damaged".as_ref(), 100).expect("it is kept");
        assert_eq!(aside, b"bent");

        // Simulate an older release, which updates the primary file but not its mirror copy.
        write(&fs, NAME, b"sound 2");
        assert_eq!(read(&fs).expect("the file").as_deref(), Some(&b"sound 2"[..]));
        write(&fs, NAME, b"bent");
        assert_eq!(read(&fs).expect("the copy").as_deref(), Some(&b"sound 2"[..]));

        write(&fs, NAME, b"bent");
        write(&fs, "facts.copy", b"bent");
        assert_eq!(read(&fs).expect_err("both").kind(), io::ErrorKind::InvalidData);
        fs.remove("/facts".as_ref()).expect("it is there");
        assert_eq!(read(&fs).expect("it stays missing"), None);
    }
}
