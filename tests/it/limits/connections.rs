//! Tests overloaded, misbehaving and idle connections. They must affect only their own requests,
//! and must not delay a shutdown.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kvstore_net::proto::v1::SessionRequest;
use kvstore_net::proto::v1::session_request::Operation;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;

use crate::harness::report_time;
use crate::support::frames::{
    DATA, END_STREAM, Frames, message, push, push_call, push_reset, push_window,
};
use crate::support::node::{TestNode, get, put, reason};

/// Appends the frames that open a session and send `operations` gets. Each get has its own frame,
/// as with grpc-go.
fn push_session(bytes: &mut Vec<u8>, stream: u32, operations: u64) {
    push_call(bytes, stream, "Session");
    for id in 1..=operations {
        let operation = Some(Operation::Get(get("k")));
        push(bytes, DATA, 0, stream, &message(&SessionRequest { id, operation }));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_survive_many_unread_responses() {
    const OPERATIONS: u64 = 5_000;
    let node = TestNode::start().await;
    let mut client = Frames::connect(&node).await;
    let streams = [1, 3, 5, 7, 9, 11];
    let mut bytes = Vec::new();
    for stream in streams {
        push_session(&mut bytes, stream, OPERATIONS);
    }
    client.send(&bytes).await;
    let mut came = client.all_read().await.expect("the connection stays open");
    bytes.clear();
    push_window(&mut bytes, 0);
    for stream in streams {
        push_window(&mut bytes, stream);
        push(&mut bytes, DATA, END_STREAM, stream, &[]);
    }
    client.send(&bytes).await;
    let mut answers: HashMap<u32, Vec<u8>> = HashMap::new();
    let mut ended = 0;
    loop {
        for frame in came.drain(..) {
            // Trailers end a stream.
            ended += usize::from(frame.kind != DATA && frame.flags & END_STREAM != 0);
            if frame.kind == DATA {
                answers.entry(frame.stream).or_default().extend(frame.payload);
            }
        }
        if ended == streams.len() {
            break;
        }
        came.push(client.next().await.expect("the connection stays open"));
    }
    for stream in streams {
        let mut rest = &answers[&stream][..];
        let mut count = 0;
        while let Some((head, more)) = rest.split_first_chunk::<5>() {
            let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]);
            rest = &more[length as usize..];
            count += 1;
        }
        assert_eq!(count, OPERATIONS, "stream {stream}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_tiny_frames_ends_the_connection() {
    let node = TestNode::start().await;
    let mut client = Frames::connect(&node).await;
    let mut bytes = Vec::new();
    push_session(&mut bytes, 1, 5_000);
    client.send(&bytes).await;
    client.all_read().await.expect("the connection stays open");
    bytes.clear();
    for _ in 0..1_000 {
        push(&mut bytes, DATA, 0, 1, &[0]);
    }
    let reason = client.flood(std::iter::repeat(bytes)).await;
    assert!(reason.contains("too_many_data_frames"), "{reason:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_calls_do_not_affect_other_calls() {
    let node = TestNode::start().await;
    let mut client = Frames::connect(&node).await;
    let mut bytes = Vec::new();
    push_call(&mut bytes, 1, "Get");
    push(&mut bytes, DATA, END_STREAM, 1, &message(&get("k")));
    // Send all frames in one write, so that the node reads them at once, as it would after being
    // paused.
    for call in 1..=300 {
        push_call(&mut bytes, 1 + 2 * call, "Get");
        push_reset(&mut bytes, 1 + 2 * call);
    }
    client.send(&bytes).await;
    let mut came = client.all_read().await.expect("the connection stays open");
    while !came.iter().any(|frame| frame.stream == 1 && frame.flags & END_STREAM != 0) {
        came.push(client.next().await.expect("the connection stays open"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_cancelled_calls_ends_the_connection() {
    // This setting allows 1,024 resets per second. Each write exceeds that by itself, because a busy
    // machine cannot reach the rate with one write per call.
    const CALLS_PER_WRITE: u32 = 5_000;
    let node = TestNode::with(&["kvstore.http2.max-concurrent-streams=256"]).await;
    let client = Frames::connect(&node).await;

    let calls = (0..200).map(|write| {
        let mut bytes = Vec::new();
        for call in write * CALLS_PER_WRITE..(write + 1) * CALLS_PER_WRITE {
            push_call(&mut bytes, 1 + 2 * call, "Get");
            push_reset(&mut bytes, 1 + 2 * call);
        }
        bytes
    });
    client.flood(calls).await;
    node.client().await.put(put("k", "1")).await.expect("others are served");
}

/// Opens a connection to the HTTP port and sends `text`.
async fn sent(node: &TestNode, text: &str) -> TcpStream {
    let address = node.url("").replace("http://", "");
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    stream.write_all(text.as_bytes()).await.expect("it is open");
    stream
}

/// Returns everything received until the connection ends.
async fn rest(mut stream: TcpStream) -> String {
    let mut came = Vec::new();
    // Treat a connection reset like a normal close.
    let _ = stream.read_to_end(&mut came).await;
    String::from_utf8_lossy(&came).into_owned()
}

/// Reads the next response's headers. A response proves that the node has read the request.
async fn next_head(stream: &mut TcpStream) -> String {
    let mut came = Vec::new();
    while !came.ends_with(b"\r\n\r\n") {
        came.push(stream.read_u8().await.expect("the node answers"));
    }
    String::from_utf8_lossy(&came).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn shutdown_does_not_wait_for_stalled_requests() {
    let mut node = TestNode::start().await;
    let mut idle = sent(&node, "GET /actuator/info HTTP/1.1\r\nhost: a\r\n\r\n").await;
    let answer = next_head(&mut idle).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    let silent = sent(&node, "").await;
    let head = sent(&node, "GET /api/v1").await;
    let expecting = "content-length: 9\r\nexpect: 100-continue";
    let put = format!("PUT /api/v1/json/k HTTP/1.1\r\nhost: a\r\n{expecting}\r\n\r\n");
    let mut body = sent(&node, &put).await;
    let answer = next_head(&mut body).await;
    assert!(answer.starts_with("HTTP/1.1 100"), "{answer}");
    body.write_all(b"[1").await.expect("it is open");
    let mut call = Frames::connect(&node).await;
    let mut bytes = Vec::new();
    push_call(&mut bytes, 1, "Put");
    call.send(&bytes).await;
    call.all_read().await.expect("the connection stays open");
    let begun = Instant::now();
    node.stop().await;
    report_time("shutdown", begun.elapsed(), Duration::from_secs(10));
    let answer = rest(body).await;
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("NOT_SERVING"), "{answer}");
    // The node closes the idle connection without sending a second response on it.
    assert!(!rest(idle).await.contains("HTTP/1.1"));
    assert_eq!((rest(silent).await, rest(head).await), (String::new(), String::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connection_is_closed_after_its_timeout() {
    let node = TestNode::with(&["kvstore.http1.idle-timeout=1s"]).await;
    let begun = Instant::now();
    let stream = sent(&node, "GET /api/v1/kv/k HTTP/1.1\r\nhost: a\r\n\r\n").await;
    let answer = rest(stream).await;
    assert!(begun.elapsed() >= Duration::from_millis(900), "{:?}", begun.elapsed());
    assert!(answer.to_lowercase().contains("\r\nkeep-alive: timeout=1\r\n"), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn session_ends_gracefully_at_the_maximum_connection_age() {
    let age = ["kvstore.http2.connection-age=1s", "kvstore.http2.connection-age-grace=1h"];
    let node = TestNode::with(&age).await;
    let (sender, operations) = tokio::sync::mpsc::channel(1);
    let operations = tokio_stream::wrappers::ReceiverStream::new(operations);
    let session = node.client().await.session(operations).await.expect("the node takes sessions");
    let mut answers = session.into_inner();
    for id in 1.. {
        let operation = Some(Operation::Put(put("k", "1")));
        // A session that has ended accepts no more operations.
        let _ = sender.send(SessionRequest { id, operation }).await;
        match answers.message().await {
            Ok(answer) => assert_eq!(answer.expect("an answer").id, id),
            Err(status) => {
                assert_eq!(
                    (status.code(), reason(&status).as_str()),
                    (Code::Unavailable, "NOT_SERVING")
                );
                return;
            }
        }
    }
}
