//! Round trips, files that etcd has written, and corrupt files. `tests/etcd` has etcd restore the
//! writer's files.

mod invariants;

use std::collections::BTreeMap;
use std::env::temp_dir;
use std::io::{self, Read as _};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use crate::etcd_snapshot::bolt::Loader;
use crate::etcd_snapshot::scratch::Scratch;
use crate::etcd_snapshot::{
    AuthState, CHECKSUM_BYTES, Change, ExportReport, KeyValue, Lease, ROOT, Records, Snapshot,
    SnapshotWriter, User,
};

const PAGE_BYTES: usize = 4096;

/// Returns a file that `make-fixtures` has created with etcd.
fn fixture(name: &str) -> Vec<u8> {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/etcd_snapshot");
    std::fs::read(format!("{directory}/{name}")).expect("the fixture exists")
}

fn open(data: &[u8]) -> Snapshot {
    Snapshot::from_bytes(Bytes::copy_from_slice(data)).expect("a valid snapshot")
}

#[track_caller]
fn assert_rejected(data: &[u8], text: &str) {
    let error = Snapshot::from_bytes(Bytes::copy_from_slice(data)).err().expect("an error");
    assert!(error.to_string().contains(text), "{error}");
}

fn all<T>(records: Records<T>) -> Vec<T> {
    records.collect::<Result<_, _>>().expect("valid records")
}

fn keys(snapshot: &Snapshot) -> Vec<KeyValue> {
    all(snapshot.keys(&temp_dir()).expect("sorted"))
}

fn record(key: u32, revision: i64, value_bytes: usize) -> KeyValue {
    KeyValue {
        key: key.to_le_bytes().to_vec().into(),
        create_revision: 2,
        mod_revision: revision,
        version: revision - 1,
        value: vec![key.to_le_bytes()[0]; value_bytes].into(),
        lease: -i64::from(key % 3),
    }
}

fn finish(writer: SnapshotWriter, revision: i64) -> io::Result<Vec<u8>> {
    let mut data = Vec::new();
    writer.finish(revision, AuthState::default())?.read_to_end(&mut data)?;
    Ok(data)
}

/// Returns a snapshot of `count` keys, of which two fill a leaf.
fn filled(mut writer: SnapshotWriter, count: u32) -> io::Result<Vec<u8>> {
    (0..count).try_for_each(|key| writer.add_key(&record(key, 2, 1900)))?;
    finish(writer, 2)
}

#[test]
fn random_histories_round_trip() {
    for seed in 0..20 {
        let mut random = SmallRng::seed_from_u64(seed);
        let last = random.random_range(1..800);
        let mut expected = BTreeMap::new();
        let mut writes = Vec::new();
        for revision in 2..=last {
            let size_max = 1 << random.random_range(0..15);
            let put =
                record(random.random_range(0..200), revision, random.random_range(0..size_max));
            let is_delete = random.random_ratio(1, 4);
            expected.insert(put.key.clone(), (!is_delete).then(|| put.clone()));
            writes.push((put, is_delete));
        }

        let mut writer = SnapshotWriter::new(&temp_dir());
        let mut leases = BTreeMap::new();
        writes.shuffle(&mut random);
        for (put, is_delete) in &writes {
            if *is_delete {
                writer.add_tombstone(put.key.clone(), put.mod_revision).expect("added");
            } else {
                writer.add_key(put).expect("added");
            }

            let id = random.random_range(-300..300) | 1;
            let lease = Lease { id, ttl: put.mod_revision, remaining_ttl: 0 };
            writer.add_lease(&lease).expect("added");
            leases.entry(id.cast_unsigned()).or_insert(lease);
        }

        let revision = last + random.random_range(0..2);
        let snapshot = open(&finish(writer, revision).expect("written"));
        assert_eq!(snapshot.revision(), revision, "seed {seed}");
        assert_eq!(snapshot.compacted_revision().max(1), revision, "seed {seed}");
        assert_eq!(all(snapshot.changes()).len(), writes.len(), "seed {seed}");
        assert!(keys(&snapshot).iter().eq(expected.values().flatten()), "seed {seed}");
        assert!(all(snapshot.leases()).iter().eq(leases.values()), "seed {seed}");
    }
}

#[test]
fn trees_of_every_shape_round_trip() {
    for count in 0..180 {
        let data = filled(SnapshotWriter::new(&temp_dir()), count).expect("written");
        assert_eq!(keys(&open(&data)).len(), count as usize);
    }
}

#[test]
fn random_users_and_their_report_round_trip() {
    for seed in 0..20 {
        let mut random = SmallRng::seed_from_u64(seed);
        let names = (0..seed * 10).map(|id| format!("{id:03}").repeat(random.random_range(1..170)));
        let names: Vec<_> = names.chain([ROOT.to_owned()]).collect();
        let user = |name: &String| User {
            name: name.clone().into(),
            roles: vec![ROOT.to_owned()],
            ..User::default()
        };
        let expected: Vec<_> = names.iter().map(user).collect();
        let report = ExportReport { warnings: names, has_placeholder_root: random.random() };

        let mut users = expected.clone();
        users.shuffle(&mut random);
        let is_enabled = random.random();
        let auth = AuthState { is_enabled, users, roles: Vec::new(), report: report.clone() };
        let mut file = SnapshotWriter::new(&temp_dir()).finish(1, auth).expect("written");
        let mut data = Vec::new();
        file.read_to_end(&mut data).expect("read");

        let snapshot = open(&data);
        assert_eq!(snapshot.auth_enabled(), is_enabled, "seed {seed}");
        assert_eq!(all(snapshot.users()), expected, "seed {seed}");
        assert_eq!(*snapshot.report(), report, "seed {seed}");
    }
}

