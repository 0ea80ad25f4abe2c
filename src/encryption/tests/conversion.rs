//! Conversions under an open engine, with crashes, races and full disks.

use std::io::ErrorKind;

use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
use kvstore_storage::engine::testing::{put, rows};
use kvstore_storage::engine::{self, Durability, Environment as _, StorageEngine};
use kvstore_storage::util::fs::replace_file;
use kvstore_storage::util::fs::sim::{Effect, Fault, Operation, Trigger};

use super::*;

const MARKER: &[u8] = b"Zq7-marker-value";
const INITIAL_ROWS: usize = 5;

fn converter(fs: EncryptedFileSystem) -> Converter {
    Converter::new(fs, vec!["/data".into()], 0)
}

fn finish(converter: &mut Converter) {
    assert!((0..1_000).any(|_| converter.step().expect("converts").is_none()));
}

fn open(fs: Arc<dyn FileSystem>, seed: u64) -> engine::Result<Arc<dyn StorageEngine>> {
    LsmEnvironment::open(fs, "/data", LsmOptions { threads: 0, ..LsmOptions::tiny(seed) })?
        .open("a")
}

/// Durably writes row `number`, and flushes every other row to a table.
fn add_row(engine: &dyn StorageEngine, number: usize) -> engine::Result<()> {
    engine.write(&put(format!("k{number:03}").as_bytes(), MARKER), Durability::Sync)?;
    if number % 2 == 1 { engine.flush() } else { Ok(()) }
}

/// Returns a new disk with an engine, whose files are written through `mount`.
fn populated(mount: impl Fn(&SimFileSystem) -> EncryptedFileSystem) -> SimFileSystem {
    let disk = SimFileSystem::new(1);
    let engine = open(Arc::new(mount(&disk)), 1).expect("opens");
    (0..INITIAL_ROWS).try_for_each(|number| add_row(&*engine, number)).expect("writes");
    disk.restart(1)
}

fn has_marker(disk: &SimFileSystem) -> bool {
    let files = Inventory::scan(disk, &["/".into()]).files;
    files.iter().any(|file| read(disk, &file.path).windows(MARKER.len()).any(|it| it == MARKER))
}

/// Converts while rows are written, until the disk crashes. Returns the number of durable rows.
fn convert_under_load(mut converter: Converter) -> usize {
    let mut count = INITIAL_ROWS;
    let Ok(engine) = open(converter.fs().clone(), 2) else { return count };

    for step in 1.. {
        let is_writing = step % 7 == 0;
        if !matches!(converter.step(), Ok(Some(_)))
            || is_writing && add_row(&*engine, count).is_err()
        {
            break;
        }
        count += usize::from(is_writing);
    }
    count
}

#[test]
fn conversion_resumes_after_a_power_loss_at_any_step() {
    for (from, to) in [(None, Some(NEW)), (Some(OLD), Some(NEW)), (Some(OLD), None)] {
        let audit = Arc::<KeystreamAudit>::default();
        let before = populated(|disk| mount(disk, from, &[]).audited_by(Arc::clone(&audit)));
        let start = |disk: &SimFileSystem| {
            converter(mount(disk, to, &[OLD]).audited_by(Arc::clone(&audit)))
        };
        assert_eq!(has_marker(&before), from.is_none());

        let undisturbed = before.restart(0);
        assert!(convert_under_load(start(&undisturbed)) > INITIAL_ROWS);

        for step in 0..undisturbed.steps() {
            println!("power loss at step {step}");
            let disk = before.restart(0);
            disk.crash_at(step);
            let durable = convert_under_load(start(&disk));

            let disk = disk.restart(step);
            let mut resumed = start(&disk);
            let engine = open(resumed.fs().clone(), 3).expect("recovers");
            let recovered = rows(&*engine);
            assert!((durable..=durable + 1).contains(&recovered.len()));
            finish(&mut resumed);

            // Even after another power loss, the old key must be unnecessary.
            let disk = disk.restart(step);
            let fs = mount(&disk, to, &[]);
            let keys = Inventory::scan(&disk, &["/".into()]).bytes_by_key();
            assert_eq!(keys.into_keys().collect::<Vec<_>>(), [fs.keyring().active()]);
            assert_eq!(has_marker(&disk), to.is_none());

            let fs: Arc<dyn FileSystem> = if to.is_some() { Arc::new(fs) } else { Arc::new(disk) };
            assert_eq!(rows(&*open(fs, 4).expect("opens")), recovered);
        }
    }
}

