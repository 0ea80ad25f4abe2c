//! No option is accepted and then ignored, and destructive commands reject empty bounds. The tables
//! list what is rejected, and the similar command lines that must keep working.

use std::path::Path;

use tempfile::TempDir;

use crate::cli::documents::cli;
use crate::support::cli::{Ended, program, run};
use crate::support::node::TestNode;

/// Rejected command lines, each with a part of its error message. `''` is an empty argument, `GRPC`
/// and `HTTP` are the node's addresses, `PID` is its process, and `COPY` is a copy of its data.
const REJECTED: &[(&str, &str)] = &[
    ("delete --start log/1 --end '' --yes", "--end is empty"),
    ("delete --start '' --end log/2 --yes", "--start is empty"),
    ("delete --prefix '' --start log/1 --yes", "--prefix is empty"),
    ("rm --prefix log/ --end '' --yes", "--end is empty"),
    ("delete --prefix '' --yes", "--all"),
    ("delete --start log/1 --yes", "from \"log/1\" to the end of the store"),
    ("delete --end log/2 --yes", "of the store before \"log/2\""),
    ("delete --prefix log/ --start 2 --yes", "such as --start \"log/2\""),
    ("delete --prefix log/ --end z --dry-run", "such as --end \"log/z\""),
    ("delete --all --start log/1 --end log/2 --yes", "--all would"),
    ("delete --all --start '' --yes", "--start is empty"),
    ("role set acme --read ''", "use --read-all"),
    ("role set acme --read acme/ --write '' --yes", "use --write-all"),
    ("role set acme --write tenants/acme", "tenants/acme2"),
    ("quota set --prefix '' --max-keys 100", "--prefix is empty"),
    ("quota set --prefix t/*/ --max-keys 100", "--pattern"),
    ("quota delete --prefix ''", "--prefix is empty"),
    ("etcd quota delete --prefix ''", "--prefix is empty"),
    ("index create i --prefix '' --fields a", "--prefix is empty"),
    ("lease revoke --owner '' --yes", "use --no-owner"),
    ("backup prune backups --keep-last 1 --cluster ''", "--cluster is empty"),
    ("backup restore backups --prefix '' --existing keep", "--prefix is empty"),
    ("backup restore backups --prefix log/ --to '' --existing exact --yes", "--to is empty"),
    ("backup restore backups --prefix '' --existing replace", "--prefix is empty"),
    ("history enable --prefix ''", "--prefix is empty"),
    ("history disable --prefix '' --yes", "--prefix is empty"),
    ("history purge --prefix '' --yes", "--prefix is empty"),
    ("history enable --all --keep 6M", "--keep"),
    ("history enable --prefix log/ --delimiter :", "cannot be used with"),
    ("quota set --prefix '' --max-keys 1 --yes", "--prefix is empty"),
    ("delete log/1 --dry-run", "--dry-run would"),
    ("get log/1 --at 2026-01-01T00:00Z --version 1", "cannot be used with"),
    ("range --at 2026-01-01T00:00Z --where a=1", "cannot be used with"),
    ("range --at 2026-01-01T00:00Z --consistency stale", "cannot be used with"),
    ("scan --at 2026-01-01T00:00Z --reverse", "cannot be used with"),
    ("scan --at 2026-01-01T00:00Z --fields a", "cannot be used with"),
    ("ls --at 2026-01-01T00:00Z --delimiter /", "cannot be used with"),
    ("rollback --prefix '' --to-time 2026-01-01T00:00Z --yes", "--prefix is empty"),
    ("rollback --prefix log/ --to 1", "--to would"),
    ("rollback --all --to-time 2026-01-01T00:00Z --ttl 1m", "--ttl would"),
    ("rollback --all --to-time 2026-01-01T00:00Z --if-version 1", "--if-version would"),
    ("rollback --all --to-time latest", "a time with a zone"),
    ("rollback log/1 --to-time 2026-01-01T00:00Z", "--to-time would"),
    ("rollback log/1 --to 1 --skip-unreachable", "--skip-unreachable would"),
    ("rollback log/1 --to 1 --dry-run --comment why", "--comment would"),
    ("rollback log/1 --to 0", "--to"),
    ("rollback log/1", "required"),
    ("get log/1 --version 1 --consistency stale", "cannot be used with"),
    ("txn --add hits=1 --ttl 60s", "--ttl would have no effect: it applies only to --put"),
    ("txn --delete log/1 --ttl 60s", "--ttl would"),
    ("txn --if-absent a --get a --else-add hits=1 --ttl 60s", "--ttl would"),
    ("txn --put a=1 --else-put b=1", "--else-put would"),
    ("txn --else-delete log/1", "--else-delete would"),
    ("txn --get a --else-add b=1", "--else-add would"),
    ("txn --put a=1 --else-get a", "--else-get would"),
    ("txn --put a=1 --add-ttl 1m", "--add-ttl would"),
    ("txn --add a=1 --lease 1", "--lease would"),
    ("txn --add a=1 --keep-ttl", "--keep-ttl would"),
    ("txn --put a=1 --create", "--create would"),
    ("txn --get a --else-touch a=1m", "--else-touch would"),
    ("ls --fields a", "--fields would"),
    ("scan --fields a --keys-only", "cannot be used with"),
    ("put a 1 --ttl 1m --keep-ttl", "cannot be used with"),
    ("txn - --ttl 60s", "cannot be used with"),
    ("delete log/1 log/2 --if-version 1", "for one key"),
    ("delete log/1 log/2 --request-id id", "for one key"),
    ("delete --prefix log/ --yes --request-id id", "cannot be used with"),
    ("get log/1 --security security/admin", "--security would"),
    ("put a 1 --endpoint GRPC --security security/admin", "https://"),
    ("--data-dir elsewhere get log/1", "get"),
    ("config --endpoint GRPC --config application.yml", "--config would"),
    ("config --endpoint GRPC --profile test", "--profile would"),
    ("config --endpoint GRPC --port 1", "--port would"),
    ("config --endpoint GRPC --grpc-port 1", "--grpc-port would"),
    ("config --endpoint GRPC --address ::1", "--address would"),
    ("config --endpoint GRPC --data-dir elsewhere", "--data-dir would"),
    ("config --set server.port=1 --security security/admin", "--security would"),
    ("cluster split --key-group-delimiter :", "--key-group-segments"),
    ("cluster split --shards 0", "1..=4096"),
    ("cluster split --shards 4097", "1..=4096"),
    ("cluster split --dry-run --yes", "cannot be used with"),
    ("cluster split --postpone 1h --dry-run", "cannot be used with"),
    ("cert create --renew --name balancer", "--name would"),
    ("cert create --user ada --name balancer", "--name would"),
    ("cert create n2=one n2=two", "listed twice"),
    ("backup verify COPY --name other", "--name would"),
    ("backup verify COPY --key-file key", "--key-file would"),
    ("backup restore COPY --data-dir new --endpoint GRPC", "--endpoint would"),
    ("backup restore COPY --data-dir new --timeout 1s", "--timeout would"),
    ("backup restore COPY --data-dir new --key-file key", "--key-file would"),
    ("backup restore COPY --data-dir new --security security/admin", "--security would"),
    ("backup restore COPY --data-dir new --all", "--all"),
    ("backup restore backups --data-dir new", "--data-dir would"),
    ("backup restore backups --set server.port=1", "--set would"),
    ("backup restore backups --give-up --to old/", "--to"),
    ("backup restore backups --give-up --existing keep", "--existing"),
    ("backup restore COPY --data-dir new --with users", "--with would"),
    ("backup restore backups --all --with users", "--with"),
    ("backup restore backups --only users --to old/", "--only"),
    ("backup schedule --keep-last 2", "--keep-last would"),
    ("backup schedule --every 0 --keep-daily 2", "--keep-daily would"),
    ("bench --self --endpoint GRPC", "--endpoint would"),
    ("bench --self --transport rest --http-endpoint HTTP", "--http-endpoint would"),
    ("bench --self --security security/admin", "--security would"),
    ("bench --self --set logging.level=debug", "--set logging.level would"),
    ("bench --server-pid PID --set a=b", "--set would"),
    ("bench --server-pid PID --secure", "--secure would"),
    ("bench --transport rest --http-endpoint HTTP --connections 2", "--connections would"),
    ("bench --transport rest --http-endpoint HTTP --security security/admin", "--security would"),
    ("bench --endpoint GRPC,GRPC", "--connections 2 or more"),
    ("bench --workload put --if-version", "--if-version would"),
    ("bench --range-max 5", "--range-max would"),
];

