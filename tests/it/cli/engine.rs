//! Tests `kvstore engine`, which inspects the files of a stopped node without modifying them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Instant, SystemTime};

use kvstore_net::proto::v1::DeleteRequest;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::compatibility::released_data::{RELEASES, stored, unpacked};
use crate::support::cli::{Ended, kvstore, program, run};
use crate::support::node::{TestNode, WAIT_TIMEOUT, put};
use crate::support::process::Program;

/// Settings so small that a few hundred keys make tables in several levels.
pub(crate) const SMALL: [&str; 4] = [
    "kvstore.hash-ring.shards=2",
    "kvstore.hash-ring.split-at-start=true",
    "kvstore.storage.memtable.max-size=64KB",
    "kvstore.storage.sstable.max-size=64KB",
];

fn engine(args: &[&str]) -> Ended {
    run(program().arg("engine").args(args), b"")
}

/// Returns the path, size and modification time of every file below `directory`.
fn listing(directory: &Path) -> Vec<(PathBuf, u64, SystemTime)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        let data = path.metadata().expect("it is there");
        found.push((path.clone(), data.len(), data.modified().expect("a time")));
        if path.is_dir() {
            found.extend(listing(&path));
        }
    }
    found.sort();
    found
}

/// Returns the documents that a node serves, as sorted lines.
fn served(grpc_url: &str) -> Vec<String> {
    sorted(&run(program().args(["scan", "--endpoint", grpc_url]), b"").done())
}

fn sorted(lines: &str) -> Vec<String> {
    let mut lines: Vec<_> = lines.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Returns the output of `dump` for the data directory, as sorted lines.
fn dumped(data: &Path) -> Vec<String> {
    sorted(&engine(&["dump", data.to_str().expect("text")]).done())
}

/// The keys in a listing, with their versions.
fn versions(lines: &[String]) -> BTreeMap<String, u64> {
    let read = |line: &String| {
        let line: Value = serde_json::from_str(line).expect("an object");
        let (key, version) = (line["key"].as_str(), line["version"].as_u64());
        (key.expect("text").to_owned(), version.expect("a number"))
    };
    lines.iter().map(read).collect()
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("writable");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() { copy(&path, &target) } else { drop(std::fs::copy(&path, target)) }
    }
}

