//! Runs the load generator against a node with every transport and workload, and checks that it
//! detects wrong responses.

use clap::Parser;
use kvstore_bench::{self as bench, Error};

use crate::harness::ports::free_address;
use crate::harness::program;
use crate::support::node::{TestNode, get, put};

#[derive(Parser)]
#[command(args_override_self = true)]
struct Program {
    #[command(flatten)]
    args: bench::Args,
}

/// Runs a short bench against `node`.
async fn run(node: &TestNode, words: &[&str]) -> Result<(), Error> {
    let (grpc, http) = (node.grpc_url(), node.url(""));
    let short = ["--keys", "500", "--duration", "60ms", "--rounds", "2", "--warmup", "10ms"];
    let place = ["--endpoint", grpc.as_str(), "--http-endpoint", http.as_str()];
    let all = ["bench"].iter().chain(&place).chain(&short).chain(words);
    let args = Program::try_parse_from(all).expect("legal").args;
    let measure = move || bench::run(&args, &mut Vec::new());
    tokio::task::spawn_blocking(measure).await.expect("it does not panic")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn every_workload_runs_without_errors_over_every_transport() {
    let node = TestNode::start().await;
    let workloads =
        ["get", "put", "range", "ycsb-a", "ycsb-b", "ycsb-c", "ycsb-d", "ycsb-e", "ycsb-f"];
    for transport in ["unary", "session", "rest"] {
        for workload in workloads {
            let words = ["--transport", transport, "--workload", workload, "--in-flight", "8"];
            let outcome = run(&node, &words).await;
            assert!(outcome.is_ok(), "{transport} {workload}: {outcome:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_echo_open_loops_threads_and_conditions_run_too() {
    let node = TestNode::start().await;
    for words in [
        &["--echo", "--output", "json"][..],
        &["--echo", "--transport", "session", "--workload", "ycsb-f", "--if-version"],
        &["--rate", "2000", "--transport", "unary"],
        &["--rate", "2000", "--transport", "session", "--connections", "2", "--threads", "2"],
        &["--rate", "500", "--transport", "rest", "--in-flight", "4", "--threads", "2"],
        &["--value-size", "20KB", "--transport", "session", "--workload", "ycsb-a", "--keys", "50"],
        &["--value-size", "1", "--key-size", "9", "--distribution", "sequential"],
    ] {
        let outcome = run(&node, words).await;
        assert!(outcome.is_ok(), "{words:?}: {outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn missing_and_wrong_answers_are_errors_and_fail_the_run() {
    let node = TestNode::start().await;
    for transport in ["unary", "session", "rest"] {
        // These keys were never stored.
        let missing =
            ["--transport", transport, "--no-preload", "--key-size", "20", "--warmup", "0s"];
        let error = run(&node, &missing).await.expect_err("the keys are missing");
        assert!(matches!(error, Error::TooManyErrors { errors, max: 0 } if errors > 0), "{error}");
        let allowed = [&missing[..], &["--errors-max", "100000000"]].concat();
        assert!(run(&node, &allowed).await.is_ok(), "{transport}");
        // The values of these keys have a different size than the benchmark expects.
        let other = ["--transport", transport, "--value-size", "60", "--workload", "put"];
        run(&node, &other).await.expect("stored");
        let wrong = ["--transport", transport, "--no-preload", "--value-size", "61"];
        let error = run(&node, &wrong).await.expect_err("the values are wrong");
        assert!(matches!(error, Error::TooManyErrors { .. }), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_preload_leaves_other_keys_alone() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    client.put(put("mine", "1")).await.expect("stored");
    run(&node, &["--workload", "put", "--key-size", "9"]).await.expect("no errors");
    client.get(get("mine")).await.expect("still there");
    client.get(get("bench0499")).await.expect("the last one");
    client.get(get("bench0500")).await.expect_err("one more than asked for");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_server_or_low_stream_limit_is_reported_before_the_load() {
    let node = TestNode::with(&["kvstore.http2.max-concurrent-streams=5"]).await;
    let error = run(&node, &["--in-flight", "6"]).await.expect_err("too many for one connection");
    assert!(error.is_usage() && error.to_string().contains("more --connections"), "{error}");
    run(&node, &["--in-flight", "6", "--connections", "2"]).await.expect("three for each");
    let address = free_address().to_string();
    let nobody = ["--endpoint", &address, "--no-preload"];
    let args = Program::try_parse_from(["bench"].iter().chain(&nobody)).expect("legal").args;
    let measure = move || bench::run(&args, &mut Vec::new());
    let error = tokio::task::spawn_blocking(measure).await.expect("it does not panic");
    assert!(error.expect_err("nobody listens").to_string().contains("cannot connect"));
}

#[test]
fn one_command_starts_a_server_measures_it_and_stops_it() {
    let words = ["bench", "--self", "--keys", "500", "--duration", "1s", "--warmup", "0s"];
    let output = program()
        .args(words)
        .args(["--echo", "--rounds", "1", "--output", "json", "--seed", "5"])
        .output()
        .expect("the program is built");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{error}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON alone");
    assert_eq!(report["seed"], 5);
    assert!(report["product"]["operations"].as_u64().is_some_and(|count| count > 0), "{report}");
    assert!(report["ratio"]["rate"]["of_medians"].is_number(), "{report}");
    assert!(report["product"]["server_cpu_us"]["median"].is_number(), "{report}");
}

#[test]
fn usage_error_and_failed_run_have_different_exit_codes() {
    let run =
        |words: &[&str]| program().arg("bench").args(words).output().expect("the program is built");
    let usage = run(&["--transport", "rest", "--echo"]);
    assert_eq!(usage.status.code(), Some(2), "{usage:?}");
    let failed = run(&["--endpoint", &free_address().to_string()]);
    assert_eq!(failed.status.code(), Some(1), "{failed:?}");
}
