//! Fuzz targets for the manifest decoders: see [`crate::fuzzing`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::record::{HEADER_BYTES, Header, encode_header, seal};
use super::{CURRENT, Manifest, current_text, edit};
use crate::engine::Error;
use crate::engine::lsm::cache::BlockCache;
use crate::engine::lsm::files::{FileNumber, TableDirectory};
use crate::engine::lsm::open_files::OpenFiles;
use crate::engine::lsm::version::{Version, VersionEdit};
use crate::util::fs::FileSystem as _;
use crate::util::fs::sim::SimFileSystem;

const DIRECTORY: &str = "/engine-1";
const NUMBER: FileNumber = FileNumber(3);

/// File numbers of the tables that exist in the directory.
const TABLES: std::ops::Range<u64> = 4..40;

/// Fuzzes the decoder of a single edit.
pub fn manifest_edit(data: &[u8]) {
    let Ok(decoded) = edit::decode(data) else { return };
    let mut again = Vec::new();
    edit::encode(&decoded, &mut again);
    assert_eq!(edit::decode(&again), Ok(decoded.clone()), "an edit reads as it was written");
    let _ = Version::default().apply(&decoded, &directory(&SimFileSystem::new(0)));
}

/// Fuzzes recovery from an entire manifest, in an engine directory with some tables.
pub fn manifest(data: &[u8]) {
    check_recovery(data);
    let mut sealed = data.to_vec();
    // Recompute the checksums so that the fuzz input passes validation, but leave the header's
    // `snapshot_end` field as the fuzzer chose it.
    let Some(header) = sealed.first_chunk_mut::<HEADER_BYTES>() else { return };
    let snapshot_end = header[24..].first_chunk().map_or(0, |end| u64::from_le_bytes(*end));
    let made_steps = u16::from(header[14] & 1);
    *header = encode_header(NUMBER, Header { engine: 0, initial_steps: made_steps, snapshot_end });
    let mut offset = HEADER_BYTES;
    while let Some(end) = seal(&mut sealed, NUMBER, offset) {
        offset = end;
    }
    check_recovery(&sealed);
}

fn check_recovery(bytes: &[u8]) {
    let fs = SimFileSystem::new(0);
    let root = PathBuf::from(DIRECTORY);
    fs.create_dir_all(&root).and_then(|()| fs.sync_dir(Path::new("/"))).expect("a directory");
    let file = |name: &str, bytes: &[u8]| {
        let file = fs.create(&root.join(name)).expect("a file");
        file.write_at(bytes, 0).and_then(|()| file.sync_data()).expect("written");
    };
    file(&NUMBER.manifest_name(), bytes);
    file(CURRENT, current_text(NUMBER).as_bytes());
    TABLES.for_each(|number| file(&FileNumber(number).table_name(), &[]));
    let found = match Manifest::open(&directory(&fs)) {
        Ok(mut manifest) => {
            let found = manifest.version().snapshot();
            manifest.commit(&VersionEdit::default()).expect("an open manifest accepts edits");
            found
        }
        Err(Error::Corruption { .. }) => return,
        Err(error) => panic!("opening the manifest failed with a non-corruption error: {error}"),
    };
    let again = Manifest::open(&directory(&fs.restart(0))).expect("the manifest reopens");
    assert_eq!(again.version().snapshot(), found, "reopening gives the same version");
}

fn directory(fs: &SimFileSystem) -> Arc<TableDirectory> {
    TableDirectory::new(
        OpenFiles::new(Arc::new(fs.clone()), 8),
        Path::new(DIRECTORY).into(),
        BlockCache::new(0),
        1,
    )
}