/// Command lines that succeed, in this order.
const ACCEPTED: &[&str] = &[
    "range --start '' --end '' --prefix ''",
    "range --page-token ''",
    "scan --start log/1 --end ''",
    "ls ''",
    "txn --if-absent lock --put lock=1 --ttl 30s --add visits=1",
    "txn --if-exists lock --get lock --else-put lock=1 --ttl 30s",
    "delete lock --yes",
    "delete --all --start log/2 --yes",
    "backup restore backups --all --to old/",
    "backup restore backups --all --existing keep",
    "backup restore backups --prefix log/ --existing replace",
    "backup restore backups --all --existing replace",
    "backup restore backups --all --to older/",
    "backup verify COPY --deep",
    "backup schedule --every 0",
    "config --endpoint GRPC",
    "cert create n2=two --name balancer",
    "bench --endpoint GRPC,GRPC --connections 2 --workload ycsb-e --range-max 5",
    "bench --endpoint GRPC --http-endpoint HTTP --transport rest --in-flight 2",
    "bench --workload ycsb-f --if-version",
];

/// Command lines that must succeed when an environment variable that they do not use is set.
const ACCEPTED_WITH_VARIABLE: &[(&str, &str, &str)] = &[
    ("get log/1", "KVSTORE_SECURITY_DIR", "security/admin"),
    ("config --endpoint GRPC", "KVSTORE_CONFIG", "application.yml"),
    ("config --endpoint GRPC", "KVSTORE_PROFILE", "test"),
    ("backup verify COPY", "KVSTORE_BACKUP_KEY_FILE", "key"),
    ("backup restore backups --prefix log/ --existing keep", "KVSTORE_PROFILE", "test"),
    ("bench --self", "KVSTORE_TIMEOUT", "5s"),
];

