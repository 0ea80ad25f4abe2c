//! A prune removes the leftovers of interrupted backups, and nothing that another program wrote.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvstore_net::Client;

use super::tests::store;
use super::*;
use crate::{Key, create};

const KEEP_ONE: RetentionPolicy = RetentionPolicy { last: 1, hourly: 0, daily: 0, weekly: 0 };

const FOREIGN: [(&str, &[u8]); 10] = [
    ("backups/postgres/dump.sql", b"create table"),
    ("backups/postgres/1/dump", b"create table"),
    ("backups/postgres/2/dump", b""),
    ("backups/model/3/checkpoint", b"kv"),
    // A user's note inside a backup that the prune removes, and a file of a single-node backup.
    ("backups/a/0/notes.txt", b"notes"),
    ("backups/monday/shard-0/checkpoint", b"kvLSMchk..."),
    ("tables/customers.csv", b"id,name"),
    ("tables/00/000012.sst", b"table"),
    ("tables/00/12-5.sst", b"table"),
    ("tables/archive/00/0000000000000009-5.sst", b"table"),
];

const LEFTOVERS: [(&str, &[u8]); 3] = [
    ("backups/interrupted/0/checkpoint", b"kvLSMchk..."),
    ("backups/interrupted/16/dump", b"kvdump\r\n..."),
    ("tables/3f/3f00000000000009-5.sst", b"table"),
];

async fn directory(root: &tempfile::TempDir, key: Option<Key>) -> BackupTarget {
    BackupTarget::open(root.path().to_str().expect("UTF-8"), key).await.expect("opens")
}

async fn bucket(key: Option<Key>) -> BackupTarget {
    BackupTarget::in_memory(Arc::default(), key).await.expect("opens")
}

async fn listing(place: &BackupTarget) -> BTreeSet<String> {
    let mut files = place.list("tables").await.expect("lists");
    files.extend(place.list("backups").await.expect("lists"));
    files.into_keys().collect()
}

#[tokio::test]
async fn prune_keeps_foreign_files_in_directories_and_buckets() {
    let root = tempfile::tempdir().expect("a temporary directory");
    for place in [directory(&root, None).await, bucket(None).await] {
        store(&place, "b", 2).await;
        for (path, content) in FOREIGN {
            place.write(path, content).await.expect("writes");
        }
        let expected = listing(&place).await;
        store(&place, "a", 1).await;
        for (path, content) in LEFTOVERS {
            place.write(path, content).await.expect("writes");
        }
        let planned = prune(&place, KEEP_ONE, true).await.expect("plans");
        let pruned = prune(&place, KEEP_ONE, false).await.expect("prunes");
        assert_eq!(listing(&place).await, expected);
        assert_eq!((pruned.files, &pruned), (5, &planned));
    }
    assert!(!root.path().join("backups/interrupted").exists());
}

#[tokio::test]
async fn prune_removes_encrypted_leftovers() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let key = || Some(Key::new([1; 32]));
    for place in [directory(&root, key()).await, bucket(key()).await] {
        store(&place, "b", 2).await;
        let expected = listing(&place).await;
        for (path, content) in LEFTOVERS {
            place.write(path, content).await.expect("writes");
        }
        prune(&place, KEEP_ONE, false).await.expect("prunes");
        assert_eq!(listing(&place).await, expected);
    }
}

#[tokio::test]
async fn prune_keeps_foreign_directories() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let place = directory(&root, None).await;
    store(&place, "b", 2).await;
    let cases: [(&str, &[&str], bool); 4] = [
        ("backups/empty", &[], true),
        (".unfinished-upload", &["video.mp4"], true),
        (".unfinished-thesis-draft", &["1"], true),
        (".unfinished-a1B2c3", &["0", "1.sealed", "list"], false),
    ];
    let long_ago = SystemTime::UNIX_EPOCH + Duration::from_hours(24);
    for (name, files, _) in cases {
        let path = root.path().join(name);
        fs::create_dir(&path).expect("creates");
        for file in files {
            fs::write(path.join(file), "content").expect("writes");
        }
        fs::File::open(&path).and_then(|it| it.set_modified(long_ago)).expect("sets the time");
    }
    prune(&place, KEEP_ONE, false).await.expect("prunes");
    for (name, _, stays) in cases {
        assert_eq!(root.path().join(name).exists(), stays, "{name}");
    }
}

#[tokio::test]
async fn backup_rejects_a_name_that_could_overwrite_a_foreign_file() {
    let place = bucket(None).await;
    place.write("backups/postgres/1/dump", b"create table").await.expect("writes");
    // The name is rejected before the client connects, so the listener never has to respond.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    let client = Client::new([endpoint.parse().expect("an endpoint")], Client::TIMEOUT);
    let created = create(&client, &place, Some("postgres".to_owned()), &());
    let created = tokio::time::timeout(Duration::from_secs(20), created).await.expect("returns");
    let error = created.expect_err("is rejected").to_string();
    assert!(error.contains("backups/postgres/1/dump, which kvstore did not write"), "{error}");
}
