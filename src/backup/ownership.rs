//! Recognizes the files that a backup wrote, so that nothing else is removed or overwritten.
//!
//! A backup target may be shared with other programs, and an interrupted backup leaves files that
//! no manifest lists. Such files are therefore recognized by path and content:
//!
//! | path | belongs to kvstore if |
//! |---|---|
//! | `tables/UU/UID-BYTES.sst` | the path is exactly what a backup generates for that uid and size |
//! | `backups/NAME/SHARD/checkpoint` or `dump` | the file starts with the magic number of its format |
//!
//! The second kind needs the content check because another program could choose the same path, for
//! example `backups/postgres/1/dump`.

use kvstore_core::error::Result;

use super::manifest::ManifestFile;
use super::target::{BackupTarget, is_name};

/// The files of an engine checkpoint other than tables, with the magic numbers of their formats.
const CHECKPOINT_FILES: [(&str, &[u8; 8]); 2] =
    [("checkpoint", b"kvLSMchk"), ("dump", b"kvdump\r\n")];

/// True if `path` has the form of an SSTable's path in a backup target.
pub(super) fn is_table(path: &str) -> bool {
    let generated = || {
        let (uid, bytes) = path.rsplit('/').next()?.strip_suffix(".sst")?.split_once('-')?;
        let (uid, bytes) = (u64::from_str_radix(uid, 16).ok()?, bytes.parse().ok()?);
        Some(ManifestFile { name: String::new(), bytes, uid: Some(uid) }.path("", 0))
    };
    generated().is_some_and(|generated| generated == path)
}

/// True if a backup could write a checkpoint file at `path`.
pub(super) fn is_checkpoint_path(path: &str) -> bool {
    expected_magic(path).is_some()
}

/// True if the file at `path` is a checkpoint file that a backup wrote.
pub(super) async fn is_checkpoint_file(place: &BackupTarget, path: &str) -> Result<bool> {
    match expected_magic(path) {
        Some(magic) => place.has_magic(path, magic).await,
        None => Ok(false),
    }
}

fn expected_magic(path: &str) -> Option<&'static [u8; 8]> {
    let (name, rest) = path.strip_prefix("backups/")?.split_once('/')?;
    let (shard, file) = rest.split_once('/')?;
    let is_shard = shard.parse::<u32>().is_ok_and(|number| number.to_string() == shard);
    let (_, magic) = CHECKPOINT_FILES.into_iter().find(|(known, _)| *known == file)?;
    (is_name(name) && is_shard).then_some(magic)
}
