//! Tests cluster backup to a directory, and restore from it, through the CLI.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::put_request;
use tonic::transport::Channel;

use crate::support::cli::kvstore;
use crate::support::node::{TestNode, eventually, get, put, text};

/// Settings for a restore target with more shards than the source.
pub(super) const SPLIT: [&str; 2] =
    ["kvstore.hash-ring.shards=4", "kvstore.hash-ring.split-at-start=true"];

/// Stores some documents of each kind.
async fn fill(node: &TestNode) {
    let mut client = node.client().await;
    for number in 0..300 {
        client.put(put(format!("k/{number:03}"), number.to_string())).await.expect("stored");
    }
    for (key, ttl) in [("t/long", Some(1_000)), ("t/short", Some(1)), ("raw", None)] {
        let mut put = put(key, "0");
        put.ttl = ttl;
        if key == "raw" {
            // Incompressible data.
            let bytes =
                (0..5_000_u64).flat_map(|it| it.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
            put.content = Some(put_request::Content::Raw(bytes.collect::<Vec<_>>().into()));
        }
        client.put(put).await.expect("stored");
    }
    client
        .delete(kvstore_net::proto::v1::DeleteRequest { key: "k/007".into(), ..Default::default() })
        .await
        .expect("deleted");

    // A restore would otherwise warn about this key, depending on the machine's speed.
    eventually("the key expires", || async {
        node.client().await.get(get("t/short")).await.is_err()
    })
    .await;
}

pub(super) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).expect("lists") {
        let path = entry.expect("reads").path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn backup_restores_into_a_cluster_with_a_different_shard_count() {
    for engine in ["lsm", "sled", "memory"] {
        let place = tempfile::tempdir().expect("a temporary directory");
        let directory = place.path().join("backups");
        let directory = directory.to_str().expect("a text");
        let node = TestNode::with(&[&format!("kvstore.storage.engine={engine}")]).await;
        fill(&node).await;
        let create = |name: &str| {
            kvstore(&node, &["backup", "create", directory, "--name", name, "-o", "json"], b"")
        };
        let first = create("one").json();
        assert!(first["keys"] == 301 && first["consistent"] == true, "{first}");
        let second = create("two").json();
        if engine == "lsm" {
            let (new, all) = (second["newBytes"].as_u64(), second["bytes"].as_u64());
            assert!(new < Some(8_000) && all > Some(20_000), "{second}");
        }
        assert!(create("two").failed(1).contains("\"two\" already"));
        let listed = kvstore(&node, &["backup", "list", directory], b"").done();
        let order = listed.find("one").zip(listed.find("two"));
        assert!(order.is_some_and(|(one, two)| one < two), "{listed}");
        for deep in [&[][..], &["--deep"]] {
            let verify = ["backup", "verify", directory];
            let verified = kvstore(&node, &[&verify[..], deep].concat(), b"").done();
            assert!(verified.starts_with("2 backups, "), "{verified}");
        }

        let mut source = node.client().await;
        let target = TestNode::with(&SPLIT).await;
        let restore = |more: &[&str]| {
            kvstore(&target, &[&["backup", "restore", directory][..], more].concat(), b"")
        };
        assert_eq!(restore(&[]).done(), "two: restored 301 keys\n");
        let mut client = target.client().await;
        for key in ["k/000", "k/299", "raw", "t/long"] {
            // Read the copy first, because both TTLs count down between the reads.
            let after = client.get(get(key)).await.expect("there").into_inner();
            let before = source.get(get(key)).await.expect("there").into_inner();
            assert_eq!((after.version, &after.content), (before.version, &before.content));
            let ttl = (before.ttl, after.ttl);
            assert!(ttl.0.is_some() == ttl.1.is_some() && ttl.1 >= ttl.0, "{ttl:?}");
        }
        client.get(get("k/007")).await.expect_err("it was deleted");
        let version = client.put(put("k/000", "1")).await.expect("stored").into_inner().version;
        assert!(version > 1_000_000_000, "no condition from before fits: {version}");
        assert!(restore(&[]).failed(1).contains("holds keys"));
        client.get(get("k/001")).await.expect("it serves all the same");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn damaged_backup_is_found_and_nothing_is_written() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let directory = place.path().to_str().expect("a text").to_owned();
    let node = TestNode::start().await;
    fill(&node).await;
    kvstore(&node, &["backup", "create", &directory, "--name", "one"], b"").done();
    let target = TestNode::start().await;
    let refused = |what: &str, name: &str| {
        let verified = kvstore(&node, &["backup", "verify", &directory, "--deep"], b"");
        let (code, said) = (verified.code, verified.err);
        assert!(code == 1 && said.contains(name), "{what}: {said} names {name}");
        let restored = kvstore(&target, &["backup", "restore", &directory], b"").failed(1);
        assert!(restored.contains(name), "{what}: {restored} names {name}");
    };
    let all = files(place.path());
    assert!(all.len() >= 3, "{all:?}");
    for file in &all {
        let name = file.file_name().and_then(|name| name.to_str()).expect("a text");
        let whole = std::fs::read(file).expect("readable");
        for at in [0, whole.len() / 2, whole.len() - 1] {
            let mut bent = whole.clone();
            bent[at] ^= 1;
            std::fs::write(file, bent).expect("writable");
            refused("a changed byte", name);
        }
        std::fs::write(file, &whole[..whole.len() - 1]).expect("writable");
        refused("a cut", name);
        if !has_extension(name, "json") {
            std::fs::remove_file(file).expect("removable");
            refused("a missing file", name);
            let again = kvstore(&node, &["backup", "create", &directory, "--name", "two"], b"");
            again.done();
            if has_extension(name, "sst") {
                kvstore(&node, &["backup", "verify", &directory, "--deep"], b"").done();
            }
            std::fs::remove_file(place.path().join("backups/two.json")).expect("removable");
        }
        std::fs::write(file, whole).expect("writable");
    }
    let mut client = target.client().await;
    client.put(put("k", "1")).await.expect("the cluster was not touched");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_node_with_a_corrupt_table_fails() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let backups = format!("kvstore.backup.dir={}", place.path().display());
    let node = TestNode::with(&["kvstore.storage.engine=lsm", &backups]).await;
    let mut client = node.client().await;
    for number in 0..20 {
        let value: Vec<_> = (0..1_000).map(|item| item * 7_919 + number).collect();
        client.put(put(format!("k/{number}"), format!("{value:?}"))).await.expect("stored");
    }
    kvstore(&node, &["backup", "create", "--name", "first"], b"").done();

    let copied = files(place.path());
    let live = files(&node.data());
    let tables = live.iter().filter(|file| file.extension().is_some_and(|it| it == "sst"));
    let table = tables.max_by_key(|file| file.metadata().expect("exists").len());
    let table = table.expect("a table");
    let content = std::fs::read(table).expect("reads");
    let middle = content.len() / 2;
    let file = std::fs::File::options().write(true).open(table).expect("opens");
    file.write_all_at(&[!content[middle]], middle as u64).expect("writes");

    let error = kvstore(&node, &["backup", "create", "--name", "second"], b"").failed(1);
    assert!(error.contains("CORRUPTION"), "{error}");
    assert_eq!(files(place.path()), copied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_node_refuses_options_that_it_would_ignore() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let node = TestNode::with(&[&format!("kvstore.backup.dir={}", place.path().display())]).await;
    let refused = kvstore(&node, &["backup", "create", "--key-file", "key"], b"").failed(2);
    assert!(refused.contains("not encrypted") && files(place.path()).is_empty(), "{refused}");
    let made = kvstore(&node, &["backup", "create", "-o", "json"], b"").json();
    let restore = ["backup", "restore", made["path"].as_str().expect("a path"), "--prefix", "a/"];
    assert!(kvstore(&node, &restore, b"").failed(2).contains("can only be restored in full"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_restores_into_a_running_cluster() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let directory = place.path().to_str().expect("a text").to_owned();
    let node = TestNode::start().await;
    fill(&node).await;
    kvstore(&node, &["backup", "create", &directory], b"").done();
    let mut client = node.client().await;
    let changed = client.put(put("k/001", "9")).await.expect("stored").into_inner().version;
    let gone = kvstore_net::proto::v1::DeleteRequest { key: "k/002".into(), ..Default::default() };
    client.delete(gone).await.expect("deleted");
    let restore = |more: &[&str]| {
        let restore = ["backup", "restore", &directory, "--prefix", "k/0"];
        kvstore(&node, &[&restore[..], more].concat(), b"")
    };
    assert!(restore(&[]).failed(1).contains("--existing"));
    client.get(get("k/002")).await.expect_err("nothing was written");
    let kept = restore(&["--existing", "keep"]).done();
    assert!(kept.contains("restored 1 key, kept 98"), "{kept}");
    let found = client.get(get("k/002")).await.expect("it is back").into_inner();
    assert!(found.version > changed, "versions only grow");
    let value = async |client: &mut KvServiceClient<Channel>, key: &str| {
        text(client.get(get(key)).await.expect("there").into_inner().content)
    };
    assert_eq!(value(&mut client, "k/001").await, "9");
    let elsewhere = restore(&["--to", "old/"]).done();
    assert!(elsewhere.contains("restored 99 keys"), "{elsewhere}");
    assert_eq!(value(&mut client, "old/01").await, "1");
    restore(&["--existing", "replace"]).done();
    assert_eq!(value(&mut client, "k/001").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_not_ready_during_a_restore_which_can_be_aborted() {
    use kvstore_net::proto::admin::BeginRestoreRequest;
    let place = tempfile::tempdir().expect("a temporary directory");
    let directory = place.path().to_str().expect("a text").to_owned();
    let node = TestNode::start().await;
    fill(&node).await;
    kvstore(&node, &["backup", "create", &directory], b"").done();
    let target = TestNode::start().await;
    let begin = BeginRestoreRequest { fingerprint: 3, ..Default::default() };
    target.admin().await.begin_restore(begin).await.expect("it is empty");
    let health = kvstore(&target, &["health"], b"").failed(1);
    assert!(health.contains("backup is being restored"), "{health}");
    let mut client = target.client().await;
    let mut request = tonic::Request::new(get("k/001"));
    request.set_timeout(std::time::Duration::from_millis(300));
    client.get(request).await.expect_err("it waits for rows");
    kvstore(&target, &["backup", "restore", &directory, "--give-up"], b"").done();
    kvstore(&target, &["health"], b"").done();
    client.put(put("k", "1")).await.expect("it serves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_backup_needs_its_key_and_shares_files() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let directory = place.path().join("backups").to_str().expect("a text").to_owned();
    let [key, other] = [1_u8, 2].map(|number| {
        let file = place.path().join(number.to_string());
        std::fs::write(&file, rand::random::<[u8; 32]>()).expect("writable");
        file.to_str().expect("a text").to_owned()
    });
    let node = TestNode::start().await;
    fill(&node).await;
    let backup = |command: &str, more: &[&str]| {
        let backup = ["backup", command, &directory, "--key-file", &key];
        kvstore(&node, &[&backup[..], more].concat(), b"")
    };
    backup("create", &["--name", "one"]).done();
    let second = backup("create", &["--name", "two", "-o", "json"]).json();
    assert!(second["newBytes"].as_u64() < Some(8_000), "{second}");
    for file in files(Path::new(&directory)) {
        let content = std::fs::read(&file).expect("readable");
        assert!(!content.windows(4).any(|part| part == b"k/00"), "{}", file.display());
    }
    for command in ["create", "list", "verify", "restore"] {
        let without = kvstore(&node, &["backup", command, &directory], b"").failed(1);
        assert!(without.contains("--key-file"), "{without}");
        let wrong = ["backup", command, &directory, "--key-file", &other];
        let wrong = kvstore(&node, &wrong, b"").failed(1);
        assert!(wrong.contains("another key"), "{wrong}");
    }
    let pruned = backup("prune", &["--keep-last", "1", "--yes", "-o", "json"]).json();
    assert_eq!(pruned["removed"], serde_json::json!(["one"]), "{pruned}");
    assert!(backup("verify", &["--deep"]).done().starts_with("1 backup, "));
    let target = TestNode::with(&SPLIT).await;
    let restore = ["backup", "restore", &directory, "--key-file", &key];
    kvstore(&target, &restore, b"").done();
    target.client().await.get(get("k/001")).await.expect("it is back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn scheduled_backups_run_and_report_failures() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let directory = place.path().join("backups").to_str().expect("a text").to_owned();
    let node = TestNode::with(&[&format!("kvstore.backup.url={directory}")]).await;
    fill(&node).await;
    let none = kvstore(&node, &["backup", "schedule"], b"").done();
    assert!(none.contains("no backups"), "{none}");
    let schedule = ["backup", "schedule", "--every", "7d", "--keep-last", "2"];
    let said = kvstore(&node, &schedule, b"").done();
    assert!(said.contains("kept: last 2"), "{said}");
    until(&node, |status| status["backupSeconds"].as_f64() > Some(0.0)).await;
    let listed = kvstore(&node, &["backup", "list", &directory, "-o", "json"], b"").json();
    assert!(listed["keys"] == 301, "{listed}");

    for (options, kept) in [
        ("--every 6d", "last 2"),
        ("--every 6d --keep-daily 7", "last 2, daily 7"),
        ("--every 6d --keep-last 0 --yes", "daily 7"),
    ] {
        let arguments: Vec<_> =
            ["backup", "schedule"].into_iter().chain(options.split(' ')).collect();
        let said = kvstore(&node, &arguments, b"").done();
        assert!(said.ends_with(&format!("kept: {kept}\n")), "{options}: {said}");
    }

    let node = TestNode::start().await;
    let error = kvstore(&node, &schedule, b"").failed(1);
    assert!(error.contains("kvstore.backup.url is not set"), "{error}");

    let blocked = place.path().join("blocked");
    let node = TestNode::with(&[&format!("kvstore.backup.url={}", blocked.display())]).await;
    std::fs::write(&blocked, "").expect("written");
    assert!(kvstore(&node, &schedule, b"").failed(1).contains("blocked"));
    assert!(kvstore(&node, &["backup", "schedule"], b"").done().contains("no backups"));
    // The target passes the check, but a backup cannot write its claim file.
    std::fs::remove_file(&blocked).and_then(|()| std::fs::create_dir(&blocked)).expect("replaced");
    std::fs::write(blocked.join("running"), "").expect("written");
    kvstore(&node, &schedule, b"").done();
    let failed = |status: &serde_json::Value| {
        status["backupTrouble"].as_str().is_some_and(|said| said.contains("running"))
    };
    until(&node, failed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn restore_reports_what_it_left_out_and_can_add_it_later() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let directory = place.path().to_str().expect("a text");
    let run = |node: &TestNode, line: &str| {
        let words = line.split(' ').map(|word| if word == "TARGET" { directory } else { word });
        kvstore(node, &words.collect::<Vec<_>>(), b"")
    };
    let source = TestNode::with(&[&format!("kvstore.backup.url={directory}")]).await;
    for line in [
        "put k 1",
        "user set ada --role reader",
        "cluster settings --moves 9 --replace-after 0",
        "backup schedule --every 7d --keep-last 2",
    ] {
        assert_eq!(run(&source, line).code, 0, "{line}");
    }
    until(&source, |status| status["backupSeconds"].as_f64() > Some(0.0)).await;

    // This node has no backup target, so the schedule is rejected before anything changes.
    let node = TestNode::start().await;
    let error = run(&node, "backup restore TARGET --with users,schedule").failed(1);
    assert!(error.contains("kvstore.backup.url is not set"), "{error}");
    let restored = run(&node, "backup restore TARGET -o json");
    let report: serde_json::Value = serde_json::from_slice(&restored.out).expect("JSON");
    assert_eq!(report["leftOut"], serde_json::json!(["users", "schedule", "settings"]));
    let settings = "cluster settings --replace-after 0 --moves 9";
    for advice in ["--only users", "--only schedule", settings] {
        assert!(restored.err.contains(advice), "{}", restored.err);
    }
    assert!(!run(&node, "user list").done().contains("ada"));
    let said = run(&node, "backup restore TARGET --only users").done();
    assert!(said.contains("restored 2 users, 0 roles, 0 tokens"), "{said}");
    assert!(run(&node, "user list").done().contains("ada"));
    run(&node, settings).done();
}

/// Waits until the node's status satisfies the given predicate.
async fn until(node: &TestNode, holds: impl Fn(&serde_json::Value) -> bool) {
    for _ in 0..300 {
        if holds(&kvstore(node, &["status", "-o", "json"], b"").json()) {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("{}", kvstore(node, &["status"], b"").done());
}

fn has_extension(name: &str, extension: &str) -> bool {
    std::path::Path::new(name).extension().is_some_and(|it| it == extension)
}
