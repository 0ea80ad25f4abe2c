//! Intact backups pass verification. Errors name any missing, extra, modified or foreign file.

use std::sync::Arc;
use std::thread;

use kvstore_core::command::{Change, Command};
use kvstore_core::types::{Key, ShardId, Value};
use kvstore_db::node::testing::{Files, TestReplica};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::util::time::{Clock, Timestamp};
use kvstore_storage::wal::Level;
use tempfile::TempDir;

use super::*;

const SHARDS: u32 = 3;

/// Shards with a few keys, and a directory for their backups.
struct Bench {
    place: TempDir,
    shards: Vec<Shard>,
    _replicas: Vec<TestReplica>,
}

impl Bench {
    fn new() -> Self {
        let place = tempfile::tempdir().expect("a temporary directory");
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let environment = Arc::new(MemoryEnvironment::new());
        let replica = |id| {
            let (environment, clock) = (Arc::clone(&environment), Arc::clone(&clock));
            TestReplica::open(id, environment, &Files::default(), clock, Level::Buffered)
        };
        let replicas: Vec<TestReplica> = (0..SHARDS).map(replica).collect();
        let shard = |(id, replica): (u32, &TestReplica)| {
            Shard::new(ShardId(id), Arc::clone(&replica.route))
        };
        let shards: Vec<_> = (0..).zip(&replicas).map(shard).collect();
        for (number, shard) in shards.iter().enumerate() {
            let key = Key::new(format!("key-{number}")).expect("a key");
            let value = Value::Json("1".repeat(number + 1).into());
            let change = Change::Put { key, value, ttl: None, if_version: None };
            let ticket = shard.route().propose_command(Command::from(change)).expect("room");
            tokio::runtime::Builder::new_current_thread()
                .build()
                .expect("a runtime starts")
                .block_on(ticket)
                .expect("stored");
        }
        Self { place, shards, _replicas: replicas }
    }

    fn create(&self, name: &str) -> Result<CopySummary> {
        create(
            self.place.path(),
            Some(name.to_owned()),
            "n1",
            "memory",
            &self.shards,
            &Document::default(),
        )
    }

    /// Makes a complete backup.
    fn backup(&self) -> PathBuf {
        self.create("backup").expect("is made").path
    }
}

fn refused(path: &Path) -> Error {
    verify(path).expect_err("must be refused")
}

/// Changes the manifest and gives it the right checksum.
fn forge(backup: &Path, change: impl FnOnce(&mut Manifest)) {
    let mut manifest = read_manifest(&RealFileSystem, backup).expect("it is intact");
    change(&mut manifest);
    write_manifest(backup, &serde_json::to_string(&manifest).expect("JSON"));
}

fn write_manifest(backup: &Path, json: &str) {
    let text = format!("{json}\n{:08x}\n", crc32c::crc32c(json.as_bytes()));
    fs::write(backup.join(MANIFEST), text).expect("writes");
}

fn dump(shard: u32) -> String {
    format!("shard-{shard}/dump")
}

#[test]
fn backup_lists_its_files_and_verifies() {
    let bench = Bench::new();
    let made = bench.create("monday").expect("is made");
    assert_eq!(made.path, bench.place.path().join("monday"));
    assert_eq!((made.files, made.keys), (SHARDS, u64::from(SHARDS)));
    let manifest = verify(&made.path).expect("it is intact");
    assert_eq!((manifest.node.as_str(), manifest.engine.as_str()), ("n1", "memory"));
    assert_eq!((manifest.shards, manifest.files(), manifest.bytes()), (SHARDS, 3, made.bytes));
    let names: Vec<_> = fs::read_dir(bench.place.path()).expect("lists").collect();
    assert_eq!(names.len(), 1, "nothing else is left");
}

#[test]
fn name_is_a_plain_file_name_and_used_once() {
    let bench = Bench::new();
    for wrong in
        ["", ".", "..", "../x", "a/b", "/x", ".hidden", "a b", "ä", "a\0b", &"x".repeat(65)]
    {
        let error = bench.create(wrong).expect_err("is no name");
        assert_eq!(error.reason(), Reason::InvalidRequest, "{wrong:?}");
    }
    assert_eq!(fs::read_dir(bench.place.path()).expect("lists").count(), 0, "nothing is written");
    bench.create(&"x".repeat(64)).expect("is made");
    let error = bench.create(&"x".repeat(64)).expect_err("is taken");
    assert_eq!(error.reason(), Reason::FailedPrecondition);
}

#[test]
fn backup_without_a_name_has_the_date() {
    let now = Timestamp::from_millis(1_797_779_045_678);
    let place = tempfile::tempdir().expect("a directory");
    for name in ["2026-12-20T15-04-05Z", "2026-12-20T15-04-05Z-2", "2026-12-20T15-04-05Z-3"] {
        assert_eq!(free_name(now, |name| place.path().join(name).exists()), name);
        check_name(name).expect("legal");
        fs::create_dir(place.path().join(name)).expect("creates");
    }
    let bench = Bench::new();
    for _ in 0..2 {
        create(bench.place.path(), None, "n1", "memory", &bench.shards, &Document::default())
            .expect("is made");
    }
}

