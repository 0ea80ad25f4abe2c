//! All kinds of backup target behave the same, with and without encryption.

use std::sync::Arc;

use object_store::memory::InMemory;

use super::*;

fn key(number: u8) -> Key {
    Key::new([number; 32])
}

/// Storage that can be reopened as a target with different keys.
enum Again {
    Directory(TempDir),
    Memory(Arc<InMemory>),
}

impl Again {
    fn all() -> [Self; 2] {
        [Self::Directory(scratch().expect("a directory")), Self::Memory(Arc::default())]
    }

    async fn open(&self, key: Option<Key>) -> Result<BackupTarget> {
        match self {
            Self::Directory(directory) => {
                BackupTarget::open(directory.path().to_str().expect("a text"), key).await
            }
            Self::Memory(store) => BackupTarget::in_memory(Arc::clone(store), key).await,
        }
    }
}

#[tokio::test]
async fn files_round_trip_through_each_kind_of_target() {
    let cases = [None, Some(key(1))].into_iter();
    for (again, key) in cases.flat_map(|key| Again::all().map(|again| (again, key.clone()))) {
        let place = again.open(key).await.expect("opens");
        assert!(place.list("tables").await.expect("lists").is_empty());
        assert_eq!(place.read("backups/a.json").await.expect("reads"), None);
        place.write("backups/a.json", b"list").await.expect("writes");
        assert_eq!(place.read("backups/a.json").await.expect("reads"), Some(b"list".to_vec()));
        let workshop = place.staging_dir().expect("a directory");
        let content: Vec<u8> = (0..=255).cycle().take(9 << 20).collect();
        let file = workshop.path().join("0");
        place.create_staged(&file).and_then(|it| it.write_at(&content, 0)).expect("writable");
        let is_plain_directory = place.key.is_none() && matches!(place.kind, Kind::Directory(_));
        let is_plaintext = |file: &Path| std::fs::read(file).expect("readable").ends_with(&content);
        assert_eq!(is_plaintext(&file), is_plain_directory);
        place.store("tables/00/t.sst", &file).await.expect("stores");
        assert!(!file.exists(), "the staged file is removed");
        let there = place.list("tables").await.expect("lists");
        let sizes: Vec<_> = there.iter().map(|(path, file)| (path.as_str(), file.bytes)).collect();
        assert_eq!(sizes, [("tables/00/t.sst", content.len() as u64)]);
        let to = scratch().expect("a directory");
        let to = to.path().join("000001.sst");
        place.fetch("tables/00/t.sst", &to).await.expect("fetches");
        let fetched = kvstore_storage::util::fs::read_file(&*scratch_file_system(), &to, u64::MAX);
        assert!(fetched.expect("readable") == content);
        assert_eq!(is_plaintext(&to), is_plain_directory);
        place.remove(there.keys()).await.expect("removes");
        place.remove(there.keys()).await.expect("they may be gone already");
        assert!(place.list("tables").await.expect("lists").is_empty());
        let missing = place.fetch("tables/00/t.sst", &to.with_extension("2")).await;
        let missing = missing.expect_err("it was removed");
        assert!(missing.message().contains("tables/00/t.sst is missing"), "{missing}");
    }
}

#[tokio::test]
async fn missing_wrong_and_needless_keys_are_refused() {
    for again in Again::all() {
        let place = again.open(Some(key(1))).await.expect("it is new");
        place.write("backups/a.json", b"list").await.expect("writes");
        again.open(Some(key(1))).await.expect("the key fits");
        for (other, said) in [(None, "--key-file"), (Some(key(2)), "another key")] {
            let error = again.open(other).await.expect_err("is refused");
            assert!(error.message().contains(said), "{error}");
        }
    }
    for again in Again::all() {
        let place = again.open(None).await.expect("it is new");
        place.write("backups/a.json", b"list").await.expect("writes");
        let error = again.open(Some(key(1))).await.expect_err("is refused");
        assert!(error.message().contains("not encrypted"), "{error}");
    }
}

#[tokio::test]
async fn claim_written_in_place_is_listed_and_renewed_in_an_encrypted_target() {
    let storage = Again::Directory(scratch().expect("a directory"));
    let target = storage.open(Some(key(1))).await.expect("opens");
    let Kind::Directory(directory) = &target.kind else { panic!("not a directory") };
    let claim = "running/prune-1";

    directory.write_empty(&target.path(claim)).expect("creates");
    let file = std::fs::File::open(target.show(claim)).expect("exists");
    file.set_modified(SystemTime::UNIX_EPOCH).expect("sets the time");
    directory.write_empty(&target.path(claim)).expect("renews");

    assert!(target.list("running").await.expect("lists")[claim].changed > SystemTime::UNIX_EPOCH);
}