/// A node with two keys, and a working directory with a backup and certificates.
struct Setup {
    node: TestNode,
    directory: TempDir,
    copy: String,
}

impl Setup {
    async fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let copies = format!("kvstore.backup.dir={}", directory.path().join("copies").display());
        let node = TestNode::with(&[&copies]).await;
        let mut setup = Self { node, directory, copy: String::new() };
        for line in ["put log/1 1", "put log/2 2", "backup create backups", "cert create n1=one"] {
            setup.run(line, &[]).done();
        }
        let copy = setup.run("backup create --output json", &[]).json();
        copy["path"].as_str().expect("a path").clone_into(&mut setup.copy);
        assert!(Path::new(&setup.copy).is_absolute());
        setup
    }

    /// Runs `line` with `KVSTORE_ENDPOINTS` and `variables` in its environment.
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Ended {
        let (grpc, http) = (self.node.grpc_url(), self.node.url(""));
        let short = " --keys 10 --rounds 1 --duration 20ms --warmup 0";
        let line = format!("{line}{}", if line.starts_with("bench") { short } else { "" });
        let words = line.split(' ').map(|word| match word {
            "''" => String::new(),
            "COPY" => self.copy.clone(),
            "PID" => std::process::id().to_string(),
            "HTTP" => http.clone(),
            _ => word.replace("GRPC", &grpc),
        });
        let mut command = program();
        command.args(words).current_dir(self.directory.path()).env("KVSTORE_ENDPOINTS", &grpc);
        run(command.envs(variables.iter().copied()), b"")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ineffective_options_and_empty_bounds_are_usage_errors() {
    let setup = Setup::new().await;
    let before = setup.run("scan", &[]).done();
    let mut failures = Vec::new();
    for (line, reason) in REJECTED {
        let Ended { code, out, err } = setup.run(line, &[]);
        if code != 2 || !out.is_empty() || !err.contains(reason) {
            failures.push(format!("{line}: exit code {code}: {err}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert_eq!(setup.run("scan", &[]).done(), before, "a rejected command changes nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_range_is_deleted_only_as_far_as_stated() {
    let node = TestNode::start().await;
    cli(&node, "txn --put a=1 --put b=1 --put log/1=1 --put log/2=1 --put m=1 --put z=1").done();

    for (range, left) in [
        ("--prefix log/ --start log/2", "a b log/1 m z"),
        ("--all --start m", "a b log/1"),
        ("--all --end b", "b log/1"),
    ] {
        cli(&node, &format!("delete {range} --yes")).done();
        assert_eq!(cli(&node, "ls").done().trim().replace('\n', " "), left, "{range}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistyped_name_is_an_error_and_creates_nothing() {
    let node = TestNode::start().await;
    cli(&node, "history enable --prefix config/").done();
    let users = cli(&node, "user list").done();

    let mut failures = Vec::new();
    for (line, expected) in [
        ("user disable typo", 1),
        ("user set typo --new-certificates", 1),
        ("user set typo --no-role", 1),
        ("user set typo --no-certificate", 1),
        ("user set typo --rate 5", 1),
        ("user set typo --enable", 1),
        ("index drop typo", 3),
        ("quota delete --prefix typo/", 3),
        ("history disable --prefix typo/ --yes", 3),
        ("history purge config/typo --yes", 3),
        ("lease revoke --owner typo --yes", 3),
        ("lease revoke 12345", 3),
    ] {
        let Ended { code, out, err } = cli(&node, line);
        if code != expected || !out.is_empty() {
            failures.push(format!("{line}: exit code {code}: {err}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert_eq!(cli(&node, "user list").done(), users);

    assert_eq!(cli(&node, "user set ada --role reader").done(), "user ada is created\n");
    assert_eq!(cli(&node, "user set ada --no-role").done(), "user ada is set\n");
    assert_eq!(cli(&node, "user disable subject --create").done(), "user subject is disabled\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn effective_options_and_unused_variables_are_accepted() {
    let setup = Setup::new().await;
    let plain = ACCEPTED.iter().map(|line| (*line, None));
    let with_variable =
        ACCEPTED_WITH_VARIABLE.iter().map(|(line, name, value)| (*line, Some((*name, *value))));
    let mut failures = Vec::new();
    for (line, variable) in plain.chain(with_variable) {
        let Ended { code, err, .. } = setup.run(line, variable.as_slice());
        if code != 0 {
            failures.push(format!("{line}: exit code {code}: {err}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert_eq!(setup.run("ls older/", &[]).done(), "older/log/1\nolder/log/2\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn security_directory_rejects_plaintext_to_a_remote_endpoint() {
    let setup = Setup::new().await;
    let variable = [("KVSTORE_SECURITY_DIR", "security/admin")];
    // The missing file ends the command before it connects.
    let remote = setup.run("batch missing.json --endpoint http://node.invalid:9090", &variable);
    assert!(remote.err.contains("unencrypted"), "{}", remote.err);
    assert_eq!(setup.run("get log/1", &variable).err, "");
}
