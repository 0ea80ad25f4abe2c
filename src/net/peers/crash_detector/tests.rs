//! Tests of the probes, against plain listeners. `tests/crash_hints.rs` tests whole nodes.

use tokio::net::TcpListener;

use super::*;
use crate::peers::tests::ports::free_address;

fn peer() -> NodeName {
    NodeName::from("n2")
}

/// Waits for the probes, if any have started, and returns true if the peer was reported.
async fn is_reported(detector: &CrashDetector) -> bool {
    let probes = detector.peers.lock().get_mut(&peer()).and_then(|peer| peer.probes.take());
    if let Some(probes) = probes {
        probes.await.expect("probes do not panic");
    }
    detector.hints.contains(&peer())
}

#[tokio::test]
async fn hint_lasts_from_the_last_stream_until_the_next() {
    let detector = Arc::<CrashDetector>::default();
    let outgoing = detector.track_stream(&peer(), Some(free_address()));
    let incoming = detector.track_stream(&peer(), None);

    drop(outgoing);
    assert!(!is_reported(&detector).await, "the peer still has a connection");
    drop(incoming);
    assert!(is_reported(&detector).await);

    let _incoming = detector.track_stream(&peer(), None);
    assert!(!is_reported(&detector).await);
}

#[tokio::test]
async fn listener_that_accepts_every_probe_is_not_reported() {
    let address = free_address();
    let _listener = TcpListener::bind(address).await.expect("the port is reserved");
    let detector = Arc::<CrashDetector>::default();

    drop(detector.track_stream(&peer(), Some(address)));
    assert!(!is_reported(&detector).await);
}

#[tokio::test(start_paused = true)]
async fn exiting_process_that_accepts_the_first_probe_is_reported() {
    let address = free_address();
    let listener = std::net::TcpListener::bind(address).expect("the port is reserved");
    let detector = Arc::<CrashDetector>::default();

    // The paused clock holds back the other probes until the listener is closed.
    drop(detector.track_stream(&peer(), Some(address)));
    sleep(Duration::from_millis(2)).await;
    listener.accept().expect("the first probe");
    assert!(!detector.hints.contains(&peer()));

    drop(listener);
    tokio::time::resume();
    assert!(is_reported(&detector).await);
}

#[tokio::test]
async fn removed_member_is_forgotten() {
    let detector = Arc::<CrashDetector>::default();
    let stream = detector.track_stream(&peer(), Some(free_address()));
    detector.retain(|_| false);
    drop(stream);
    assert!(is_reported(&detector).await);

    detector.retain(|_| false);
    assert!(!is_reported(&detector).await);
    assert!(detector.peers.lock().is_empty());
}