/// Returns a disk with one plaintext file, and a converter that has copied a part of the file.
fn half_converted() -> (SimFileSystem, Converter) {
    let disk = SimFileSystem::new(1);
    disk.create_dir_all("/data".as_ref()).expect("creates");
    write(&disk, "/data/file", &vec![7; 3 << 19]);

    let mut converter = converter(mount(&disk, Some(NEW), &[]));
    while converter.step().expect("converts") == Some(0) {}
    (disk, converter)
}

#[test]
fn file_that_is_removed_during_its_copy_stays_removed() {
    let (disk, mut converter) = half_converted();
    converter.fs().remove("/data/file".as_ref()).expect("removes");
    finish(&mut converter);
    assert_eq!(disk.list("/data".as_ref()).expect("lists"), [""; 0]);
}

#[test]
fn file_that_is_replaced_during_its_copy_keeps_the_new_content() {
    let (_, mut converter) = half_converted();
    replace_file(&**converter.fs(), "/data".as_ref(), "file", b"newer").expect("replaces");
    finish(&mut converter);
    assert!(read(&**converter.fs(), "/data/file") == b"newer");
}

#[test]
fn open_handle_releases_the_original() {
    let (disk, mut converter) = half_converted();
    let file = converter.fs().open_write("/data/file".as_ref()).expect("opens");
    file.write_at(b"secret", 0).expect_err("the file is plaintext");
    finish(&mut converter);

    assert!(disk.used() < 2 << 20, "{} bytes are in use", disk.used());
    let mut bytes = [0; 4];
    file.read_exact_at(&mut bytes, 1 << 20).expect("reads");
    assert_eq!(bytes, [7; 4]);
}

#[test]
fn full_disk_pauses_the_conversion() {
    let (disk, mut converter) = half_converted();
    disk.set_capacity(disk.used());
    let errors: Vec<_> = (0..10).filter_map(|_| converter.step().err()).collect();
    assert!(errors.len() > 1 && errors.iter().all(|error| error.kind() == ErrorKind::StorageFull));
    assert_eq!(disk.list("/data".as_ref()).expect("lists"), ["file"]);

    disk.set_capacity(u64::MAX);
    finish(&mut converter);
    assert!(read(&disk, "/data/file").starts_with(b"kvs-encr"));
}

#[test]
fn full_disk_does_not_extend_a_reopened_manifest() {
    let disk = populated(|disk| mount(disk, Some(NEW), &[]));
    let engine = open(Arc::new(mount(&disk, Some(NEW), &[])), 2).expect("opens");
    let path = ".manifest".to_owned();
    let trigger = Trigger::Calls { operation: Operation::Create, path, skip: 0, times: u64::MAX };
    disk.inject(Fault { trigger, effect: Effect::DiskFull });

    let error = engine.flush().expect_err("the edit needs a new manifest");
    assert!(matches!(error, engine::Error::DiskFull { .. }), "{error}");

    disk.clear_faults();
    engine.flush().expect("flushes");
}

#[test]
fn only_staged_checkpoints_link_stale_tables() {
    let disk = populated(|disk| mount(disk, None, &[]));
    let engine = open(Arc::new(mount(&disk, Some(NEW), &[])), 2).expect("opens");

    for (directory, has_plaintext) in [("/out/1", true), ("/copy", false)] {
        engine.checkpoint(directory.as_ref()).expect("copies");
        let bytes = Inventory::scan(&disk, &[directory.into()]).bytes_by_key();
        assert_eq!(bytes.contains_key(&None), has_plaintext, "{directory}");
    }
}

#[test]
fn scrub_reports_the_corrupt_header_of_an_open_table() {
    let disk = populated(|disk| mount(disk, Some(NEW), &[]));
    let engine = open(Arc::new(mount(&disk, Some(NEW), &[])), 2).expect("opens");
    assert_eq!(rows(&*engine).len(), INITIAL_ROWS);

    let files = Inventory::scan(&disk, &["/data".into()]).files;
    for table in files.iter().filter(|file| file.path.extension().is_some_and(|it| it == "sst")) {
        disk.corrupt(&table.path, 30, 1).expect("corrupts");
    }

    let mut scrub = engine.scrub().expect("the LSM engine scrubs");
    let error = std::iter::from_fn(|| scrub.step().transpose()).find_map(Result::err);
    assert!(matches!(error, Some(engine::Error::Corruption { .. })), "{error:?}");
}
