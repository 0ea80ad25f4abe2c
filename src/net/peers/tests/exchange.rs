//! Tests of message exchange: ordering, matching replies to calls, timeouts, restarts and limits.

use futures::future::join_all;
use futures::stream::FuturesUnordered;

use super::*;
use crate::peers::transport::IN_FLIGHT_BYTES_MAX;

/// Starts the sender n1, which has n2's address, and the node n2, which passes incoming messages to
/// `receiver`.
fn pair(receiver: &Arc<Double>) -> (Node, Node) {
    let sender = Node::start(member("n1", 1), &Double::new());
    let receiving = Node::start(member("n2", 2), receiver);
    sender.knows(&[&receiving]);
    (sender, receiving)
}

#[tokio::test]
async fn lane_keeps_order_and_replies_find_their_call() {
    let receiver = Double::new();
    let (sender, _receiving) = pair(&receiver);
    let messages: Vec<String> = (0..3_000).map(|number| format!("message {number}")).collect();
    let mut calls: Vec<_> = messages
        .iter()
        .map(|message| sender.call("n2", Lane::Entries, message.clone(), TEST_TIMEOUT))
        .collect();
    // Order is determined by when a call is made, not by when its future is first polled.
    calls.reverse();
    let mut replies = join_all(calls).await;
    replies.reverse();
    for (message, reply) in messages.iter().zip(replies) {
        assert_eq!(reply.expect("a reply"), format!("re: {message}"));
    }
    assert_eq!(receiver.received(), messages);
    let sent = sender.transport.sent();
    assert_eq!(sent.message_counts(), [3_000, 3_000]);
    assert!(sent.batch_counts().iter().all(|batches| (1..3_000).contains(batches)), "{sent:?}");
}