#[test]
fn backup_that_cannot_be_written_names_the_setting() {
    let bench = Bench::new();
    let file = bench.place.path().join("file");
    fs::write(&file, "").expect("writes");
    let error = create(&file, None, "n1", "memory", &bench.shards, &Document::default())
        .expect_err("is no directory");
    assert_eq!(error.reason(), Reason::FailedPrecondition);
    assert!(error.to_string().contains("kvstore.backup.dir"), "{error}");
}

#[test]
fn leftovers_of_a_crashed_backup_are_replaced() {
    let bench = Bench::new();
    let left = bench.place.path().join(".monday.unfinished").join("shard-0");
    fs::create_dir_all(&left).expect("creates");
    fs::write(left.join("dump"), "half").expect("writes");
    verify(&bench.create("monday").expect("is made").path).expect("it is intact");
}

#[test]
fn foreign_files_under_the_temporary_name_are_kept() {
    let bench = Bench::new();
    let foreign = bench.place.path().join(".monday.unfinished").join("dump.sql");
    fs::create_dir_all(foreign.parent().expect("a parent")).expect("creates");
    fs::write(&foreign, "create table").expect("writes");
    let error = bench.create("monday").expect_err("is rejected");
    assert!(error.message().contains("dump.sql") && foreign.exists(), "{error}");
}

#[test]
fn backup_that_fails_leaves_nothing() {
    let bench = Bench::new();
    let file = bench.place.path().join("file");
    fs::write(&file, "").expect("writes");
    let error =
        create(&file, Some("x".to_owned()), "n1", "memory", &bench.shards, &Document::default());
    assert!(error.is_err());
    // A dangling symlink occupies the name, so the backup is written but cannot be renamed.
    std::os::unix::fs::symlink("nothing", bench.place.path().join("x")).expect("links");
    let error = bench.create("x").expect_err("the name is taken");
    assert!(error.to_string().contains("rename"), "{error}");
    let left = fs::read_dir(bench.place.path()).expect("lists");
    let mut left: Vec<_> = left.map(|entry| entry.expect("reads").file_name()).collect();
    left.sort();
    assert_eq!(left, ["file", "x"]);
}

#[test]
fn exactly_one_of_concurrent_backups_with_the_same_name_succeeds() {
    let bench = Bench::new();
    for round in 0..10 {
        let name = format!("round-{round}");
        let made: Vec<_> = thread::scope(|scope| {
            let makers: Vec<_> = (0..4).map(|_| scope.spawn(|| bench.create(&name))).collect();
            makers.into_iter().map(|maker| maker.join().expect("no panic")).collect()
        });
        assert_eq!(made.iter().filter(|made| made.is_ok()).count(), 1);
        for error in made.into_iter().filter_map(Result::err) {
            assert_eq!(error.reason(), Reason::FailedPrecondition, "{error}");
        }
        verify(&bench.place.path().join(name)).expect("it is intact");
    }
}

#[test]
fn any_bit_flip_or_truncation_is_detected() {
    let bench = Bench::new();
    let backup = bench.backup();
    for name in [MANIFEST.to_owned(), dump(0), dump(2)] {
        let file = backup.join(&name);
        let whole = fs::read(&file).expect("reads");
        for at in 0..whole.len() {
            let mut bent = whole.clone();
            bent[at] ^= 1 << (at % 8);
            for content in [&bent[..], &whole[..at]] {
                fs::write(&file, content).expect("writes");
                let error = refused(&backup);
                assert_eq!(error.reason(), Reason::Corruption, "{name} at {at}: {error}");
                assert!(error.message().contains(&*file.to_string_lossy()), "{error}");
            }
        }
        let longer = [&whole[..], b"\n"].concat();
        fs::write(&file, longer).expect("writes");
        assert_eq!(refused(&backup).reason(), Reason::Corruption, "{name} with a byte more");
        fs::write(&file, whole).expect("writes");
    }
    verify(&backup).expect("it is intact again");
}

