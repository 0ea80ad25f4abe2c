//! A drill for full tenants with history: fills a tenant in three ways, and frees it by following only
//! the printed advice, or with a rollback.

use std::cell::{Cell, RefCell};
use std::process::Command;

use crate::cli::documents::cli;
use crate::cli::key_history::{column, write};
use crate::harness::{CLI_TIMEOUT, PROGRAM};
use crate::support::cli::{Ended, run};
use crate::support::node::{TestNode, eventually};

const BYTES_MAX: u64 = 20_000;
const KEYS_MAX: u32 = 50;

/// How a tenant reaches its quota.
#[derive(Debug, Clone, Copy)]
enum Cause {
    /// It fills its bytes, and then deletes every key.
    History,
    /// A bad job creates keys.
    ManyKeys,
    /// One put replaces a small value with a large one.
    LargeValue,
}

/// Where the administrator reads what to do.
#[derive(Debug, Clone, Copy)]
enum Adviser {
    Error,
    Doctor,
}

struct Tenant<'a> {
    node: &'a TestNode,
    prefix: String,
    /// The time at which the tenant had only its five small keys, and the version of the key `0` then.
    good_time: String,
    good_version: u64,
    probes: Cell<u32>,
    /// The error of the last rejected probe. The shards mark a tenant as full one by one, so the
    /// next probe may still be accepted by another shard.
    rejection: RefCell<String>,
}

impl<'a> Tenant<'a> {
    async fn filled(node: &'a TestNode, name: &str, cause: Cause) -> Self {
        let prefix = format!("tenants/{name}/");
        let limit = match cause {
            Cause::ManyKeys => format!("--max-keys {KEYS_MAX}"),
            Cause::History | Cause::LargeValue => format!("--max-bytes {BYTES_MAX}"),
        };
        cli(node, &format!("quota set --prefix {prefix} {limit}")).done();

        let put_all = |numbers: std::ops::Range<u32>, value: &str| {
            let puts: Vec<_> =
                numbers.map(|number| format!("--put {prefix}{number}={value}")).collect();
            cli(node, &format!("txn {}", puts.join(" "))).done();
        };
        put_all(0..5, "1");
        let newest = |field| column(node, &format!("{prefix}0"), field).remove(0);
        let good_time = newest("time").as_str().expect("a time").to_owned();
        let good_version = newest("version").as_u64().expect("a version");
        cli(node, &format!("get {prefix}0 --at {good_time}")).done();

        match cause {
            Cause::History => {
                put_all(5..30, &"7".repeat(1_000));
                cli(node, &format!("delete --prefix {prefix} --yes")).done();
            }
            Cause::ManyKeys => put_all(5..KEYS_MAX, "2"),
            Cause::LargeValue => put_all(0..1, &"7".repeat(30_000)),
        }

        let tenant = Self {
            node,
            prefix,
            good_time,
            good_version,
            probes: Cell::new(0),
            rejection: RefCell::default(),
        };
        tenant.wait_until_rejected().await;
        tenant
    }

    /// Creates a key, and removes it again. Each probe has its own key, because many versions of one
    /// key would be trimmed, and make its past unreachable.
    fn probe(&self) -> bool {
        let key = format!("{}probe-{}", self.prefix, self.probes.replace(self.probes.get() + 1));
        let is_accepted = self.try_put(&key);
        if is_accepted {
            cli(self.node, &format!("delete {key}")).done();
        }
        is_accepted
    }

    fn try_put(&self, key: &str) -> bool {
        let put = cli(self.node, &format!("put {key} 1"));
        if put.code != 0 {
            assert!(put.err.contains("QUOTA"), "{}", put.err);
            self.rejection.replace(put.err);
        }
        put.code == 0
    }

    async fn wait_until_rejected(&self) {
        eventually("the tenant is stopped", || async { !self.probe() }).await;
    }

    async fn wait_until_accepted(&self) {
        eventually("the tenant can write again", || async { self.probe() }).await;
    }

    fn bytes(&self) -> u64 {
        let usage = cli(self.node, &format!("quota tenants {} -o json", self.prefix)).json();
        usage["bytes"].as_u64().expect("a size")
    }

    fn advice(&self, adviser: Adviser) -> String {
        match adviser {
            Adviser::Error => self.rejection.borrow().clone(),
            Adviser::Doctor => {
                let report = cli(self.node, "doctor -o json").out;
                let report: serde_json::Value = serde_json::from_slice(&report).expect("JSON");
                let mut findings = report["findings"].as_array().expect("a list").iter();
                let full = findings.find(|it| it["name"] == "tenant_full").expect("a finding");
                ["text", "remedy"].map(|part| full[part].as_str().expect("a text")).join("\n")
            }
        }
    }

    /// Does what `advice` says, except for raising the limit.
    fn follow(&self, advice: &str) {
        assert!(advice.contains(&self.prefix), "{advice}");
        if advice.contains("delete ") {
            self.run_confirmed(&format!("kvstore delete --prefix {}", self.prefix));
        }
        if let Some(command) = advised_command(advice, "kvstore history") {
            self.run_confirmed(command);
        }
    }

