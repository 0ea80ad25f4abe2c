//! Tests that the transport reports a killed peer, and no peer that is merely unreachable.

use tokio::time::timeout;

use super::*;

#[tokio::test]
async fn killed_peer_is_reported_on_idle_lanes_until_it_returns() {
    for has_direct_lanes in [true, false] {
        let setup = Setup { has_direct_lanes, ..member("n1", 1) };
        let peer = Node::start(setup.clone(), &Double::new());
        let observer = Node::start(Setup { has_direct_lanes, ..member("n2", 2) }, &Double::new());
        let hints = observer.transport.crash_hints();

        // The name may also resolve to an IPv6 address, on which the peer does not listen.
        let endpoint = format!("localhost:{}", peer.address().port()).parse().expect("an address");
        observer.local.set_addresses([(name("n1"), endpoint)].into());
        observer.call_until_replied("n1", Lane::Control, "").await;

        // A request that is still being handled must not count as an open connection.
        peer.knows(&[&observer]);
        peer.call_until_replied("n2", Lane::Entries, "connect").await;
        let _held = peer.call("n2", Lane::Entries, "hold", TEST_TIMEOUT);
        peer.call_until_replied("n2", Lane::Entries, "after it").await;
        assert!(!hints.contains(&name("n1")));

        let address = peer.kill();
        timeout(TEST_TIMEOUT, hints.reported(&name("n1"))).await.expect("the peer is reported");

        let peer = Node::start_at(setup, address);
        peer.knows(&[&observer]);
        peer.call_until_replied("n2", Lane::Control, "back").await;
        assert!(!hints.contains(&name("n1")));
    }
}

#[tokio::test]
async fn peer_that_never_completed_a_handshake_is_not_reported() {
    let observer = Node::start(member("n1", 1), &Double::new());
    let peer = Node::start(Setup { secret: "other", ..member("n2", 2) }, &Double::new());
    observer.knows(&[&peer]);
    observer.refusal("n2").await;

    peer.kill();
    observer.call("n2", Lane::Entries, "hello", TEST_TIMEOUT).await.expect_err("it is down");
    assert!(!observer.transport.crash_hints().contains(&name("n2")));
}
