//! Checks the promises of `docs/recipes.md` under late, repeated and concurrent requests.

use super::documents::cli;
use crate::support::cli::kvstore;
use crate::support::node::TestNode;

const CALLERS: usize = 8;

/// Runs the command lines concurrently, and returns the output of those that succeed.
fn race(node: &TestNode, line: impl Fn(usize) -> String + Sync) -> Vec<String> {
    let line = &line;
    std::thread::scope(|scope| {
        let callers: Vec<_> =
            (0..CALLERS).map(|at| scope.spawn(move || cli(node, &line(at)))).collect();
        let results = callers.into_iter().map(|caller| caller.join().expect("no panic"));
        results
            .filter(|ended| ended.code == 0)
            .map(|ended| ended.done().trim().to_owned())
            .collect()
    })
}

fn output(node: &TestNode, line: &str) -> String {
    cli(node, line).done().trim().to_owned()
}

#[track_caller]
fn assert_rejected(node: &TestNode, line: &str, cause: &str) {
    let ended = cli(node, line);
    assert!(ended.code != 0 && ended.err.contains(cause), "{line}: {}", ended.err);
}

fn version(node: &TestNode, key: &str) -> String {
    cli(node, &format!("get {key} -o json")).json()["version"].to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_revives_a_session() {
    let node = TestNode::start().await;
    let login = "put s {} --ttl 30m --request-id login";
    let requests = ["touch s --ttl 30m", r#"patch s {"a":1}"#, "put s {} --keep-ttl"];

    output(&node, login);
    assert_eq!(race(&node, |at| requests[at % 3].to_owned()).len(), CALLERS);
    assert!(cli(&node, "get s -o json").json()["ttl"].is_number());

    race(&node, |at| if at == 0 { "delete s" } else { requests[at % 3] }.to_owned());
    for late in requests {
        assert_rejected(&node, late, "KEY_NOT_FOUND");
    }
    output(&node, login);
    assert_eq!(output(&node, "count"), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limiter_and_counter_count_each_request_once() {
    let node = TestNode::start().await;
    let mut counts =
        race(&node, |at| format!("txn --add rate=1 --add-ttl 10m --request-id r{}", at / 2));
    counts.sort();
    counts.dedup();
    assert_eq!(counts, ["rate\t1", "rate\t2", "rate\t3", "rate\t4"]);

    // A late request must neither extend the window nor, after its end, create a permanent key.
    output(&node, "txn --add rate=1 --add-ttl 10h");
    assert!(cli(&node, "get rate -o json").json()["ttl"].as_u64() <= Some(600));
    output(&node, "delete rate");
    output(&node, "txn --add rate=1 --add-ttl 10m");
    assert!(cli(&node, "get rate -o json").json()["ttl"].is_number());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_ends_with_its_lease_and_not_with_its_predecessor() {
    let node = TestNode::start().await;
    let old = output(&node, "lease grant 10m");
    let register = |lease: &str| format!("put services/1 {{}} --lease {lease}");
    output(&node, &register(&old));

    race(&node, |at| if at == 0 { format!("lease revoke {old}") } else { register(&old) });
    assert_rejected(&node, &register(&old), "LEASE_NOT_FOUND");
    assert_eq!(output(&node, "count"), "0");

    output(&node, &register(&output(&node, "lease grant 10m")));
    cli(&node, &format!("lease revoke {old}"));
    assert_eq!(output(&node, "count"), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_admits_one_holder_and_fences_the_earlier_ones() {
    let node = TestNode::start().await;
    output(&node, "put n 0");

    // Without mutual exclusion, these read-modify-write updates would be lost.
    let program = crate::harness::PROGRAM;
    let script = format!(
        "n=$({program} get n) && {program} txn --if-version l=$KVSTORE_LOCK_TOKEN --put n=$((n + 1)) >/dev/null && echo $KVSTORE_LOCK_TOKEN"
    );
    let tokens: Vec<_> = std::thread::scope(|scope| {
        let hold = || kvstore(&node, &["lock", "l", "--", "sh", "-c", &script], b"");
        let holders: Vec<_> = (0..4).map(|_| scope.spawn(hold)).collect();
        holders.into_iter().map(|holder| holder.join().expect("no panic").out).collect()
    });
    assert_eq!(output(&node, "get n"), "4");

    for token in tokens {
        let token = String::from_utf8(token).expect("digits");
        assert_rejected(
            &node,
            &format!("txn --if-version l={} --put n=0", token.trim()),
            "does not hold",
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_has_one_worker_and_is_never_lost() {
    let node = TestNode::start().await;
    let leases: Vec<_> = (0..CALLERS).map(|_| output(&node, "lease grant 10m")).collect();
    let claim = |at: usize| {
        format!(
            "txn --if-exists job --if-absent claim --put claim={at} --lease {} --get job",
            leases[at]
        )
    };
    let finish =
        |at: usize| format!("txn --if-lease claim={} --delete job --delete claim", leases[at]);

    assert_eq!(race(&node, |at| format!("put job {at} --if-version 0")).len(), 1);
    assert_eq!(race(&node, claim).len(), 1);
    // The worker would otherwise delete this job without having run it.
    assert_rejected(&node, "put job 9 --if-version 0", "VERSION_MISMATCH");

    let crashed: usize = output(&node, "get claim").parse().expect("a worker");
    let successor = (crashed + 1) % CALLERS;
    output(&node, &format!("lease revoke {}", leases[crashed]));
    output(&node, &claim(successor));
    assert_rejected(&node, &finish(crashed), "does not hold");

    assert_eq!(race(&node, |_| finish(successor)).len(), 1);
    assert_rejected(&node, &claim(successor), "does not hold");
    assert_eq!(output(&node, "count"), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partial_updates_neither_overwrite_nor_oversell_nor_revive() {
    let node = TestNode::start().await;
    output(&node, r#"put tea {"stock":3,"tags":[]}"#);

    let sell = "txn --if-field tea=stock>0 --add-field tea=stock=-1";
    assert_eq!(race(&node, |_| sell.to_owned()).len(), 3);
    race(&node, |at| format!(r#"patch tea {{"f{at}":1}}"#));
    race(&node, |_| {
        r#"patch tea [{"op":"add","path":"/tags/-","value":1}] --request-id tag"#.to_owned()
    });

    let tea = cli(&node, "get tea").json();
    assert_eq!((tea["stock"].as_i64(), tea["tags"].to_string()), (Some(0), "[1]".to_owned()));
    assert_eq!(tea.as_object().expect("an object").len(), 2 + CALLERS);

    output(&node, "delete tea");
    for late in [sell, "txn --if-exists tea --add-field tea=score=30"] {
        assert_rejected(&node, late, "does not hold");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_is_applied_once_and_its_retry_reports_success() {
    let node = TestNode::start().await;
    output(&node, "txn --put ada=100 --put bob=0");
    let (ada, bob) = (version(&node, "ada"), version(&node, "bob"));
    let transfer = |id: usize| {
        format!(
            "txn --if-version ada={ada} --if-version bob={bob} --put ada=70 --put bob=30 --request-id t{id}"
        )
    };

    // Each transfer is sent twice. Both copies of the winner succeed, so its sender does not start again.
    assert_eq!(race(&node, |at| transfer(at / 2)).len(), 2);
    assert_rejected(&node, &transfer(CALLERS), "does not hold");
    assert_eq!(output(&node, "range"), "ada\t70\nbob\t30");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_has_one_owner_and_leaves_no_claim_behind() {
    let node = TestNode::start().await;
    let sign_up = |id: usize| {
        format!(
            r#"txn --if-absent m/{id} --if-absent e/a --put m/{id}={{"email":"a"}} --put e/a={id}"#
        )
    };
    assert_eq!(race(&node, sign_up).len(), 1);

    let id = output(&node, "get e/a");
    let change = |to: usize| {
        format!(
            r#"txn --if-field m/{id}=email=a --if-absent e/b{to} --merge m/{id}={{"email":"b{to}"}} --put e/b{to}={id} --delete e/a"#
        )
    };
    assert_eq!(race(&node, change).len(), 1);
    assert_eq!(output(&node, "count e/"), "1");

    // Late requests of the first owner must not free the address of the second.
    output(&node, &sign_up(CALLERS));
    assert_rejected(&node, &change(CALLERS), "does not hold");
    assert_rejected(
        &node,
        &format!("txn --if-field m/{id}=email=a --delete m/{id} --delete e/a"),
        "does not hold",
    );
    assert_eq!(output(&node, "get e/a"), CALLERS.to_string());
}