/// Returns a stopped node with data, and the lines of a scan from before the stop.
async fn stopped_node() -> (TestNode, Vec<String>) {
    let mut node = TestNode::with(&SMALL).await;
    let mut client = node.client().await;
    for number in 0..400 {
        let document = format!("{{\"number\": {number}, \"text\": \"{}\"}}", "x".repeat(500));
        client.put(put(format!("k/{number}"), document)).await.expect("stored");
    }
    for number in 0..40 {
        let key = format!("k/{}", number * 3);
        client.delete(DeleteRequest { key, ..DeleteRequest::default() }).await.expect("deleted");
    }
    drop(client);
    let data = node.data();
    let in_use = engine(&["verify", data.to_str().expect("text")]).failed(1);
    assert!(in_use.contains("in use by another process"), "{in_use}");
    let lines = served(&node.grpc_url());
    node.stop().await;
    (node, lines)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn the_files_of_a_stopped_node_are_checked_counted_and_printed_and_stay_as_they_are() {
    let (mut node, scanned) = stopped_node().await;
    let data = node.data();
    let data_text = data.to_str().expect("text");
    let part = data.join("lsm");
    let before = listing(&data);

    for directory in [data_text, part.to_str().expect("text")] {
        let sound = engine(&["verify", directory]).done();
        assert!(sound.contains("all sound"), "{sound}");
    }
    let verified = engine(&["verify", data_text, "-o", "json"]).json();
    assert_eq!((&verified["sound"], &verified["damage"]), (&true.into(), &serde_json::json!([])));
    assert!(verified["files"].as_u64() > Some(8), "{verified}");

    let stats = engine(&["stats", data_text, "-o", "json"]).json();
    let engines = stats["engines"].as_array().expect("a list");
    let names: Vec<_> = engines.iter().map(|of_engine| &of_engine["name"]).collect();
    assert_eq!(names, ["meta", "shard-0", "shard-1"]);
    for of_engine in &engines[1..] {
        assert_eq!(of_engine["newestWrite"], of_engine["flushedWrite"], "{of_engine}");
        let levels = of_engine["levels"].as_array().expect("a list");
        assert!(
            levels
                .iter()
                .any(|level| level["tombstones"].as_u64() > Some(0)
                    || level["level"].as_u64() > Some(0)),
            "{of_engine}"
        );
        assert!(of_engine["keysEstimate"].as_u64() > Some(100), "{of_engine}");
    }
    let text = engine(&["stats", data_text]).done();
    assert!(text.starts_with("ENGINE") && text.contains("shard-1"), "{text}");

    assert_eq!(dumped(&data), scanned, "the files hold what the node served");
    let one = engine(&["dump", data_text, "--engine", "shard-0"]).done();
    assert!((1..scanned.len()).contains(&one.lines().count()));
    let meta = engine(&["dump", data_text, "--engine", "meta"]).json();
    assert_eq!(meta["key"], "cluster", "the state of the cluster, on request only");
    let unknown = engine(&["dump", data_text, "--engine", "shard-2"]).failed(1);
    assert!(unknown.contains("there is no engine shard-2"), "{unknown}");
    let raw = engine(&["dump", data_text, "--raw"]).done();
    assert!(raw.lines().count() > scanned.len(), "also tombstones and bookkeeping");
    for line in raw.lines() {
        let line: Value = serde_json::from_str(line).expect("an object");
        assert!(line["write"].is_u64() && line["key"].is_string(), "{line}");
    }

    assert_eq!(listing(&data), before, "inspection is read-only");
    node.open().await;
    assert_eq!(served(&node.grpc_url()).len(), scanned.len());
}

/// Writes documents until the node dies, and records the version of each acknowledged write.
async fn store(url: String, writer: u32, acknowledged: &Mutex<BTreeMap<String, u64>>) {
    let Ok(mut client) = KvServiceClient::connect(url).await else { return };
    for number in 0.. {
        // Some keys are written repeatedly.
        let key = format!("{writer}/{}", if number % 4 == 0 { 0 } else { number });
        let document = format!("{{\"number\": {number}, \"text\": \"{}\"}}", "x".repeat(300));
        let Ok(stored) = client.put(put(key.clone(), document)).await else { return };
        acknowledged.lock().expect("no panic").insert(key, stored.into_inner().version);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn dump_after_kill_9_has_every_acknowledged_write() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let data = directory.path().join("data");
    // The second iteration reuses the data directory of the first iteration.
    let mut has_replayed = false;
    for wanted in [300, 1500] {
        let node = Program::start(directory.path(), &SMALL);
        let acknowledged = Mutex::new(BTreeMap::new());
        let kill = async {
            let deadline = Instant::now() + WAIT_TIMEOUT;
            while acknowledged.lock().expect("no panic").len() < wanted {
                assert!(Instant::now() < deadline, "the load makes no progress");
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
            node.signal(Signal::KILL);
        };
        let url = || node.grpc.clone();
        let load = |writer| store(url(), writer, &acknowledged);
        tokio::join!(load(0), load(1), load(2), load(3), kill);
        drop(node);

        let before = listing(&data);
        let dump = dumped(&data);
        let versions = versions(&dump);
        for (key, version) in acknowledged.into_inner().expect("no panic") {
            // A later write may have been applied without being acknowledged.
            assert!(versions.get(&key) >= Some(&version), "{key} at version {version} is lost");
        }
        let path = data.to_str().expect("text");
        assert_eq!(dumped(&data.join("lsm")), dump, "the part knows where the log is");
        engine(&["verify", path]).done();
        let stats = engine(&["stats", path, "-o", "json"]).json();
        let in_log = |engine: &Value| engine["logEntries"].as_u64() > Some(0);
        // Do not require unflushed log entries in every iteration, because the node may have been
        // killed just after a flush.
        has_replayed |= stats["engines"].as_array().expect("a list").iter().any(in_log);
        assert_eq!(listing(&data), before, "inspection is read-only");

        let node = Program::start(directory.path(), &SMALL);
        assert_eq!(served(&node.grpc), dump, "the next start finds the same");
    }
    assert!(has_replayed, "no round left unflushed writes in the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dump_round_trips_through_batch() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Program::start(directory.path(), &SMALL);
    let lines = br#"{"key":"a","value":{ "x": 1.0 }}
{"key":"b","raw":"AAH/"}
{"key":"c/\u00e4","value":"text","ttl":100000}
"#;
    let client = |url: &str, args: &[&str], input: &[u8]| {
        run(program().args(args).env("KVSTORE_ENDPOINTS", url), input)
    };
    assert_eq!(client(&node.grpc, &["batch"], lines).code, 0);
    node.signal(Signal::KILL);
    node.wait();
    let dump = engine(&["dump", directory.path().join("data").to_str().expect("text")]).done();
    assert_eq!(dump.lines().count(), 3, "{dump}");

    let other = TestNode::start().await;
    assert_eq!(kvstore(&other, &["batch"], dump.as_bytes()).code, 0);
    // Ignore versions and exact TTLs, because each node assigns its own versions and time passes.
    let content = |line: &String| {
        let mut line: Value = serde_json::from_str(line).expect("an object");
        let fields = line.as_object_mut().expect("an object");
        fields.remove("version").expect("a number");
        let expires = fields.remove("ttl").is_some();
        (line, expires)
    };
    let contents = |lines: Vec<String>| lines.iter().map(content).collect::<Vec<_>>();
    assert_eq!(contents(served(&other.grpc_url())), contents(sorted(&dump)));
}

#[test]
fn dump_reads_directories_of_earlier_releases() {
    for release in RELEASES {
        let stored = stored(release).into_iter();
        let expected: BTreeMap<_, _> =
            stored.map(|(key, (_, version, _))| (key, version)).collect();
        let directory = unpacked(&format!("{release}-alone.tar.gz"));
        let data = directory.path().join("alone");
        engine(&["verify", data.to_str().expect("text")]).done();
        assert_eq!(versions(&dumped(&data)), expected, "{release}");
        let cluster = unpacked(&format!("{release}-cluster.tar.gz"));
        for member in ["n1", "n2", "n3"] {
            let data = cluster.path().join(member);
            engine(&["verify", data.to_str().expect("text")]).done();
            // Compare only keys, because the cluster assigned different versions.
            assert!(versions(&dumped(&data)).keys().eq(expected.keys()), "{release}: {member}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_changed_byte_in_any_kind_of_file_is_found_with_the_files_name() {
    let (node, _) = stopped_node().await;
    let verified = engine(&["verify", node.data().to_str().expect("text"), "-o", "json"]).json();
    let remarks = verified["remarks"].to_string();
    // Skip obsolete files that a compaction left behind, which `verify` lists in its remarks.
    let is_used = |path: &PathBuf| !remarks.contains(&*path.to_string_lossy());
    let files = listing(&node.data()).into_iter().map(|file| file.0);
    let files: Vec<_> = files.filter(is_used).collect();
    let kinds = ["catalogue", "CURRENT", ".manifest", ".sst", ".wal", "replicas.json"];
    for kind in kinds {
        let victim = files.iter().find(|path| path.to_string_lossy().ends_with(kind));
        let victim = victim.unwrap_or_else(|| panic!("there is no {kind} in {files:?}"));
        let name = victim.strip_prefix(node.data()).expect("it lies there");
        // Corrupt only bytes that are in use, because manifests and logs end in preallocated space.
        let size = victim.metadata().expect("it is there").len();
        for place in if matches!(kind, ".manifest" | ".wal") { [9, 40] } else { [9, size - 1] } {
            let scratch = tempfile::tempdir().expect("a temporary directory");
            copy(&node.data(), scratch.path());
            let file = scratch.path().join(name);
            let mut content = std::fs::read(&file).expect("readable");
            let place = usize::try_from(place).expect("small");
            content[place] ^= 1;
            std::fs::write(&file, content).expect("writable");
            let before = listing(scratch.path());
            let ended = engine(&["verify", scratch.path().to_str().expect("text")]);
            let what = format!("{} at {place}", file.display());
            assert_eq!(ended.code, 1, "{what}: {}", String::from_utf8_lossy(&ended.out));
            assert!(ended.err.contains(&*file.to_string_lossy()), "{what}: {}", ended.err);
            assert!(ended.err.contains("kvstore: CORRUPTION: "), "{what}: {}", ended.err);
            assert_eq!(listing(scratch.path()), before, "{what}: inspection is read-only");
        }
    }
    let scratch = tempfile::tempdir().expect("a temporary directory");
    copy(&node.data(), scratch.path());
    let table = files.iter().find(|path| path.extension().is_some_and(|end| end == "sst"));
    let name = table.expect("a table").strip_prefix(node.data()).expect("it lies there");
    std::fs::remove_file(scratch.path().join(name)).expect("removable");
    let ended = engine(&["verify", scratch.path().to_str().expect("text")]);
    assert!(ended.code == 1 && ended.err.contains("is missing"), "{}", ended.err);
}

#[test]
#[ignore = "long"]
fn dump_skips_a_corrupt_block_and_names_the_lost_and_doubtful_keys() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Program::start(directory.path(), &[]);
    let cli = |args: &[&str], input: &str| {
        run(program().args(args).args(["--endpoint", &node.grpc]), input.as_bytes())
    };
    let load = |step, text: &dyn Fn(u64) -> String| {
        let line = |number| json!({ "key": format!("k/{number:04}"), "value": text(number) });
        let lines: Vec<_> = (0..1_500).step_by(step).map(|it| line(it).to_string()).collect();
        assert_eq!(cli(&["batch"], &lines.join("\n")).code, 0);
    };

    // The newer and larger table overwrites every second key.
    load(1, &|_| "old".to_owned());
    cli(&["compact"], "").done();
    load(2, &|seed| Alphanumeric.sample_string(&mut StdRng::seed_from_u64(seed), 1_000));
    cli(&["flush"], "").done();
    let stored = served(&node.grpc);
    node.stop();

    let data = directory.path().join("data");
    let tables = listing(&data).into_iter().filter(|it| it.0.extension() == Some("sst".as_ref()));
    let (table, ..) = tables.max_by_key(|it| it.1).expect("a table");
    let mut content = std::fs::read(&table).expect("readable");
    let position = content.len() * 3 / 4;
    content[position] ^= 1;
    std::fs::write(&table, content).expect("writable");

    let ended = engine(&["dump", data.to_str().expect("text")]);
    assert_eq!(ended.code, 1, "{}", ended.err);
    assert!(ended.err.contains("lost keys after \"k/"), "{}", ended.err);
    assert!(ended.err.contains(&*table.to_string_lossy()), "{}", ended.err);

    let dump = sorted(&String::from_utf8_lossy(&ended.out));
    assert_eq!(dump.len(), stored.len());
    let outdated: Vec<_> = dump.into_iter().filter(|line| !stored.contains(line)).collect();
    assert!((1..50).contains(&outdated.len()), "{outdated:?}");
    for key in versions(&outdated).keys() {
        let warning = format!("exported {key:?}, but a lost block may have had a newer value");
        assert!(ended.err.contains(&warning), "{key}: {}", ended.err);
    }
}

#[test]
fn a_directory_without_an_engine_is_refused_and_stays_empty() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().to_str().expect("text");
    for command in ["verify", "stats", "dump"] {
        let refused = engine(&[command, path]).failed(1);
        assert!(refused.contains("holds no lsm environment"), "{refused}");
    }
    assert_eq!(listing(directory.path()), []);
}