#[tokio::test]
async fn older_node_is_reached_by_grpc_and_a_newer_one_directly() {
    for has_direct_lanes in [true, false] {
        let sender = Node::start(member("n1", 1), &Double::new());
        let receiving = Node::start(Setup { has_direct_lanes, ..member("n2", 2) }, &Double::new());
        sender.knows(&[&receiving]);
        let reply = sender.call("n2", Lane::Control, "hello", TEST_TIMEOUT).await;
        assert_eq!(reply.expect("the first call gets through"), "re: hello");
        // Only a direct lane (a connection without HTTP/2) reports a clock offset, because the
        // offset is computed from its keepalive packets.
        let until = Instant::now() + TEST_TIMEOUT;
        while sender.transport.clock_offsets().len() != usize::from(has_direct_lanes) {
            assert!(Instant::now() < until, "{:?}", sender.transport.clock_offsets());
            sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test]
async fn ready_reply_does_not_wait_for_earlier_ones() {
    let receiver = Double::new();
    let (sender, _receiving) = pair(&receiver);
    let held = sender.call("n2", Lane::Entries, "hold it", TEST_TIMEOUT);
    let quick = sender.call("n2", Lane::Entries, "quick", TEST_TIMEOUT);
    assert_eq!(quick.await.expect("a reply"), "re: quick");
    receiver.release();
    assert_eq!(held.await.expect("a reply"), "re: hold it");
}

#[tokio::test]
async fn unanswered_call_times_out_without_blocking_other_lanes() {
    let receiver = Double::new();
    let (sender, _receiving) = pair(&receiver);
    // Connect first, so that the timeout cannot expire before the message is sent.
    sender.call_until_replied("n2", Lane::Entries, "connect").await;
    let timeout = Duration::from_secs(1);
    let held = sender.call("n2", Lane::Entries, "hold it", timeout);
    let other = sender.call("n2", Lane::Control, "alive?", TEST_TIMEOUT);
    assert_eq!(other.await.expect("a reply"), "re: alive?");
    let reply = tokio::time::timeout(TEST_TIMEOUT, held).await.expect("the call ends");
    assert_eq!(reply, Err(Failure::Lost("node n2: no reply within 1s".into())));
}

#[tokio::test]
async fn silent_stream_is_replaced() {
    let receiver = Double::new();
    let (sender, receiving) = pair(&receiver);
    let first = sender.call("n2", Lane::Entries, "hold 0", TEST_TIMEOUT);
    // The calls with a short timeout fail one by one. Once the stream has stalled for long enough,
    // it is closed, which also fails the call with the long timeout.
    let until = Instant::now() + TEST_TIMEOUT;
    let mut first = Box::pin(first);
    let failure = loop {
        let late = sender.call("n2", Lane::Entries, "hold", Duration::from_millis(50));
        tokio::select! {
            biased;
            failure = &mut first => break failure.expect_err("nobody answers"),
            late = late => assert!(late.is_err() && Instant::now() < until),
        }
    };
    let why = format!("node n2 at {}: no data received for 2s", receiving.endpoint);
    assert_eq!(failure, Failure::Lost(why));
    receiver.release();
    assert_eq!(sender.call_until_replied("n2", Lane::Entries, "again").await, "re: again");
}

#[tokio::test]
async fn timeouts_of_other_calls_do_not_abort_a_long_transfer() {
    let receiver = Double::new();
    let (sender, _receiving) = pair(&receiver);
    let transfer = sender.call("n2", Lane::Callers, "hold on", Duration::from_mins(30));
    receiver.wait_for_messages(1).await;

    for timeout in [Duration::from_secs(2), Duration::from_millis(200)] {
        sender.call("n2", Lane::Callers, "hold", timeout).await.expect_err("the reply is held");
    }
    receiver.release();
    assert_eq!(transfer.await.expect("the stream is still open"), "re: hold on");
}

#[tokio::test]
async fn silent_port_makes_calls_unreachable_in_time() {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let sender = Node::start(member("n1", 1), &Double::new());
    let address = silent.local_addr().expect("it is bound").to_string();
    sender.local.set_addresses([(name("n2"), address.parse().expect("an address"))].into());
    let timeout = Duration::from_millis(200);
    let failure = sender.call("n2", Lane::Control, "hello", timeout).await;
    assert_eq!(
        failure.expect_err("nobody is there"),
        Failure::Unreachable("node n2: the message could not be sent within 200ms".into())
    );
    assert_eq!(sender.refusal("n2").await, format!("node n2 at {address}: no answer within 2s"));
}

#[tokio::test]
async fn killed_node_is_reached_again_after_its_restart() {
    let receiver = Double::new();
    let (sender, receiving) = pair(&receiver);
    let held = sender.call("n2", Lane::Control, "hold it", TEST_TIMEOUT);
    receiver.wait_for_messages(1).await;
    let address = receiving.kill();
    let failure = held.await.expect_err("it was killed");
    assert!(matches!(failure, Failure::Lost(_)), "it was delivered: {failure:?}");
    let failure = sender.call("n2", Lane::Control, "hello", TEST_TIMEOUT).await;
    assert!(matches!(failure, Err(Failure::Unreachable(_))), "{failure:?}");
    // While the node is down, calls fail immediately with the reason.
    let why = sender.refusal("n2").await;
    assert!(why.starts_with(&format!("node n2 at {address}: ")), "{why}");

    let receiver = Double::new();
    let back = Node::start_at(member("n2", 2), address);
    back.service.receive_with(Arc::clone(&receiver) as Arc<dyn Receiver>);
    assert_eq!(sender.call_until_replied("n2", Lane::Control, "hello").await, "re: hello");
    // Messages that failed while the node was down are not delivered after it restarts.
    assert!(receiver.received().iter().all(|message| message == "hello"));
}

#[tokio::test]
async fn node_that_moved_is_reached_at_its_new_address() {
    let receiver = Double::new();
    let (sender, old) = pair(&receiver);
    assert_eq!(sender.call_until_replied("n2", Lane::Control, "hello").await, "re: hello");
    let new_receiver = Double::new();
    let new = Node::start(member("n2", 2), &new_receiver);
    let held = sender.call("n2", Lane::Control, "hold it", TEST_TIMEOUT);
    receiver.wait_for_messages(2).await;
    sender.knows(&[&new]);
    let failure = held.await.expect_err("the stream was ended");
    assert_eq!(failure, Failure::Lost("node n2: the peer's address has changed".into()));
    assert_eq!(sender.call_until_replied("n2", Lane::Control, "here?").await, "re: here?");
    assert_eq!(new_receiver.received(), ["here?"]);
    drop(old);
}

#[tokio::test]
async fn bytes_in_flight_are_limited() {
    const MESSAGES: usize = 40;
    const MESSAGE_BYTES: usize = 1 << 20;
    let receiver = Double::new();
    let (sender, _receiving) = pair(&receiver);
    let link = super::super::link::Link::new(
        Arc::clone(&sender.local),
        name("n2"),
        Lane::Entries,
        Arc::default(),
        sender.runtime.as_ref().expect("it runs").handle(),
    );
    let mut message = vec![b'x'; MESSAGE_BYTES];
    message[..4].copy_from_slice(b"hold");
    let message = Bytes::from(message);
    let call = |timeout| link.call(message.clone(), Bytes::new(), timeout);
    let calls: Vec<_> = (0..MESSAGES).map(|_| call(TEST_TIMEOUT)).collect();
    // Subtract one message, because the frame overhead also counts toward the in-flight limit.
    let fit = IN_FLIGHT_BYTES_MAX / MESSAGE_BYTES - 1;
    receiver.wait_for_messages(fit).await;
    let (bytes, waiting) = link.load();
    assert!(bytes <= IN_FLIGHT_BYTES_MAX, "{bytes} bytes are in flight");
    assert_eq!(waiting, MESSAGES - fit);
    // A further message is queued, and times out without being delivered.
    let late = call(Duration::from_millis(100)).await;
    let expected =
        Failure::Unreachable("node n2: the message could not be sent within 100ms".into());
    assert_eq!(late.expect_err("there is no room"), expected);
    // The number of waiting calls is limited, too.
    let mut more = Vec::new();
    let refused = loop {
        assert!(more.len() < MESSAGES + fit, "more and more wait");
        let mut next = call(TEST_TIMEOUT);
        match futures::poll!(&mut next) {
            std::task::Poll::Ready(refused) => break refused.expect_err("it cannot be answered"),
            std::task::Poll::Pending => more.push(next),
        }
    };
    let waiting = (MESSAGES - fit + more.len()) * (MESSAGE_BYTES + 64);
    let expected = format!("node n2: the send queue is full: {waiting} bytes are already queued");
    assert_eq!(refused, Failure::Unreachable(expected));
    assert!(waiting < 2 * IN_FLIGHT_BYTES_MAX + 2 * MESSAGE_BYTES, "{waiting}");
    drop(more);
    receiver.release();
    assert!(join_all(calls).await.iter().all(Result::is_ok));
    assert_eq!(receiver.received().len(), MESSAGES);
    assert_eq!(link.load(), (0, 0));
}

#[tokio::test]
async fn call_dropped_before_it_was_written_is_not_delivered() {
    let receiver = Double::new();
    let sender = Node::start(member("n1", 1), &Double::new());
    let address = sender.address();
    drop(sender.call("n2", Lane::Control, "to nobody", TEST_TIMEOUT));
    let receiving = Node::start(member("n2", 2), &receiver);
    sender.knows(&[&receiving]);
    // The first call opens the stream. The second call is dropped before the stream is ready.
    let first = sender.call("n2", Lane::Control, "first", TEST_TIMEOUT);
    drop(sender.call("n2", Lane::Control, "given up", TEST_TIMEOUT));
    let last = sender.call("n2", Lane::Control, "last", TEST_TIMEOUT);
    assert!(first.await.is_ok() && last.await.is_ok(), "{address}");
    assert_eq!(receiver.received(), ["first", "last"]);
}

#[tokio::test]
async fn undeliverable_message_is_refused_at_once() {
    let (sender, _receiving) = pair(&Double::new());
    let failure = sender.call("n9", Lane::Control, "hello", TEST_TIMEOUT).await;
    let expected = Failure::Unreachable("node n9: the peer's address is not known".into());
    assert_eq!(failure.expect_err("nobody knows it"), expected);
    let large = vec![0; IN_FLIGHT_BYTES_MAX + 1];
    let failure = sender.call("n2", Lane::Entries, large, TEST_TIMEOUT).await;
    let expected = Failure::Unreachable(
        "node n2: a message has 33554433 bytes, at most 33554432 are allowed".into(),
    );
    assert_eq!(failure.expect_err("it is too large"), expected);
    let largest = vec![0; IN_FLIGHT_BYTES_MAX];
    let reply = sender.call("n2", Lane::Entries, largest, TEST_TIMEOUT).await;
    assert!(reply.is_ok(), "{reply:?}");
}

#[tokio::test]
async fn stopping_node_completes_in_flight_messages() {
    let receiver = Double::new();
    let (sender, receiving) = pair(&receiver);
    let held = sender.call("n2", Lane::Control, "hold it", TEST_TIMEOUT);
    receiver.wait_for_messages(1).await;
    receiving.stopping.cancel();
    receiver.release();
    assert_eq!(held.await.expect("it was begun"), "re: hold it");
    let failure = sender.call("n2", Lane::Control, "more", TEST_TIMEOUT).await;
    assert!(failure.is_err(), "{failure:?}");
}

#[tokio::test]
async fn old_streams_are_replaced_without_loss() {
    for has_direct_lanes in [true, false] {
        replaces_old_streams(has_direct_lanes).await;
    }
}

async fn replaces_old_streams(has_direct_lanes: bool) {
    let receiver = Double::new();
    let sender = Node::start(member("n1", 1), &Double::new());
    let age = Some(Duration::from_millis(20));
    let setup = Setup { connection_age: age, has_direct_lanes, ..member("n2", 2) };
    let receiving = Node::start(setup, &receiver);
    sender.knows(&[&receiving]);
    let began = Instant::now();
    let (mut calls, mut made) = (FuturesUnordered::new(), 0);
    while began.elapsed() < Duration::from_millis(500) {
        while calls.len() < 8 {
            calls.push(sender.call("n2", Lane::Callers, format!("message {made}"), TEST_TIMEOUT));
            made += 1;
        }
        let reply = calls.next().await.expect("some are in flight");
        assert!(reply.is_ok(), "{reply:?}");
    }
    while let Some(reply) = calls.next().await {
        assert!(reply.is_ok(), "{reply:?}");
    }
    let expected: Vec<String> = (0..made).map(|number| format!("message {number}")).collect();
    assert_eq!(receiver.received(), expected);
}

#[tokio::test]
async fn removed_member_is_cut_off() {
    let receiver = Double::new();
    let (sender, receiving) = pair(&receiver);
    assert_eq!(sender.call_until_replied("n2", Lane::Control, "hello").await, "re: hello");
    assert!(!sender.local.is_expelled());
    let mut without = three();
    without.members.remove(&name("n1"));
    receiving.local.set_formed(without);
    let until = Instant::now() + TEST_TIMEOUT;
    let why = loop {
        match sender.call("n2", Lane::Control, "still here?", TEST_TIMEOUT).await {
            Err(Failure::Unreachable(why)) if why.contains("was removed") => break why,
            other => assert!(Instant::now() < until, "{other:?}"),
        }
    };
    assert!(why.ends_with("node n1 was removed from this cluster, or never joined it (members: n2 and n3); empty its data directory and start it with kvstore.cluster.join under a new name"), "{why}");
    tokio::time::timeout(TEST_TIMEOUT, sender.local.expelled())
        .await
        .expect("it knows that it was removed");
}
