//! Continuous backup, `restore --at`, and what a restore reports, on a standalone node.

mod credentials;
mod histories;
mod key_history;
mod newest_data;
mod plaintext;
mod quotas;
mod ranges;

use std::fs;
use std::path::{Path, PathBuf};

use kvstore_net::proto::admin::maintenance_service_client::MaintenanceServiceClient;
use kvstore_net::proto::admin::{GetContinuousBackupRequest, ListBackupsRequest};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::commands::SPLIT;
use super::indexes::{add_index, assert_indexed, succeed};
use crate::support::cli::{Ended, kvstore, program, run};
use crate::support::node::{TestNode, eventually};

/// A node that writes a restore point every second, into an encrypted target.
struct Archived {
    node: TestNode,
    directory: TempDir,
}

fn now_ms() -> u64 {
    SystemClock.now().as_millis()
}

fn cli(node: &TestNode, line: &str) -> Ended {
    kvstore(node, &line.split(' ').collect::<Vec<_>>(), b"")
}

/// Returns the output and the warnings of a successful command.
fn warned(ended: Ended) -> (String, String) {
    assert_eq!(ended.code, 0, "{}", ended.err);
    (String::from_utf8(ended.out).expect("text"), ended.err)
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Returns the keys of a node, each with its value and whether it has a TTL or a lease.
fn contents(node: &TestNode) -> Vec<(Value, Value, bool, bool)> {
    let describe = |it: Value| {
        (it["key"].clone(), it["value"].clone(), it["ttl"].is_u64(), !it["lease"].is_null())
    };
    json_lines(&cli(node, "scan").done()).into_iter().map(describe).collect()
}

fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("listed").flatten().map(|entry| entry.path());
    let mut found = Vec::new();
    for path in entries {
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

impl Archived {
    async fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        fs::write(directory.path().join("key"), rand::random::<[u8; 32]>()).expect("written");
        let path = directory.path().display();
        let node = TestNode::with(&[
            &format!("kvstore.backup.url={path}/target"),
            &format!("kvstore.backup.key-file={path}/key"),
        ])
        .await;

        cli(&node, "put user/in-base 1").done();
        let shown =
            cli(&node, "backup schedule --every 7d --continuous 1h --point-every 1s").done();
        assert!(shown.contains("a restore point every 1s, kept for 1h"), "{shown}");
        let archived = Self { node, directory };
        archived.point().await;
        archived
    }

    /// Runs `kvstore backup COMMAND TARGET OPTIONS`. A restore goes to `node`.
    fn backup(&self, node: &TestNode, command: &str, options: &str) -> Ended {
        let mut program = program();
        program.current_dir(self.directory.path()).env("KVSTORE_ENDPOINTS", node.grpc_url());
        program.args(["backup", command, "target", "--key-file", "key"]);
        run(program.args(options.split_whitespace()), b"")
    }

    fn windows(&self) -> Vec<Value> {
        json_lines(&self.backup(&self.node, "list", "--windows -o json").done())
    }

    /// Waits for a restorable point that has all writes so far, and returns its time.
    async fn point(&self) -> String {
        // A snapshot may precede its point's time, so only the second point is certain.
        for _ in 0..2 {
            let started = now_ms();
            eventually("a restore point is written", || async {
                cli(&self.node, "put heartbeat 1").done();
                self.windows().pop().is_some_and(|window| window["lastMs"].as_u64() > Some(started))
            })
            .await;
        }
        self.windows().pop().expect("a window")["last"].as_str().expect("a time").to_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_prefix_is_restored_exactly_and_into_an_empty_cluster() {
    let mut archived = Archived::start().await;
    let node = &archived.node;
    let lease = cli(node, "lease grant 1h -o json").json()["id"].to_string().replace('"', "");
    for line in [
        "put user/a 1",
        "put user/b 2 --ttl 1h",
        "put user/same 3",
        "put other 4",
        "touch user/in-base --ttl 1h",
    ] {
        cli(node, line).done();
    }
    cli(node, &format!("put user/leased 5 --lease {lease}")).done();
    // The point must have the index, although its base does not.
    add_index(node);

    // The chain continues after a restart.
    archived.node.stop().await;
    archived.node.open().await;
    let time = archived.point().await;
    let node = &archived.node;
    let users =
        |node| contents(node).into_iter().filter(|it| it.0 != "heartbeat").collect::<Vec<_>>();
    let before = users(node);

    for line in ["delete user/a user/in-base", "put user/b 20", "put user/new 6"] {
        cli(node, line).done();
    }
    succeed(node, "index drop by-rank");
    archived.point().await;
    let changed = users(node);

    let exact = format!("--at {time} --prefix user/ --existing exact");
    let (plan, warning) = warned(archived.backup(node, "restore", &format!("{exact} --dry-run")));
    let expected = "would create 2 keys:\n  \"user/a\"\n  \"user/in-base\"\nwould overwrite 1 key:\n  \"user/b\"\n\
        would delete 1 key:\n  \"user/new\"\n";
    assert_eq!(plan, format!("{expected}{time}: would restore 3 keys, delete 1, unchanged 1\n"));
    assert!(warning.contains("skipped 1 leased key"), "{warning}");
    assert!(archived.backup(node, "restore", &exact).failed(2).contains("--yes"));
    assert_eq!(users(node), changed);

    let (report, _) = warned(archived.backup(node, "restore", &format!("{exact} --yes")));
    assert_eq!(report, format!("{time}: restored 3 keys, deleted 1, unchanged 1\n"));
    assert_eq!(users(node), before);
    eventually("the restore is listed", || async {
        cli(node, "events --kind restore").done().contains(&time)
    })
    .await;

    let empty = TestNode::with(&["kvstore.storage.engine=memory"]).await;
    warned(archived.backup(&empty, "restore", &format!("--at {time} --dry-run")));
    assert_eq!(users(&empty), []);
    let (_, warnings) = warned(archived.backup(&empty, "restore", &format!("--at {time}")));
    assert!(warnings.contains("no request ids"), "{warnings}");
    assert_eq!(users(&empty), before);
    assert_indexed(&empty).await;
    let events = cli(&empty, "events --kind restore").done();
    assert!(events.contains("the restore of a backup ended"), "{events}");

    let request = GetContinuousBackupRequest::default();
    let status =
        MaintenanceServiceClient::new(node.channel().await).get_continuous_backup(request).await;
    let status = status.expect("a status").into_inner();
    assert_eq!(json!(status.windows[0].first_ms), archived.windows()[0]["firstMs"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_segment_is_named_before_anything_is_written() {
    let archived = Archived::start().await;
    let node = &archived.node;
    cli(node, "put user/a 1").done();
    archived.point().await;
    cli(node, "backup schedule --continuous 0").done();
    cli(node, "delete user/a user/in-base").done();
    assert!(archived.backup(node, "verify", "--deep").done().contains("restore points"));

    let error =
        archived.backup(node, "restore", "--at 2020-01-01T00:00:00Z --prefix user/").failed(1);
    let oldest = archived.windows()[0]["first"].as_str().expect("a time").to_owned();
    assert!(error.contains(&format!("the oldest point is {oldest}")), "{error}");

    let last = archived.windows().pop().expect("a window");
    let of_last =
        |path: &PathBuf| path.to_string_lossy().contains(&format!("/{}-", last["lastMs"]));
    let segment =
        files(archived.directory.path(), "seg").into_iter().find(of_last).expect("a segment");
    let name = segment.file_name().expect("a name").to_string_lossy().into_owned();
    let mut content = fs::read(&segment).expect("read");
    *content.last_mut().expect("not empty") ^= 1;
    fs::write(&segment, content).expect("written");

    let restore = format!("--at {} --prefix user/", last["last"].as_str().expect("a time"));
    let error = archived.backup(node, "restore", &restore).failed(1);
    assert!(error.contains("CORRUPTION") && error.contains(&name), "{error}");
    assert_eq!(cli(node, "scan --prefix user/").done(), "");
    let verified = archived.backup(node, "verify", "--deep");
    assert!(verified.code == 1 && verified.err.contains(&name), "{}", verified.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prune_keeps_the_bases_of_points_until_the_points_are_removed() {
    let archived = Archived::start().await;
    let node = &archived.node;
    cli(node, "backup schedule --every 0").done();
    eventually("no backup is running", || async {
        let page = node.admin().await.list_backups(ListBackupsRequest::default()).await;
        page.expect("a page").into_inner().running.is_none()
    })
    .await;
    archived.backup(node, "create", "--name manual").done();

    warned(archived.backup(node, "prune", "--keep-last 1"));
    warned(archived.backup(node, "restore", "--at latest --prefix user/ --to old/"));
    assert_eq!(cli(node, "get old/in-base").done(), "1");

    warned(archived.backup(node, "prune", "--keep-last 1 --keep-points 0"));
    assert_eq!(archived.backup(node, "list", "-o json").json()["name"], "manual");
    assert_eq!(archived.windows(), [] as [Value; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn broken_target_leaves_a_gap_and_does_not_stop_writes() {
    let archived = Archived::start().await;
    let node = &archived.node;
    let folder = fs::read_dir(archived.directory.path().join("target")).expect("listed").flatten();
    let data =
        folder.map(|it| it.path().join("points/data")).find(|it| it.exists()).expect("segments");
    let moved = archived.directory.path().join("moved");
    // The archiver recreates the directory if it writes between the two steps.
    while fs::rename(&data, &moved).is_err() || fs::write(&data, "").is_err() {
        fs::remove_dir_all(&data).expect("removed");
        fs::rename(&moved, &data).expect("moved back");
    }

    let deadline = now_ms() + 120_000;
    while !warned(cli(node, "backup schedule")).1.contains("recent changes cannot be restored") {
        cli(node, "put user/during-gap 1").done();
        assert!(now_ms() < deadline, "the broken target is not reported");
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }

    let metrics = reqwest::get(node.url("/actuator/prometheus")).await.expect("a response");
    let metrics = metrics.text().await.expect("text");
    let age = metrics.lines().find_map(|it| it.strip_prefix("kvstore_backup_point_age_seconds "));
    assert!(age.expect("the metric").parse::<f64>().expect("a number") > 30.0, "{age:?}");

    fs::remove_file(&data).expect("removed");
    fs::rename(&moved, &data).expect("moved back");
    archived.point().await;

    let windows = archived.windows();
    let gap = windows.windows(2).find(|pair| {
        pair[1]["firstMs"].as_u64() > pair[0]["lastMs"].as_u64().map(|ms| ms + 20_000)
    });
    let [before, after] = gap.expect("a gap") else { unreachable!() };
    let middle =
        jiff::Timestamp::from_millisecond(before["lastMs"].as_i64().expect("a time") + 10_000);
    let error = archived
        .backup(node, "restore", &format!("--at {} --all", middle.expect("valid")))
        .failed(1);
    for nearest in [&before["last"], &after["first"]] {
        assert!(error.contains(nearest.as_str().expect("a time")), "{error}");
    }
    eventually("the problem is cleared", || async {
        warned(cli(node, "backup schedule")).1.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn continuous_backup_needs_a_schedule_and_a_change_log() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let url = format!("kvstore.backup.url={}", directory.path().display());

    let node = TestNode::with(&[&url]).await;
    assert!(cli(&node, "backup schedule --continuous 1h").failed(1).contains("--every"));
    assert!(cli(&node, "backup schedule --point-every 1s").failed(2).contains("--continuous"));

    let error = cli(&node, "backup schedule --every 1h --continuous 7d --point-every 1s").failed(2);
    assert!(error.contains("at least 3 seconds"), "{error}");
    assert!(cli(&node, "backup schedule").done().contains("no backups"));

    let node = TestNode::with(&[&url, "kvstore.watch.history-time=0"]).await;
    assert!(cli(&node, "backup schedule --continuous 1h").failed(1).contains("history-time"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn elapsed_ttls_count_in_every_kind_of_restore() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = directory.path().display();
    let copies = tempfile::tempdir().expect("a temporary directory");
    let mut node =
        TestNode::with(&[&format!("kvstore.backup.dir={}", copies.path().display())]).await;
    let copy = std::cell::RefCell::new(Value::Null);
    cli(&node, "put code/long 1 --ttl 1h").done();

    // Repeat until a backup is fast enough to contain the short-lived key.
    eventually("a backup has the key", || async {
        cli(&node, "put code/short 2 --ttl 6").done();
        cli(&node, &format!("backup create {target}")).done();
        copy.replace(cli(&node, "backup create -o json").json());
        json_lines(&cli(&node, "scan --prefix code/short").done())
            .iter()
            .any(|it| it["ttl"].as_u64() > Some(1))
    })
    .await;
    eventually("the key expires", || async { cli(&node, "get code/short").code == 3 }).await;

    for (number, options) in ["", " --prefix code/"].into_iter().enumerate() {
        // With several shards, skipping the expired key leaves a part without rows.
        let restored = TestNode::with(&SPLIT).await;
        let restore = format!("backup restore {target}{options} -o json");
        let (report, warning) =
            warned(cli(&restored, &format!("{restore} --pause-ttls --dry-run")));
        assert_eq!(
            (&json_lines(&report)[0]["keys"], &json_lines(&report)[0]["revived"]),
            (&json!(2), &json!(1))
        );
        assert!(warning.contains("revives 1 key"), "{number}: {warning}");
        warned(cli(&restored, &format!("{restore} --count-age --dry-run")));

        let (report, _) = warned(cli(&restored, &restore));
        assert_eq!(json_lines(&report)[0]["expired"], 1);
        let keys = json_lines(&cli(&restored, "scan").done());
        assert!(keys.len() == 1 && keys[0]["ttl"].as_u64() < Some(3_600), "{keys:?}");
    }

    let missing = cli(&node, &format!("backup restore {target} --prefix missing/"));
    assert!(
        missing.code == 1 && missing.err.contains("no keys under \"missing/\""),
        "{}",
        missing.err
    );

    let copy = copy.into_inner();
    for (options, keys) in [(&[][..], 1), (&["--pause-ttls"], 2)] {
        node.stop().await;
        fs::remove_dir_all(node.data()).expect("removed");
        let restore = ["backup", "restore", copy["path"].as_str().expect("a path"), "--data-dir"];
        run(program().args(restore).arg(node.data()).args(options), b"").done();

        node.open().await;
        assert_eq!(contents(&node).len(), keys, "a node copy with {options:?}");
    }
}

#[test]
fn periods_need_a_unit() {
    for line in [
        "backup prune target --keep-points 7",
        "backup schedule --every 60",
        "backup schedule --continuous 90",
        "backup schedule --point-every 5",
        "history enable --all --keep 7",
        "cluster settings --replace-after 30",
        "cluster split --postpone 7",
        "events --since 7",
    ] {
        // The endpoint is invalid, so that a command which accepts the number reaches no node.
        let error = run(program().args(line.split(' ')).env("KVSTORE_ENDPOINTS", "?"), b"").err;
        assert!(error.contains("needs a unit"), "{line}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_counts_its_keys_after_a_large_delete() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let create = format!("backup create {}", directory.path().display());
    let node = TestNode::start().await;
    let import = |prefix: &str, keys: u32| {
        let line = |number| json!({ "key": format!("{prefix}/{number}"), "value": 1 }).to_string();
        let lines = (0..keys).map(line).collect::<Vec<_>>().join("\n");
        warned(kvstore(&node, &["batch"], lines.as_bytes()));
    };

    import("a", 100);
    import("z", 1);
    cli(&node, &create).done();
    import("m", 650);
    cli(&node, "delete --prefix m/ --yes").done();

    let report = cli(&node, &create).done();
    assert!(report.contains("about 101 keys"), "{report}");

    // A file of another program does not get in the way of commands that look for restore points.
    fs::write(directory.path().join("points"), "").expect("written");
    cli(&node, &create.replace("create", "verify")).done();
}
