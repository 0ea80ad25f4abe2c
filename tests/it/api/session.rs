//! Tests the `Session` RPC, which multiplexes many operations on one stream.

use std::collections::HashMap;

use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::session_response::Result as Answer;
use kvstore_net::proto::v1::{
    BatchPutRequest, CountRequest, DeleteRequest, GetResponse, GrantLeaseRequest, PatchRequest,
    PutRequest, RangeRequest, RenewLeasesRequest, RevokeLeaseRequest, SessionRequest, TouchRequest,
    patch_request,
};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::support::node::{TestNode, WAIT_TIMEOUT, get, put, text};

type Answers = Streaming<kvstore_net::proto::v1::SessionResponse>;

async fn open(node: &TestNode) -> (mpsc::Sender<SessionRequest>, Answers) {
    let (sender, requests) = mpsc::channel(16);
    let mut client = node.client().await;
    let answers =
        client.session(ReceiverStream::new(requests)).await.expect("the node takes sessions");
    (sender, answers.into_inner())
}

fn operation(id: u64, operation: Operation) -> SessionRequest {
    SessionRequest { id, operation: Some(operation) }
}

async fn next(answers: &mut Answers) -> Option<(u64, Answer)> {
    let answer = timeout(WAIT_TIMEOUT, answers.message())
        .await
        .expect("in time")
        .expect("the session is open")?;
    Some((answer.id, answer.result.expect("an answer has a result")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_is_answered_under_its_id() {
    let node = TestNode::start().await;
    let (sender, mut answers) = open(&node).await;
    let batch = BatchPutRequest {
        entries: HashMap::from([
            ("b/1".to_owned(), "1".to_owned()),
            ("b/2".to_owned(), "2".to_owned()),
        ]),
        ..BatchPutRequest::default()
    };
    let range = RangeRequest { prefix: Some("b/".to_owned()), ..RangeRequest::default() };
    let delete = DeleteRequest { key: "b/1".to_owned(), ..DeleteRequest::default() };
    let operations = [
        Operation::Put(put("a", "{\"x\": 1}")),
        Operation::Get(get("a")),
        Operation::BatchPut(batch),
        Operation::Range(range),
        Operation::Delete(delete),
        Operation::Get(get("b/1")),
        Operation::Put(put("", "1")),
    ];
    let mut results = HashMap::new();
    for (id, one) in (10..).zip(operations) {
        sender.send(operation(id, one)).await.expect("the session takes it");
        let (answered, result) = next(&mut answers).await.expect("an answer");
        assert_eq!(answered, id);
        results.insert(id, result);
    }
    assert!(
        matches!(&results[&11], Answer::Get(GetResponse { content, .. }) if text(content.clone()) == "{\"x\": 1}")
    );
    assert!(matches!(&results[&12], Answer::BatchPut(put) if put.count == 2));
    assert!(matches!(&results[&13], Answer::Range(range) if range.items.len() == 2));
    assert!(matches!(&results[&14], Answer::Delete(delete) if delete.deleted));
    assert!(
        matches!(&results[&15], Answer::Status(status) if status.code == 5),
        "{:?}",
        results[&15]
    );
    assert!(
        matches!(&results[&16], Answer::Status(status) if status.code == 3),
        "{:?}",
        results[&16]
    );
    sender.send(SessionRequest { id: 99, operation: None }).await.expect("the session takes it");
    assert!(
        matches!(next(&mut answers).await, Some((99, Answer::Status(status))) if status.code == 3)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_on_one_key_keep_their_order_without_waiting_for_answers() {
    let node = TestNode::start().await;
    let (sender, mut answers) = open(&node).await;
    let feed = tokio::spawn(async move {
        for round in 0..200 {
            sender
                .send(operation(2 * round, Operation::Put(put("k", round.to_string()))))
                .await
                .expect("it is read");
            sender
                .send(operation(2 * round + 1, Operation::Get(get("k"))))
                .await
                .expect("it is read");
        }
    });
    let mut gets = 0;
    while let Some((id, answer)) = next(&mut answers).await {
        if let Answer::Get(found) = answer {
            assert_eq!(text(found.content), (id / 2).to_string(), "the get with id {id}");
            gets += 1;
        }
    }
    feed.await.expect("all was sent");
    assert_eq!(gets, 200);
}

/// The window exceeds the number of writes that share a waker, so the rest may run as futures.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_writes_see_earlier_writes_of_their_key() {
    let node = TestNode::with(&["kvstore.limits.session-operations=3000"]).await;
    let writes = [
        Operation::Put(put("k", "1")),
        Operation::Put(PutRequest { if_version: Some(0), ..put("k", "2") }),
        Operation::Delete(DeleteRequest { key: "k".to_owned(), ..DeleteRequest::default() }),
    ];
    let numbered = (0..3_000).zip(writes.into_iter().cycle());
    let requests: Vec<_> = numbered.map(|(id, write)| operation(id, write)).collect();

    let mut client = node.client().await;
    let session = client.session(tokio_stream::iter(requests)).await;
    let mut answers = session.expect("the node takes sessions").into_inner();

    let mut answered = 0;
    while let Some((id, answer)) = next(&mut answers).await {
        match (id % 3, answer) {
            (0, Answer::Put(_)) => {}
            (1, Answer::Status(status)) if status.message.contains("the key exists") => {}
            (2, Answer::Delete(delete)) if delete.deleted => {}
            (_, other) => panic!("operation {id}: {other:?}"),
        }
        answered += 1;
    }
    assert_eq!(answered, 3_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_in_flight_are_all_answered_after_a_half_close() {
    let node = TestNode::with(&["kvstore.limits.session-operations=64"]).await;
    let (sender, mut answers) = open(&node).await;
    let feed = tokio::spawn(async move {
        for id in 0..5_000_u64 {
            sender
                .send(operation(id, Operation::Put(put(format!("k{id}"), "1"))))
                .await
                .expect("it is read");
        }
        // Dropping the sender half-closes the stream.
    });
    let mut answered = vec![false; 5_000];
    while let Some((id, answer)) = next(&mut answers).await {
        assert!(matches!(answer, Answer::Put(_)), "{answer:?}");
        assert!(
            !std::mem::replace(&mut answered[usize::try_from(id).expect("small")], true),
            "{id} twice"
        );
    }
    feed.await.expect("all was sent");
    assert!(answered.iter().all(|&one| one));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn client_that_never_reads_gets_backpressure_without_blocking_others() {
    let node = TestNode::with(&["kvstore.limits.session-operations=16"]).await;
    let mut client = node.client().await;
    let value = format!("\"{}\"", "x".repeat(10_000));
    client.put(put("big", value)).await.expect("stored");
    let (sender, mut answers) = open(&node).await;
    let mut sent = 0;
    // The HTTP/2 window and buffers absorb some operations, and then backpressure blocks the
    // sender.
    while timeout(
        std::time::Duration::from_millis(500),
        sender.send(operation(sent, Operation::Get(get("big")))),
    )
    .await
    .is_ok()
    {
        sent += 1;
        assert!(sent < 100_000, "the server reads on although nobody takes its answers");
    }
    client.get(get("big")).await.expect("others are served");
    // Once the client reads, every sent operation is answered.
    drop(sender);
    let mut answered = 0;
    while next(&mut answers).await.is_some() {
        answered += 1;
    }
    assert_eq!(answered, sent);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_answers_what_it_has_and_ends_the_session() {
    let mut node = TestNode::start().await;
    let (sender, mut answers) = open(&node).await;
    sender.send(operation(1, Operation::Put(put("a", "1")))).await.expect("it is read");
    assert!(matches!(next(&mut answers).await, Some((1, Answer::Put(_)))));
    let stop = tokio::spawn(async move { node.stop().await });
    let end = timeout(WAIT_TIMEOUT, answers.message())
        .await
        .expect("in time")
        .expect_err("the session ends");
    assert_eq!(end.code(), tonic::Code::Unavailable, "{end:?}");
    stop.await.expect("the node stops");
}

/// The node replaces a session's decoder and encoder after each large message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_and_small_messages_alternate_without_loss() {
    let node = TestNode::start().await;
    let (sender, mut answers) = open(&node).await;
    let sizes = [1, 200_000, 3, 16_360, 16_400, 16_384, 70_000, 70_000, 2];
    let value = |size| format!("\"{}\"", "x".repeat(size));
    tokio::spawn(async move {
        for (id, size) in (0..).zip(sizes) {
            let write = operation(100, Operation::Put(put("k", value(size))));
            sender.send(write).await.expect("it is open");
            sender.send(operation(id, Operation::Get(get("k")))).await.expect("it is open");
        }
    });
    let mut read = Vec::new();
    while let Some((_, answer)) = next(&mut answers).await {
        if let Answer::Get(found) = answer {
            read.push(text(found.content).len() - 2);
        }
    }
    assert_eq!(read, sizes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_does_not_overtake_an_earlier_range() {
    let node = TestNode::start().await;
    let (sender, mut answers) = open(&node).await;
    tokio::spawn(async move {
        for id in 0..200 {
            let write = operation(id, Operation::Put(put(format!("k/{id}"), "1")));
            let range = operation(id, Operation::Range(RangeRequest::default()));
            for request in [range, write] {
                sender.send(request).await.expect("it is open");
            }
        }
    });
    let mut next_write = 0;
    while let Some((id, answer)) = next(&mut answers).await {
        if let Answer::Range(page) = answer {
            assert_eq!((page.items.len() as u64, next_write), (id, id));
        } else {
            next_write += 1;
        }
    }
    assert_eq!(next_write, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_lease_and_patch_operations_keep_their_order() {
    let node =
        TestNode::with(&["kvstore.hash-ring.shards=8", "kvstore.hash-ring.split-at-start=true"])
            .await;
    let mut client = node.client().await;
    let grant = GrantLeaseRequest { ttl: 600, request_id: None };
    let id = client.grant_lease(grant).await.expect("granted").into_inner().id;
    let leased = |key: &str| Operation::Put(PutRequest { lease: Some(id), ..put(key, "{}") });
    let mut operations = Vec::new();
    for number in 0..8 {
        let [replaced, touched, patched] = ["r", "t", "p"].map(|name| format!("{name}{number}"));
        let patch = Some(patch_request::Patch::Merge(r#"{"a":1}"#.to_owned()));
        operations.extend([
            leased(&replaced),
            Operation::Put(put(replaced, "1")),
            leased(&touched),
            Operation::Touch(TouchRequest { key: touched, ..TouchRequest::default() }),
            leased(&patched),
            Operation::Patch(PatchRequest {
                key: patched.clone(),
                patch,
                ..PatchRequest::default()
            }),
            Operation::Get(get(patched)),
            Operation::RenewLeases(RenewLeasesRequest { ids: vec![id] }),
        ]);
    }
    operations.push(Operation::RevokeLease(RevokeLeaseRequest { id }));
    operations.push(Operation::Count(CountRequest::default()));
    let requests: Vec<_> = (0..).zip(operations).map(|(id, one)| operation(id, one)).collect();
    let mut answers =
        client.session(tokio_stream::iter(requests)).await.expect("open").into_inner();
    let mut remaining = None;
    while let Some((id, answer)) = next(&mut answers).await {
        match answer {
            Answer::Status(status) => panic!("operation {id} failed: {status:?}"),
            Answer::Get(found) => assert_eq!(text(found.content), r#"{"a":1}"#),
            Answer::RenewLeases(renewal) => assert!(renewal.ended.is_empty()),
            Answer::Count(page) => remaining = Some(page.count),
            _ => {}
        }
    }
    assert_eq!(remaining, Some(16), "only the patched keys were still attached");
}