    fn run_confirmed(&self, command: &str) {
        assert!(shell(self.node, command).failed(2).contains("add --yes"));
        shell(self.node, &format!("{command} --yes")).done();
    }
}

/// Returns the first command between backticks that begins with `start`.
fn advised_command<'a>(message: &'a str, start: &str) -> Option<&'a str> {
    message.split('`').skip(1).step_by(2).find(|command| command.starts_with(start))
}

/// Runs a `kvstore` command line in a shell, as a user who pastes it does.
fn shell(node: &TestNode, command: &str) -> Ended {
    let script = format!("kvstore() {{ '{PROGRAM}' \"$@\"; }}; {command}");
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &script]).env_clear().env("KVSTORE_TIMEOUT", CLI_TIMEOUT);
    run(shell.env("KVSTORE_ENDPOINTS", node.grpc_url()), b"")
}

async fn start_node(shards: u32) -> TestNode {
    let shards = format!("kvstore.hash-ring.shards={shards}");
    let node = TestNode::with(&[&shards, "kvstore.hash-ring.split-at-start=true"]).await;
    cli(&node, "history enable --pattern tenants/*/").done();
    node
}

async fn follow_the_advice(shards: u32) {
    let node = start_node(shards).await;
    for cause in [Cause::History, Cause::ManyKeys, Cause::LargeValue] {
        for adviser in [Adviser::Error, Adviser::Doctor] {
            let tenant = Tenant::filled(&node, &format!("{cause:?}-{adviser:?}"), cause).await;
            let advice = tenant.advice(adviser);
            assert_eq!(
                advice.contains("are history"),
                !matches!(cause, Cause::ManyKeys),
                "{advice}"
            );

            tenant.follow(&advice);
            tenant.wait_until_accepted().await;
        }
    }
}

async fn undo(shards: u32) {
    let node = start_node(shards).await;

    let tenant = Tenant::filled(&node, "job", Cause::ManyKeys).await;
    let Tenant { prefix, good_time, .. } = &tenant;
    cli(&node, &format!("put {prefix}0 3")).done();
    cli(&node, &format!("delete {prefix}1")).done();
    eventually("the last key fits", || async { tenant.try_put(&format!("{prefix}last")) }).await;
    tenant.wait_until_rejected().await;

    // The rollback revives a key, which the limit forbids by itself.
    cli(&node, &format!("rollback --prefix {prefix} --to-time {good_time} --yes")).done();
    assert_eq!(cli(&node, &format!("count {prefix}")).done(), "5\n");
    tenant.wait_until_accepted().await;

    let tenant = Tenant::filled(&node, "large", Cause::LargeValue).await;
    let (key, small) = (format!("{}0", tenant.prefix), tenant.good_version);
    let large = column(&node, &key, "version").remove(0).as_u64().expect("a version");
    write(&node, &format!("rollback {key} --to {small}"));
    assert_eq!(cli(&node, &format!("get {key}")).done(), "1");

    // The history keeps the large value, so the tenant is still full, and rollbacks add nothing.
    let bytes = tenant.bytes();
    assert!(bytes > BYTES_MAX, "{bytes}");
    for version in [large, small].repeat(3) {
        assert!(cli(&node, &format!("rollback {key} --to {version}")).failed(1).contains("QUOTA"));
    }
    assert_eq!(tenant.bytes(), bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_frees_a_tenant_on_one_shard() {
    follow_the_advice(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_frees_a_tenant_on_four_shards() {
    follow_the_advice(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_works_but_cannot_grow_a_tenant_on_one_shard() {
    undo(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_works_but_cannot_grow_a_tenant_on_four_shards() {
    undo(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_names_the_tenants_that_it_would_block_and_they_can_shrink_a_value() {
    let node = TestNode::start().await;
    let run = |line: &str| cli(&node, line);
    let put = |key: &str, bytes: usize| run(&format!("put {key} {}", "7".repeat(bytes)));
    run("quota set --pattern t/*/ --max-bytes 10000").done();
    put("t/large/config/a", 5_500).done();
    put("t/small/config/a", 4_000).done();
    put("t/mixed/config/a", 100).done();
    put("t/mixed/data/a", 8_000).done();

    for (scope, tenants) in [
        ("--all", 2),
        ("--prefix t/small/", 0),
        ("--prefix t/mixed/config/", 0),
        ("--prefix t/mixed/data/", 1),
        ("--pattern t/*/config/", 1),
        ("--prefix other/", 0),
    ] {
        let preview = run(&format!("history enable {scope} --dry-run -o json")).json();
        assert_eq!(preview["blockedTenants"], tenants, "{scope}");
    }

    let enable = "history enable --pattern t/*/config/";
    let error = run(enable).failed(2);
    assert!(error.contains("1 tenant: \"t/large/\"") && error.contains("--yes"), "{error}");
    assert_eq!(run("history list -o json").done(), "");

    run(&format!("{enable} --yes")).done();
    assert!(put("t/large/config/a", 5_500).failed(1).contains("QUOTA"));
    put("t/large/config/a", 5_400).done();
    put("t/small/config/b", 1).done();
    put("t/mixed/config/b", 1).done();
    run(enable).done();
}