#[test]
fn missing_foreign_and_swapped_files_are_refused() {
    let names_it = |backup: &Path, name: &str| {
        let error = refused(backup);
        assert_eq!(error.reason(), Reason::Corruption, "{error}");
        let file = backup.join(name);
        assert!(error.message().contains(&*file.to_string_lossy()), "{error} names {name}");
    };
    let bench = Bench::new();
    let backup = bench.backup();
    let (first, second) = (backup.join(dump(0)), backup.join(dump(1)));

    let aside = bench.place.path().join("aside");
    fs::rename(&first, &aside).expect("renames");
    names_it(&backup, &dump(0));
    fs::rename(&second, &first).expect("renames");
    fs::rename(&aside, &second).expect("renames");
    names_it(&backup, &dump(0));
    fs::rename(&second, &aside).expect("renames");
    fs::rename(&first, &second).expect("renames");
    fs::rename(&aside, &first).expect("renames");
    verify(&backup).expect("all is where it was");

    fs::write(backup.join("shard-1").join("more"), "").expect("writes");
    names_it(&backup, "shard-1/more");
    fs::remove_file(backup.join("shard-1").join("more")).expect("removes");
    fs::create_dir(backup.join("shard-9")).expect("creates");
    fs::write(backup.join("shard-9").join("dump"), "").expect("writes");
    names_it(&backup, "shard-9/dump");
    fs::remove_dir_all(backup.join("shard-9")).expect("removes");

    // Verification rejects a symlink, regardless of what it points to.
    fs::rename(&first, &aside).expect("renames");
    std::os::unix::fs::symlink(&aside, &first).expect("links");
    names_it(&backup, &dump(0));
    fs::remove_file(&first).expect("removes");
    fs::rename(&aside, &first).expect("renames");
    fs::rename(backup.join("shard-2"), &aside).expect("renames");
    std::os::unix::fs::symlink(&aside, backup.join("shard-2")).expect("links");
    names_it(&backup, "shard-2");
}

#[test]
fn path_outside_the_backup_is_rejected_despite_a_valid_checksum() {
    let bench = Bench::new();
    let backup = bench.backup();
    let outside = bench.place.path().join("outside");
    fs::write(&outside, "content").expect("writes");
    let (bytes, crc32c) = checksum(&outside).expect("reads");
    let whole = fs::read(backup.join(MANIFEST)).expect("reads");
    let absolute = outside.display().to_string();
    for path in
        ["../outside", "shard-0/../../outside", absolute.as_str(), "", "..", ".", "./outside"]
    {
        let path = path.to_owned();
        forge(&backup, |manifest| {
            manifest.files.push(BackupFile { path: path.clone(), bytes, crc32c });
        });
        let error = refused(&backup);
        assert_eq!(error.reason(), Reason::Corruption, "{path:?}: {error}");
        assert!(error.message().contains(&format!("{path:?}")), "{error} names {path:?}");
        fs::write(backup.join(MANIFEST), &whole).expect("writes");
    }
}

#[test]
fn manifest_must_list_each_file_once_and_each_shard() {
    let bench = Bench::new();
    let backup = bench.backup();
    let whole = fs::read(backup.join(MANIFEST)).expect("reads");
    let forgeries: [fn(&mut Manifest); 5] = [
        |manifest| manifest.files.push(manifest.files[0].clone()),
        |manifest| manifest.shards += 1,
        |manifest| manifest.shards = u32::MAX,
        |manifest| manifest.shards -= 1,
        |manifest| manifest.shards = 0,
    ];
    for forgery in forgeries {
        forge(&backup, forgery);
        assert_eq!(refused(&backup).reason(), Reason::Corruption);
        fs::write(backup.join(MANIFEST), &whole).expect("writes");
    }
    // Remove a shard's files from the backup and from the manifest.
    fs::remove_dir_all(backup.join("shard-1")).expect("removes");
    forge(&backup, |manifest| manifest.files.retain(|file| !file.path.starts_with("shard-1/")));
    let error = refused(&backup);
    assert!(error.message().contains("3 shards"), "{error}");
}

#[test]
fn missing_or_unsupported_manifest_is_a_failed_precondition() {
    let bench = Bench::new();
    assert_eq!(refused(&bench.place.path().join("none")).reason(), Reason::FailedPrecondition);
    assert_eq!(refused(bench.place.path()).reason(), Reason::FailedPrecondition);
    let backup = bench.backup();
    let json = serde_json::to_string(&read_manifest(&RealFileSystem, &backup).expect("whole"))
        .expect("JSON");
    for other in [
        json.replace("\"version\":1", "\"version\":2"),
        json.replace("kvstore-backup", "another-backup"),
        json.replace("\"node\":", "\"more\":1,\"node\":"),
        "{}".to_owned(),
        "not JSON".to_owned(),
    ] {
        write_manifest(&backup, &other);
        assert_eq!(refused(&backup).reason(), Reason::FailedPrecondition, "{other}");
    }
}

#[test]
fn file_that_was_corrupt_before_it_was_copied_is_rejected() {
    let bench = Bench::new();
    let backup = bench.backup();
    let file = backup.join(dump(2));
    let mut content = fs::read(&file).expect("reads");
    *content.last_mut().expect("not empty") ^= 1;
    fs::write(&file, &content).expect("writes");
    forge(&backup, |manifest| manifest.files[2].crc32c = crc32c::crc32c(&content));

    let error = refused(&backup);

    assert_eq!(error.reason(), Reason::Corruption);
    assert!(error.message().contains(&dump(2)), "{error}");
}
