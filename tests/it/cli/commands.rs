//! End-to-end tests of the CLI: runs the built binary against a node.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::ports::free_address;
use crate::harness::{ChildGuard, report_time};
use crate::support::cli::{kvstore, program, run};
use crate::support::node::{TestNode, assert_ttl};
use crate::support::process::Program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_goes_in_as_argument_pipe_or_file_and_comes_back_byte_for_byte() {
    let node = TestNode::start().await;
    let cli = |args: &[&str], input: &[u8]| kvstore(&node, args, input);
    assert!(cli(&["put", "a", r#"{ "x":1.0 }"#], b"").done().starts_with("version "));
    assert_eq!(cli(&["get", "a"], b"").done(), r#"{ "x":1.0 }"#);
    assert_eq!(cli(&["put", "n", "-5"], b"").code, 0, "a negative number is no option");

    cli(&["put", "piped", "-"], b"[1,\n2]\n").done();
    assert_eq!(cli(&["get", "piped"], b"").out, b"[1,\n2]\n");

    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("bytes");
    std::fs::write(&file, b"\x00\xff\n").expect("writable");
    let argument = format!("@{}", file.display());
    cli(&["put", "bytes", &argument, "--raw"], b"").done();
    assert_eq!(cli(&["get", "bytes"], b"").out, b"\x00\xff\n");
    let refused = cli(&["put", "bytes", &argument], b"").failed(1);
    assert!(refused.contains("zero byte") && refused.contains("bytes with --raw"), "{refused}");
    let missing = cli(&["put", "k", "@/no/such/file"], b"").failed(1);
    assert!(missing.contains("cannot read /no/such/file"), "{missing}");

    let object = cli(&["get", "piped", "--output", "json"], b"").json();
    assert_eq!((&object["key"], &object["text"]), (&"piped".into(), &"[1,\n2]\n".into()));
    let object = cli(&["get", "a", "--output", "json"], b"").json();
    assert_eq!(object["value"]["x"], 1.0);
    assert!(object["version"].is_u64() && object.get("ttl").is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn windows_text_encodings_are_accepted() {
    let node = TestNode::start().await;
    let document = "{\"city\": \"Köln\"}\r\n";
    let utf16: Vec<u8> = document.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let directory = tempfile::tempdir().expect("a temporary directory");
    for saved in
        [format!("\u{feff}{document}").into_bytes(), [&[0xFF, 0xFE], utf16.as_slice()].concat()]
    {
        let file = directory.path().join("city.json");
        std::fs::write(&file, &saved).expect("writable");
        kvstore(&node, &["put", "file", &format!("@{}", file.display())], b"").done();
        kvstore(&node, &["put", "pipe", "-"], &saved).done();
        for key in ["file", "pipe"] {
            assert_eq!(kvstore(&node, &["get", key], b"").done(), document);
        }
    }
    let refused = kvstore(&node, &["put", "k", "-"], b"{\"city\": \"K\xF6ln\"}").failed(1);
    assert!(refused.contains("line 1, column 12: the text is not valid UTF-8"), "{refused}");
    let refused = kvstore(&node, &["put", "k", "-"], &utf16).failed(1);
    assert!(refused.contains("UTF-16 without a byte order mark"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_takes_keys_or_a_range_and_counts() {
    let node = TestNode::start().await;
    let cli = |args: &[&str]| kvstore(&node, args, b"");
    let lines: Vec<String> =
        (0..300).map(|key| format!("{{\"key\":\"a/{key}\",\"value\":1}}")).collect();
    kvstore(&node, &["batch"], lines.concat().as_bytes()).done();
    cli(&["put", "b", "1"]).done();
    assert_eq!(
        cli(&["delete", "a/1", "a/2", "no"]).done(),
        "deleted 2 keys; 1 key was not there\n"
    );
    assert_eq!(cli(&["rm", "a/3", "a/4", "-o", "json"]).json()["count"], 2);
    let asked = cli(&["delete", "--prefix", "a/"]).failed(2);
    assert!(asked.contains("add --yes"), "{asked}");
    assert_eq!(cli(&["delete", "--prefix", "a/", "--yes"]).done(), "deleted 296 keys\n");
    assert_eq!(cli(&["ls"]).done(), "b\n");
    for key in ["c", "d", "e"] {
        cli(&["put", key, "1"]).done();
    }
    let deleted = cli(&["delete", "--start", "b", "--end", "d", "--yes", "-o", "json"]);
    assert_eq!((deleted.json()["count"].clone(), cli(&["ls"]).done()), (2.into(), "d\ne\n".into()));
    let refused = cli(&["delete", "--prefix", "", "--yes"]).failed(2);
    assert!(refused.contains("to delete every key, use --all"), "{refused}");
    let refused = cli(&["delete", "--start", "e", "--end", "d", "--yes"]).failed(1);
    assert!(refused.contains("INVALID_RANGE"), "{refused}");
    assert_eq!(cli(&["delete", "--all", "--yes"]).done(), "deleted 2 keys\n");
    for args in [
        &["delete"][..],
        &["delete", "--all", "a"],
        &["delete", "--prefix", "a", "--if-version", "1"],
        &["delete", "--prefix", "a", "b"],
        &["delete", "a", "b", "--if-version", "1"],
        &["delete", "a", "b", "--request-id", "x"],
    ] {
        assert_eq!(cli(args).code, 2, "{args:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_aliases_from_other_stores_work() {
    let node = TestNode::start().await;
    let cli = |args: &[&str]| kvstore(&node, args, b"");
    cli(&["set", "a/1", "{\"x\": 1}"]).done();
    cli(&["set", "b", "2"]).done();
    assert_eq!(cli(&["ls", "a/"]).done(), "a/1\n");
    assert_eq!(cli(&["range", "a/"]).done(), "a/1\t{\"x\": 1}\n");
    let exported = cli(&["export", "a/"]);
    assert_eq!(exported.out, cli(&["scan", "--prefix", "a/"]).out);
    assert_eq!(cli(&["del", "a/1"]).done(), "deleted\n");
    assert_eq!(kvstore(&node, &["import"], &exported.out).done(), "stored 1 entry\n");
    assert_eq!(cli(&["get", "a/1"]).done(), "{\"x\": 1}");
    assert_eq!(cli(&["scan", "a/", "--prefix", "b"]).code, 2);
}

#[test]
#[ignore = "long"]
fn unreachable_endpoint_is_reported_within_seconds() {
    let address = free_address().to_string();
    for args in [&["get", "k"][..], &["put", "k", "1"], &["scan"], &["batch"], &["compact"]] {
        let begun = Instant::now();
        let input = b"{\"key\":\"k\",\"value\":1}";
        let mut command = program();
        command.env_remove("KVSTORE_TIMEOUT").args(args).args(["--endpoint", &address]);
        let said = run(&mut command, input).failed(1);
        assert!(said.starts_with("kvstore: UNAVAILABLE: "), "{args:?}: {said}");
        let hint = "is a node running? start one with kvstore serve\n";
        assert!(said.contains("cannot connect to") && said.ends_with(hint), "{args:?}: {said}");
        report_time(args[0], begun.elapsed(), Duration::from_secs(4));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_lists_allow_spaces_and_quotes() {
    let node = TestNode::start().await;
    let live = node.grpc_url();
    for endpoints in [
        format!("http://{}, {live}", free_address()),
        format!("\"http://{},{live}\"", free_address()),
        format!("' {live} '"),
    ] {
        let health =
            run(program().args(["put", "k", "1"]).env("KVSTORE_ENDPOINTS", &endpoints), b"");
        assert_eq!(health.code, 0, "{endpoints}: {}", health.err);
    }
    let wrong = run(program().arg("health").env("KVSTORE_ENDPOINTS", "http://a:1 http://b:2"), b"");
    assert_eq!(wrong.code, 2);
    assert!(wrong.err.contains("separated by commas"), "{}", wrong.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_has_counters_only_when_asked() {
    let node = TestNode::start().await;
    let lines = |args: &[&str]| kvstore(&node, args, b"").done().lines().count();
    let (short, all) = (lines(&["status"]), lines(&["status", "--counters"]));
    assert!((9..15).contains(&short) && all > short + 6, "{short}, {all}");
    let json = kvstore(&node, &["status", "-o", "json"], b"").json();
    assert!(json["engineFigures"].as_object().is_some_and(|figures| figures.len() > 6));
}

#[test]
fn full_disk_names_the_setting() {
    let full = kvstore_storage::engine::Error::DiskFull { path: "/data/lsm".into() };
    let said = kvstore_core::error::Error::from(full).to_string();
    assert!(said.starts_with("DISK_FULL: no space left for /data/lsm"), "{said}");
    assert!(said.contains("kvstore.storage.disk-free-min"), "{said}");
}

#[test]
fn backup_works_without_any_setting() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Program::start(directory.path(), &[]);
    let backup = |args: &[&str]| {
        run(program().args(["backup", "create", "--endpoint", &node.grpc]).args(args), b"")
    };
    let path = backup(&["-o", "json"]).json()["path"].as_str().expect("a path").to_owned();
    let name = path.strip_prefix(&format!("{}/backups/20", directory.path().display()));
    assert!(name.is_some_and(|name| name.len() == "26-12-20T15-04-05Z".len()), "{path}");
    assert!(run(program().args(["backup", "verify", &path]), b"").done().contains("is intact"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_key_is_exit_code_3_and_prints_nothing() {
    let node = TestNode::start().await;
    let missing = kvstore(&node, &["get", "no\nsuch"], b"").failed(3);
    assert_eq!(missing, "kvstore: KEY_NOT_FOUND: there is no key \"no\\nsuch\"\n");
    kvstore(&node, &["put", "k", "1"], b"").done();
    assert_eq!(kvstore(&node, &["delete", "k"], b"").done(), "deleted\n");
    assert_eq!(kvstore(&node, &["delete", "k"], b"").done(), "there was no such key\n");
    let object = kvstore(&node, &["delete", "k", "-o", "json"], b"").json();
    assert_eq!(object["deleted"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditions_lifetimes_and_request_ids_reach_the_node() {
    let node = TestNode::start().await;
    let cli = |args: &[&str]| kvstore(&node, args, b"");
    let version =
        cli(&["put", "k", "1", "--if-version", "0", "-o", "json"]).json()["version"].clone();
    let refused = cli(&["put", "k", "2", "--if-version", "0"]).failed(1);
    assert!(refused.starts_with("kvstore: VERSION_MISMATCH: "), "{refused}");
    let started = Instant::now();
    cli(&["put", "k", "2", "--if-version", &version.to_string(), "--ttl", "2m"]).done();
    assert_ttl(cli(&["get", "k", "-o", "json"]).json()["ttl"].as_u64(), 120, started);

    let first = cli(&["put", "r", "1", "--request-id", "id-1"]).done();
    cli(&["put", "r", "2"]).done();
    assert_eq!(cli(&["put", "r", "1", "--request-id", "id-1"]).done(), first);
    assert_eq!(cli(&["get", "r"]).done(), "2");
    let refused = cli(&["delete", "r", "--if-version", "999"]).failed(1);
    assert!(refused.contains("VERSION_MISMATCH"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_json_value_is_rejected_with_a_hint() {
    let node = TestNode::start().await;
    let refused = kvstore(&node, &["put", "k", "hello"], b"").failed(1);
    assert!(refused.starts_with("kvstore: INVALID_JSON: the value is not JSON"), "{refused}");
    assert!(refused.contains(r#"'"hello"'"#) && refused.contains("--raw"), "{refused}");
    assert!(!refused.contains("/api/"), "{refused}");
    kvstore(&node, &["put", "k", "hello", "--raw"], b"").done();
    assert_eq!(kvstore(&node, &["get", "k"], b"").done(), "hello");
    let empty = kvstore(&node, &["put", "", "1"], b"").failed(1);
    assert!(empty.contains("INVALID_KEY"), "{empty}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_is_a_page_and_a_scan_is_everything() {
    let node = TestNode::start().await;
    let cli = |args: &[&str]| kvstore(&node, args, b"");
    for key in ["a/1", "a/2", "a/3", "b\t"] {
        cli(&["put", key, "{\"x\":\n1}"]).done();
    }
    let all = "a/1\t{\"x\": 1}\na/2\t{\"x\": 1}\na/3\t{\"x\": 1}\nb\\t\t{\"x\": 1}\n";
    assert_eq!(cli(&["range"]).done(), all);
    assert_eq!(cli(&["scan", "--output", "text"]).done(), all);
    assert_eq!(
        cli(&["range", "--keys-only", "--reverse", "--prefix", "a/"]).done(),
        "a/3\na/2\na/1\n"
    );
    assert_eq!(cli(&["range", "--keys-only", "--start", "a/2", "--end", "a/3"]).done(), "a/2\n");
    assert_eq!(cli(&["scan", "--limit", "1", "--keys-only", "-o", "text"]).done(), "a/1\n");

    let page = cli(&["range", "--keys-only", "--limit", "2"]);
    let token = page.err.trim().rsplit(' ').next().expect("a token").to_owned();
    assert!(page.err.starts_with("kvstore: more follow: --page-token "), "{}", page.err);
    assert_eq!((page.code, page.out.as_slice()), (0, &b"a/1\na/2\n"[..]));
    let next = cli(&["range", "--keys-only", "--limit", "2", "--page-token", &token, "-o", "json"]);
    let next = next.json();
    assert_eq!(next["items"][0]["key"], "a/3");
    assert_eq!(next["nextPageToken"], "");
    let refused = cli(&["range", "--start", "b", "--end", "a"]).failed(1);
    assert!(refused.contains("INVALID_RANGE"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_exits_quietly_on_a_broken_pipe() {
    let node = TestNode::start().await;
    let value = format!("\"{}\"", "x".repeat(100_000));
    for key in 0..20 {
        kvstore(&node, &["put", &key.to_string(), "-"], value.as_bytes()).done();
    }
    let mut child = program()
        .args(["scan", "--endpoint", &node.grpc_url()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program is built");
    let mut line = String::new();
    let mut out = BufReader::new(child.stdout.take().expect("a pipe"));
    out.read_line(&mut line).expect("a line");
    drop(out);
    let ended = child.wait_with_output().expect("it ends");
    assert_eq!(String::from_utf8_lossy(&ended.stderr), "");
    assert_eq!(ended.status.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_commands_list_and_manage_nodes_and_shards() {
    let node = TestNode::with(&["kvstore.hash-ring.split-at-start=true"]).await;
    let cli = |args: &[&str]| kvstore(&node, args, b"");
    cli(&["put", "k", "1"]).done();
    let counts = cli(&["stats", "-o", "json"]).json();
    assert_eq!((&counts["keys"], &counts["operations"]["put"]), (&1.into(), &1.into()));
    assert_eq!(counts["shards"].as_array().map(Vec::len), Some(16));
    assert!(cli(&["stats"]).done().contains("SHARD  KEYS"));
    let status = cli(&["status", "-o", "json"]).json();
    assert_eq!((&status["ready"], &status["engine"]), (&true.into(), &"lsm".into()));
    let status = cli(&["status"]).done();
    let writes = status.lines().find(|line| line.starts_with("takes writes "));
    assert!(writes.is_some_and(|line| line.ends_with(" yes")), "{status}");
    assert_eq!(cli(&["node", "list", "-o", "json"]).json()["nodes"][0]["id"], "node1");
    assert!(cli(&["node", "list"]).done().starts_with("NODE   ADDRESS"));
    let shards = cli(&["shard", "list", "-o", "json"]).json();
    assert_eq!(shards["shards"][15]["leader"], "node1");
    assert_eq!(cli(&["shard", "list"]).done().lines().count(), 17);
    assert_eq!(cli(&["compact"]).done(), "compacted 16 shards\n");
    assert_eq!(cli(&["compact", "--shard", "3"]).done(), "compacted 1 shard\n");
    assert_eq!(cli(&["flush"]).done(), "flushed\n");
    let join = cli(&["node", "add", "n2", &free_address().to_string()]).done();
    let seed = node.grpc_url().replace("http://", "KVSTORE_CLUSTER_JOIN=");
    assert!(join.contains("NODE_ID=n2") && join.contains(&seed), "{join}");
    for other in [
        &["node", "remove", "n2"][..],
        &["node", "remove", "n2", "--force"],
        &["node", "drain", "n2"],
        &["node", "replace", "n1", "n2"],
        &["shard", "move-leader", "0", "n2"],
    ] {
        let refused = cli(other).failed(1);
        let why = "kvstore: FAILED_PRECONDITION: there is no node ";
        assert!(refused.starts_with(why) && refused.contains("node1"), "{other:?}: {refused}");
    }
    let last = cli(&["node", "remove", "node1"]).failed(1);
    assert!(last.contains("every shard needs 3 replicas"), "{last}");
    let settings = cli(&["cluster", "settings", "--moves", "7", "--output", "json"]).json();
    assert_eq!(settings["movesMax"], 7);
    for (wrong, named) in [
        (&["node", "add", "n 2", "127.0.0.1:1"][..], "A-Z a-z 0-9 . _ -"),
        (&["node", "add", "n2", "127.0.0.1"], "host:port"),
        (&["node", "replace", "n1", "n1"], "a different node"),
        (&["cluster", "settings", "--replication-factor", "0"], "1 to 9"),
        (&["cluster", "settings", "--moves", "0"], "1 to 1000"),
    ] {
        let refused = cli(wrong).failed(1);
        assert!(refused.starts_with("kvstore: INVALID_REQUEST: "), "{wrong:?}: {refused}");
        assert!(refused.contains(named), "{wrong:?}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_node_is_listed_as_the_only_member() {
    let node = TestNode::start().await;
    let cli = |args: &[&str]| kvstore(&node, args, b"");
    let list = cli(&["node", "list"]).done();
    let heading =
        ["NODE", "ADDRESS", "STATE", "REPLICAS", "LEADS", "MOVING", "WEIGHT", "META", "ZONE"];
    let mut lines = list.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    assert_eq!(lines.next().as_deref(), Some(&heading[..]));
    let address = node.grpc_url().replace("http://", "");
    let row = ["node1", &address, "up", "1", "1", "0", "100", "votes", "-"];
    assert_eq!(lines.next().as_deref(), Some(&row[..]));
    let listed = cli(&["node", "list", "-o", "json"]).json()["nodes"][0].clone();
    assert_eq!((&listed["state"], &listed["detail"]), (&"up".into(), &"".into()));
    assert_eq!((&listed["moving"], &listed["metaVoter"]), (&0.into(), &true.into()));
    let shard = cli(&["shard", "list", "-o", "json"]).json()["shards"][0].clone();
    let own = serde_json::json!(["node1"]);
    assert_eq!((&shard["voters"], &shard["target"], &shard["replicas"]), (&own, &own, &own));
    assert_eq!((&shard["learners"], &shard["change"]), (&serde_json::json!([]), &Value::Null));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_is_an_exit_code_and_a_reason() {
    let mut node = TestNode::start().await;
    assert_eq!(kvstore(&node, &["health"], b"").done(), "node1 is ready\n");
    assert_eq!(kvstore(&node, &["health", "-o", "json"], b"").json()["ready"], true);
    let url = node.grpc_url();
    node.stop().await;
    let down = run(program().args(["health", "--endpoint", &url]), b"").failed(1);
    assert!(
        down.starts_with("kvstore: UNAVAILABLE: cannot connect to http://127.0.0.1:"),
        "{down}"
    );
    node.open().await;
    // Every named node has to be ready, and each is reported.
    let both =
        run(program().args(["health", "--endpoint", &url, "--endpoint", &node.grpc_url()]), b"");
    assert_eq!((both.code, both.out.as_slice()), (1, &b"node1 is ready\n"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_fails_over_and_reads_options_from_the_environment() {
    let node = TestNode::start().await;
    let dead: &str = &format!("http://{}", free_address());
    let live = node.grpc_url();
    run(program().args(["put", "k", "1", "--endpoint", dead, "--endpoint", &live]), b"").done();
    let endpoints = format!("{dead},{live}");
    let from_environment = |output: &str, timeout: &str| {
        run(
            program()
                .args(["get", "k"])
                .env("KVSTORE_ENDPOINTS", &endpoints)
                .env("KVSTORE_OUTPUT", output)
                .env("KVSTORE_TIMEOUT", timeout),
            b"",
        )
    };
    assert_eq!(from_environment("json", "10s").json()["value"], 1);
    assert_eq!(from_environment("", "").done(), "1", "empty is absent");
    assert_eq!(from_environment("xml", "").code, 2);
    let nobody = run(program().args(["get", "k", "--endpoint", dead, "--timeout", "50ms"]), b"");
    assert!(nobody.failed(1).contains(&format!("UNAVAILABLE: cannot connect to {dead}: ")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_created_verified_and_restored() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let setting = format!("kvstore.backup.dir={}", directory.path().display());
    let node = TestNode::with(&[&setting]).await;
    kvstore(&node, &["put", "k", "1"], b"").done();
    let made = kvstore(&node, &["backup", "create", "--name", "one", "-o", "json"], b"").json();
    let path = made["path"].as_str().expect("a path").to_owned();
    assert_eq!(made["keys"], 1);
    let again = kvstore(&node, &["backup", "create", "--name", "one"], b"").failed(1);
    assert!(again.contains("FAILED_PRECONDITION"), "{again}");
    let offline = |args: &[&str]| run(program().args(args).current_dir(directory.path()), b"");
    assert!(offline(&["backup", "verify", &path]).done().contains("is intact: "));
    let restore = ["backup", "restore", &path, "--set", "kvstore.storage.data-dir=restored"];
    assert!(offline(&restore).done().starts_with("restored into restored: "));
    assert!(offline(&restore).failed(1).contains("is not empty"));

    std::fs::write(Path::new(&path).join("backup.json"), "{}").expect("writable");
    let damaged = offline(&["backup", "verify", &path]).failed(1);
    assert!(
        damaged.starts_with("kvstore: CORRUPTION: ") && damaged.contains("backup.json"),
        "{damaged}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_shows_values_and_origins_and_masks_secrets() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(directory.path().join("application.yml"), "kvstore:\n  node: { id: n7 }\n")
        .expect("writable");
    let config = |args: &[&str]| {
        run(
            program()
                .args(["config"])
                .args(args)
                .current_dir(directory.path())
                .env("KVSTORE_CLUSTER_SECRET", "hush"),
            b"",
        )
    };
    let json = config(&["--set", "server.port=1234", "-o", "json"]).json();
    let value = |key: &str| {
        let values = json["values"].as_array().expect("an array");
        let found = values.iter().find(|value| value["key"] == key).expect("the key");
        (found["value"].as_str().expect("text"), found["origin"].as_str().expect("text"))
    };
    assert_eq!(value("server.port"), ("1234", "--set"));
    assert_eq!(value("kvstore.node.id"), ("n7", "application.yml:2"));
    assert_eq!(value("kvstore.cluster.secret"), ("******", "environment KVSTORE_CLUSTER_SECRET"));
    assert_eq!(value("kvstore.grpc.port"), ("9090", "default"));
    let text = config(&[]).done();
    assert!(!text.contains("hush") && text.contains("application.yml:2"), "{text}");

    let node = TestNode::with(&["kvstore.cluster.secret=hush"]).await;
    let running = config(&["--endpoint", &node.grpc_url()]).done();
    assert!(!running.contains("hush") && running.contains("******"), "{running}");
    let here =
        run(program().args(["config"]).env("KVSTORE_ENDPOINTS", node.grpc_url()), b"").done();
    assert!(!here.contains("******"), "it is asked only when it is named: {here}");
}

#[test]
fn invalid_configuration_reports_all_errors() {
    // `serve` has a separate exit code for errors that a restart cannot fix.
    for (command, code) in [("serve", 4), ("config", 1)] {
        let args =
            [command, "--set", "kvstore.grpc.prot=1", "--set", "server.port=x", "--set", "y"];
        let ended = run(program().args(args), b"");
        assert_eq!((ended.code, ended.out.as_slice()), (code, &b""[..]));
        let lines: Vec<&str> = ended.err.lines().collect();
        assert_eq!(lines.len(), 3, "{}", ended.err);
        assert!(lines.iter().all(|line| line.starts_with("kvstore: --set: ")), "{}", ended.err);
        assert!(ended.err.contains("did you mean kvstore.grpc.port?"), "{}", ended.err);
        assert!(ended.err.contains("from 0 to 65535"), "{}", ended.err);
    }
    let missing = run(program().args(["--config", "no.yml"]), b"").failed(4);
    assert!(missing.contains("no.yml: cannot be read"), "{missing}");
}

#[test]
fn wrong_usage_is_exit_code_2_and_prints_nothing() {
    for args in [
        &["no-such-command"][..],
        &["get"],
        &["put", "k"],
        &["put", "k", "1", "--ttl", "0"],
        &["put", "k", "1", "--if-version", "-1"],
        &["get", "k", "--endpoint", "nowhere"],
        &["get", "k", "--timeout", "0"],
        &["get", "k", "--output", "xml"],
        &["shard", "move-leader", "x", "n1"],
        &["node", "replace", "n1"],
        &["cluster", "settings", "--replace-after", "1.5s"],
        &["cluster", "settings", "--moves", "-1"],
        &["config", "--endpoint", "127.0.0.1:1", "--set", "server.port=1"],
        &["--set", "server.port=0", "get", "k"],
        &["serve", "server.port=0"],
        &["completions", "nosuchshell"],
    ] {
        let ended = run(program().args(args), b"");
        assert_eq!((ended.code, ended.out.as_slice()), (2, &b""[..]), "{args:?}: {}", ended.err);
        assert!(ended.err.starts_with("error: "), "{args:?}: {}", ended.err);
        assert!(!ended.err.contains('\u{1b}'), "no colours in a pipe: {args:?}");
    }
}

#[test]
fn version_help_and_completions_are_printed() {
    let version = run(program().arg("--version"), b"").done();
    assert!(
        version.starts_with(concat!(
            "kvstore ",
            env!("CARGO_PKG_VERSION"),
            " (commit ",
            env!("BUILD_GIT_COMMIT")
        )),
        "{version}"
    );
    let help = run(program().arg("--help"), b"").done();
    for word in ["Monitor:", "serve", "backup", "scan", "--members", "Exit codes"] {
        assert!(help.contains(word), "{word}: {help}");
    }
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = run(program().args(["completions", shell]), b"").done();
        for word in ["move-leader", "replace", "settings", "replication-factor"] {
            assert!(script.contains(word), "{shell}: {word}");
        }
        // Skip the check of the bash completion script if bash is not installed.
        if shell == "bash" && Command::new("bash").arg("--version").output().is_ok() {
            let checked = run(Command::new("bash").arg("-n"), script.as_bytes());
            assert_eq!((checked.code, checked.err.as_str()), (0, ""));
        }
    }
}

#[test]
fn man_writes_a_page_for_each_command() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let pages = directory.path().join("new/pages");
    run(program().arg("man").arg(&pages), b"").done();
    let page = |name: &str| std::fs::read_to_string(pages.join(name)).expect("a page");
    assert!(page("kvstore.1").contains("kvstore\\-shard(1)"));
    assert!(page("kvstore-shard-move-leader.1").contains(".TH KVSTORE-SHARD-MOVE-LEADER 1"));
    let put = page("kvstore-put.1");
    for part in ["\\fBkvstore put\\fR [OPTIONS] <KEY> <VALUE>", "SH EXAMPLES", "KVSTORE_ENDPOINTS"]
    {
        assert!(put.contains(part), "{part}: {put}");
    }
    // Hidden commands and `help` have no man page.
    assert!(!pages.join("kvstore-ls.1").exists() && !pages.join("kvstore-help.1").exists());

    std::fs::write(directory.path().join("file"), "").expect("a file");
    let refused = run(program().arg("man").arg(directory.path().join("file")), b"").failed(1);
    assert!(refused.contains("file: "), "{refused}");
}

#[test]
fn serve_is_the_default_command() {
    for args in [&[][..], &["serve"], &["--set", "kvstore.node.id=other"]] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut command = program();
        command.args(args).current_dir(directory.path());
        command.env("SERVER_PORT", "0").env("KVSTORE_GRPC_PORT", "0");
        let mut child = ChildGuard::spawn(command.stdout(Stdio::piped()));
        let mut log = BufReader::new(child.stdout.take().expect("a pipe"));
        let mut line = String::new();
        while !line.contains(" ready ") {
            line.clear();
            assert_ne!(log.read_line(&mut line).expect("a line"), 0, "{args:?}: it ended");
        }
        child.signal(Signal::TERM);
        let mut rest = String::new();
        log.read_to_string(&mut rest).expect("text");
        assert_eq!(child.wait().expect("it ends").code(), Some(0), "{args:?}: {rest}");
        assert!(directory.path().join("data/identity.json").exists(), "{args:?}");
    }
}
