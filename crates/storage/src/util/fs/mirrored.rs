//! Small files on which a whole node depends, kept twice. Damage to one copy then costs nothing.
//!
//! `NAME.copy` is written before `NAME`. So the copy is as new as the file, or one step newer: that
//! of a change that a crash has cut short. A caller has to be able to go on from either, as after
//! any crash.
//!
//! Only a damaged file is read from its copy. It is set aside as `NAME.damaged`. A missing file
//! stays missing.

use std::io;
use std::path::Path;

use super::{FileSystem, read_file, replace_file};

/// End of the name of a second copy.
const COPY: &str = ".copy";

/// End of the names of files and directories that were damaged and set aside.
pub const DAMAGED: &str = ".damaged";

/// Makes `dir/name` and its copy hold `bytes`; see [`replace_file`], which gives the errors.
pub fn replace_twice(fs: &dyn FileSystem, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    replace_file(fs, dir, &format!("{name}{COPY}"), bytes)?;
    replace_file(fs, dir, name, bytes)
}

/// Reads `dir/name`, of at most `size_max` bytes, by `decode`. Returns `None` if there is none.
///
/// If the file is damaged and its copy is not, the copy takes its place. Otherwise the copy is
/// brought up to date, in case an earlier program has changed the file alone.
///
/// # Errors
///
/// The file's own damage, as `decode` tells it, if both are damaged. Errors of the disk.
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
                // Without a copy all goes on, as on a full disk. The next opening tries again.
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
    fn damaged_file_is_replaced_by_its_copy_and_kept_aside() {
        let fs = SimFileSystem::new(1);
        assert_eq!(read(&fs).expect("there is none"), None);
        replace_twice(&fs, "/".as_ref(), NAME, b"sound 1").expect("there is room");
        write(&fs, NAME, b"bent");
        for fs in [&fs, &fs.restart(1)] {
            assert_eq!(read(fs).expect("the copy").as_deref(), Some(&b"sound 1"[..]));
        }
        let aside = read_file(&fs, "/facts.damaged".as_ref(), 100).expect("it is kept");
        assert_eq!(aside, b"bent");

        // A program that knows no copies changes the file.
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
