//! Retries, failover, deadlines, headers and the outcome of a write.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;

use super::fake::{FakeNode, Step, reserve_port};
use super::{LONG, SHORT, client, eventually, get, put};
use crate::proto::admin::StatusRequest;
use crate::proto::v1::DeleteRangeRequest;

#[tokio::test]
async fn every_attempt_has_the_same_message_and_headers() {
    let node = FakeNode::start(&[
        Step::Disconnect,
        Step::Bare(Code::Aborted),
        Step::Bare(Code::DeadlineExceeded),
        Step::Reject(Code::DeadlineExceeded, "OUTCOME_UNKNOWN"),
    ]);
    let client = client(&[&node.endpoint]);
    let traced = client.with_header("traceparent", "00-1").expect("a valid header");
    traced.put(put("k")).await.expect("the fifth attempt succeeds");
    let calls = node.take("Put");
    assert_eq!(calls.len(), 5);
    assert!(
        calls
            .iter()
            .all(|call| call.message == calls[0].message && call.headers["traceparent"] == "00-1")
    );

    client.put(put("k")).await.expect("stored");
    let next = &node.take("Put")[0];
    assert_ne!(next.message, calls[0].message, "another write has another request id");
    assert!(!next.headers.contains_key("traceparent"));
    for (name, value) in [
        ("a b", "1"),
        ("a", "\n"),
        ("a", "ä"),
        ("a-bin", "1"),
        ("grpc-timeout", "1S"),
        ("Authorization", "x"),
    ] {
        assert_eq!(client.with_header(name, value).expect_err(name).code, Code::InvalidArgument);
    }
}

#[tokio::test]
async fn only_a_definitive_response_resolves_an_unknown_outcome() {
    for (last, is_definitive) in [
        (Step::Reject(Code::Aborted, "VERSION_MISMATCH"), true),
        (Step::Reject(Code::NotFound, "LEASE_NOT_FOUND"), true),
        (Step::Reject(Code::FailedPrecondition, "PATCH_FAILED"), true),
        (Step::Reject(Code::InvalidArgument, "LIMIT_EXCEEDED"), false),
        (Step::Reject(Code::FailedPrecondition, "FAILED_PRECONDITION"), false),
        (Step::Reject(Code::Unauthenticated, "UNAUTHENTICATED"), false),
        (Step::Reject(Code::Internal, "INTERNAL"), false),
        (Step::Bare(Code::InvalidArgument), false),
        (Step::RetryAfter(LONG), false),
        (Step::OverQuota("tenants/acme/"), false),
    ] {
        let node = FakeNode::start(&[Step::Disconnect, last]);
        let failure = client(&[&node.endpoint]).put(put("k")).await.expect_err("it is final");
        assert_eq!(failure.maybe_applied, !is_definitive, "{last:?}");
        if !is_definitive {
            assert_eq!(
                (failure.word(), failure.reported()),
                ("OUTCOME_UNKNOWN", (Code::Unavailable, ""))
            );
            assert!(failure.message.contains("; then "), "{failure}");
        }
    }
}

#[tokio::test]
async fn write_that_a_proxy_rejects_was_not_applied() {
    let node = FakeNode::start(&[Step::Bare(Code::Unauthenticated)]);
    let failure = client(&[&node.endpoint]).put(put("k")).await.expect_err("it is final");
    assert_eq!((failure.code, failure.maybe_applied), (Code::Unauthenticated, false));
}

#[tokio::test]
async fn retry_waits_as_long_as_the_node_requests() {
    let (delay, started) = (Duration::from_millis(300), Instant::now());
    let node = FakeNode::start(&[Step::RetryAfter(delay)]);
    client(&[&node.endpoint]).with_timeout(Duration::MAX).get(get("k")).await.expect("read");
    assert!(started.elapsed() >= delay);
}

#[tokio::test]
async fn timeout_fails_over_for_the_next_call() {
    let (frozen, live) = (FakeNode::start(&[Step::Freeze]), FakeNode::start(&[]));
    let client = client(&[&frozen.endpoint, &live.endpoint]);
    let failure = client.with_timeout(SHORT).get(get("k")).await.expect_err("no response");
    assert_eq!(failure.word(), "DEADLINE_EXCEEDED");
    client.get(get("k")).await.expect("read");
    assert_eq!(live.take("Get").len(), 1);
}

#[tokio::test]
async fn deadline_ends_a_range_delete_and_prevents_later_writes() {
    let node = FakeNode::start(&[Step::Freeze]);
    let client = client(&[&node.endpoint]).with_deadline(Instant::now() + SHORT);
    let failure =
        client.delete_range(DeleteRangeRequest::default()).await.expect_err("no response");
    assert_eq!(failure.word(), "OUTCOME_UNKNOWN");
    let failure = client.put(put("k")).await.expect_err("too late");
    assert_eq!((failure.word(), failure.maybe_applied), ("DEADLINE_EXCEEDED", false));
}

#[tokio::test]
async fn unreachable_endpoints_fail_a_write_as_unsent_after_trying_all() {
    let ((_socket, down), live) = (reserve_port(), FakeNode::start(&[]));
    let failure = client(&[&down]).put(put("k")).await.expect_err("no listener");
    assert!(failure.is_unconnected(), "{failure}");
    let impatient = client(&[&down, &down, &live.endpoint]).connects_within(Duration::ZERO);
    impatient.put(put("k")).await.expect("the third endpoint stores it");
}

#[tokio::test]
async fn closed_idle_connection_costs_no_attempt() {
    let node = FakeNode::start(&[]);
    let client = client(&[&node.endpoint]);
    for _ in 0..3 {
        client.status(StatusRequest::default()).await.expect("this call is never retried");
        node.go_away.notify_waiters();
        eventually("the connection closes", async || node.connections() == 0).await;
    }
}

#[tokio::test]
async fn closing_leaves_only_a_write_in_flight_unknown() {
    let node = FakeNode::start(&[Step::Freeze]);
    let client = client(&[&node.endpoint]);
    let (written, ()) = tokio::join!(client.put(put("k")), async {
        eventually("the write arrives", async || !node.take("Put").is_empty()).await;
        client.close();
    });
    assert_eq!(written.expect_err("closed").word(), "OUTCOME_UNKNOWN");
    assert_eq!(client.put(put("k")).await.expect_err("closed").word(), "CLIENT_CLOSED");
    eventually("the connection closes", async || node.connections() == 0).await;
}