#[test]
fn any_rejected_disk_write_fails_the_snapshot() {
    let succeeds = |rejected| {
        let calls = AtomicU64::new(0);
        let writer = SnapshotWriter::with_admission(&temp_dir(), move |_| {
            let is_rejected = calls.fetch_add(1, Ordering::Relaxed) == rejected;
            if is_rejected { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        });
        filled(writer, 50).is_ok()
    };

    let outcomes: Vec<_> = (0..30).map(succeeds).collect();
    assert!(outcomes.is_sorted() && !outcomes[10] && outcomes[29], "{outcomes:?}");
}

#[test]
fn writer_rejects_impossible_revisions() {
    let mut writer = SnapshotWriter::new(&temp_dir());
    writer.add_key(&record(1, 1, 0)).expect_err("modified before it was created");
    writer.add_key(&record(1, 5, 0)).expect("added");
    finish(writer, 4).expect_err("a key is newer than the store");
}

#[test]
fn files_of_etcd_are_read() {
    for (name, has_checksum, revisions) in [
        ("3.4.16-snapshot", true, (15, 3)),
        ("3.4.16-database", false, (15, 3)),
        ("3.7.4-snapshot", true, (15, 3)),
        ("3.7.4-database", false, (15, 3)),
        ("3.7.4-bumped", false, (1015, 1015)),
    ] {
        let snapshot = open(&fixture(name));
        assert_eq!(snapshot.has_checksum(), has_checksum, "{name}");
        assert_eq!((snapshot.revision(), snapshot.compacted_revision()), revisions, "{name}");
        let delete = Change::Delete { key: "gone".into(), revision: 15 };
        assert_eq!(all(snapshot.changes()).last(), Some(&delete));

        let [large, leased, updated] = &keys(&snapshot)[..] else { panic!("{name}: wrong keys") };
        assert_eq!((large.value.len(), large.version), (900, 9));
        assert_eq!((updated.create_revision, updated.mod_revision, updated.version), (2, 3, 2));
        assert_eq!(updated.value, "new");
        assert_eq!(
            all(snapshot.leases()),
            [Lease { id: leased.lease, ttl: 600, remaining_ttl: 0 }]
        );

        let [ada, root] = &all(snapshot.users())[..] else { panic!("{name}: wrong users") };
        assert!(snapshot.auth_enabled() && root.password.starts_with(b"$2a$"));
        assert!(ada.options.as_ref().is_some_and(|options| options.no_password));
        assert_eq!(ada.roles, ["app"]);

        let permission = &all(snapshot.roles())[0].permissions[0];
        assert_eq!(permission.kind, 1);
        assert_eq!([&permission.key, &permission.range_end], ["app/", "app0"]);
    }
}

#[test]
fn truncation_and_bit_flips_in_a_snapshot_are_detected() {
    let data = fixture("3.7.4-snapshot");
    for position in (21..data.len()).step_by(38).chain([data.len() - 1]) {
        assert_rejected(&data[..position], "truncated");

        let mut flipped = data.clone();
        flipped[position] ^= 1;
        assert_rejected(&flipped, "checksum");
    }
    assert_rejected(&data[..3 * PAGE_BYTES], "truncated");
}

#[test]
fn foreign_files_are_identified() {
    assert_rejected(b"", "it is empty");
    assert_rejected(b"\x1f\x8b\x08", "gzip");
    assert_rejected(&[&[0; 257][..], b"ustar"].concat(), "tar");
    assert_rejected(&[&[0; 16][..], b"\xed\x0c\xda\xed"].concat(), "big-endian");
    assert_rejected(&[b'x'; PAGE_BYTES], "not an etcd snapshot");

    let file = Scratch::new(&temp_dir(), |_| Ok(())).create().expect("a file");
    let mut database = Loader::new(file).finish().expect("a database");
    let mut data = Vec::new();
    database.read_to_end(&mut data).expect("read");
    assert_rejected(&data, "no bucket \"key\"");
}

#[test]
fn directory_and_database_of_a_running_etcd_are_rejected() {
    let error = |path| Snapshot::open(path).err().expect("an error").to_string();
    let directory = temp_dir();
    assert!(error(&directory).contains("member/snap/db"));

    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, fixture("3.7.4-database")).expect("written");
    assert_eq!(keys(&Snapshot::open(file.path()).expect("not locked")).len(), 3);

    file.as_file().lock().expect("locked");
    assert!(error(file.path()).contains("in use"));
}

#[test]
fn cycles_and_shared_pages_are_rejected() {
    let mut data = filled(SnapshotWriter::new(&temp_dir()), 6).expect("written");
    data.truncate(data.len() - CHECKSUM_BYTES);
    let branch = PAGE_BYTES * data.chunks(PAGE_BYTES).position(|it| it[8] == 1).expect("a branch");
    let first_child = branch + 24;
    let second_child = branch + 40;

    data.copy_within(first_child..first_child + 8, second_child);
    assert_rejected(&data, "out of order");

    data.copy_within(branch..branch + 8, first_child);
    assert_rejected(&data, "cycle");
}

#[test]
fn mutated_databases_are_rejected_or_consistent() {
    let databases = ["3.4.16-database", "3.7.4-database", "3.7.4-bumped"].map(fixture);
    let mut random = SmallRng::seed_from_u64(1);

    for _ in 0..10_000 {
        let mut data = databases.choose(&mut random).expect("not empty").clone();
        for _ in 0..random.random_range(1..6) {
            // Prefer the start of a page, which has the header and the elements.
            let page = random.random_range(2..data.len() / PAGE_BYTES);
            let span = 1 << random.random_range(4..12);
            let position = page * PAGE_BYTES + random.random_range(0..span);
            data[position] = random.random::<u8>() >> random.random_range(0..8);
        }
        invariants::check(&data);
    }
}
