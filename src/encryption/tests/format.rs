//! The file format, and keys.

use std::io::{ErrorKind, Read as _, Write as _};

use kvstore_storage::engine::testing::property;
use proptest::collection::vec;
use proptest::prelude::any;

use super::*;

/// Written with Python's `cryptography` package, with the key `OLD`.
const FIXTURE: &[u8] = include_bytes!("../../../tests/fixtures/encrypted-file-1");

#[test]
fn file_of_an_independent_implementation_is_readable() {
    let disk = SimFileSystem::new(1);
    write(&disk, "/file", FIXTURE);
    assert_eq!(read(&mount(&disk, Some(NEW), &[OLD]), "/file"), b"0123456789".repeat(500));
}

#[test]
fn reads_and_writes_work_at_any_offset() {
    let cases = (vec(vec(any::<u8>(), 0..70), 1..8), 0..300_usize, 0..300_usize);
    property::check(file!(), (500, 1), &cases, |(pieces, start, length)| {
        let fs = mount(&SimFileSystem::new(1), Some(NEW), &[]);
        let file = fs.create("/file".as_ref()).expect("creates");
        for piece in &pieces {
            file.write_at(piece, file.size().expect("a size")).expect("appends");
        }

        let mut buffer = vec![0; length];
        let file = fs.open("/file".as_ref()).expect("opens");
        let count = file.read_at(&mut buffer, start as u64).expect("reads");
        let expected: Vec<_> = pieces.concat().into_iter().skip(start).take(length).collect();
        assert_eq!(buffer[..count], expected);
    });
}

#[test]
fn no_two_blocks_share_a_keystream() {
    let disk = SimFileSystem::new(1);
    let fs = mount(&disk, Some(NEW), &[]);
    let zeros = vec![0; 300 << 10];

    let mut blocks = std::collections::BTreeSet::new();
    for path in ["/a", "/b"] {
        write(&fs, path, &zeros);
        assert!(read(&disk, path)[4096..].chunks(16).all(|block| blocks.insert(block.to_vec())));
        assert!(read(&fs, path) == zeros);
    }
}

#[test]
#[should_panic(expected = "reuses the keystream of /file")]
fn audit_detects_reuse_after_a_restart() {
    let audit = Arc::<KeystreamAudit>::default();
    let disk = SimFileSystem::new(1);
    write(&mount(&disk, Some(NEW), &[]).audited_by(Arc::clone(&audit)), "/file", b"first");

    let fs = mount(&disk.restart_killed(), Some(NEW), &[]).audited_by(audit);
    fs.open_write("/file".as_ref()).and_then(|file| file.write_at(b"other", 0)).expect("writes");
}

#[test]
fn missing_key_and_corrupt_header_are_distinct() {
    let disk = SimFileSystem::new(1);
    write(&disk, "/file", FIXTURE);
    let fs = mount(&disk, Some(NEW), &[]);
    let check = || Inventory::scan(&disk, &["/".into()]).check_keys(fs.keyring());

    assert_eq!(fs.open("/file".as_ref()).expect_err("no key").kind(), ErrorKind::PermissionDenied);
    assert!(check().expect_err("no key").starts_with("/file is encrypted with key "));

    for offset in 0..56 {
        disk.corrupt("/file".as_ref(), offset, 1).expect("corrupts");
        assert_eq!(check(), Ok(()), "byte {offset}");
        disk.corrupt("/file".as_ref(), offset, 1).expect("repairs");
    }
}

#[test]
fn unusable_key_lists_name_the_cause() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = |name: &str, content: &[u8]| {
        std::fs::write(directory.path().join(name), content).expect("writes");
        directory.path().join(name).display().to_string()
    };
    let key = file("key", &OLD);

    for (files, expected) in [
        (vec![file("empty", b"")], "but has 0"),
        (vec![file("hex", &[b'a'; 64])], "must not be Base64 or hexadecimal"),
        (vec![format!("{key}.missing")], "cannot be read"),
        (vec![key.clone(), file("copy", &OLD)], "contain the same key"),
        (vec![key.clone(), PLAINTEXT.to_owned()], "must be first"),
        (vec![key.clone(); 17], "at most 16"),
    ] {
        let error = Keyring::read(&files).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn unnamed_file_is_encrypted_on_disk() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut file = UnnamedFile::create_in(directory.path()).expect("creates");
    file.write_all(b"a secret value").expect("writes");

    let descriptors = std::fs::read_dir("/proc/self/fd").expect("lists").flatten();
    let is_ours = |path: &Path| path.read_link().is_ok_and(|it| it.starts_with(directory.path()));
    let link = descriptors.map(|entry| entry.path()).find(|path| is_ours(path)).expect("is open");
    assert_ne!(std::fs::read(link).expect("reads"), b"a secret value");

    let mut content = String::new();
    file.read_to_string(&mut content).expect("reads");
    assert_eq!(content, "a secret value");
}
