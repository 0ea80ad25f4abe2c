//! Tests connection timeouts with tokio's paused clock, so that no test waits in real time.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::task::JoinHandle;

use super::*;

const IDLE: Duration = Duration::from_secs(90);
const ALMOST_IDLE: Duration = Duration::from_secs(89);
const AGE: Duration = Duration::from_secs(1000);

/// The client side of a connection to a service that responds after a delay of `work`.
struct Client {
    stream: DuplexStream,
    serving: JoinHandle<(End, Duration)>,
    stopping: CancellationToken,
}

impl Client {
    fn new(http1: bool, work: Duration) -> Self {
        let http2 = Http2 {
            max_concurrent_streams: 10,
            connection_age: Some(AGE),
            connection_age_grace: Duration::from_mins(1),
            ..Http2::default()
        };
        let protocol = Protocol { http1, idle_timeout: IDLE, http2 };
        let service = tower::service_fn(move |_: Request<Incoming>| async move {
            sleep(work).await;
            Ok(Response::new(Body::empty()))
        });
        let (stream, other) = duplex(1 << 16);
        let stopping = CancellationToken::new();
        let stopped = stopping.clone();
        let serving = tokio::spawn(async move {
            let begun = Instant::now();
            let nobody = ([127, 0, 0, 1], 1).into();
            let caller = Connection {
                address: nobody,
                is_guarded: false,
                channel: None,
                certificate: None,
                last_token: crate::access::LastToken::default(),
            };
            let client = ClientConnection::new(crate::budget::ClientId::IN_PROCESS, None);
            let backlog = Backlog::new(client, Arc::default());
            let end =
                serve(other, Some(Arc::new(caller)), backlog, service, &protocol, &stopped).await;
            (end, begun.elapsed())
        });
        Self { stream, serving, stopping }
    }

    async fn send(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.expect("the connection is open");
    }

    /// Sends one request and returns the response headers.
    async fn ask(&mut self) -> String {
        self.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            answer.push(self.stream.read_u8().await.expect("an answer"));
        }
        String::from_utf8(answer).expect("text").to_lowercase()
    }

    /// Returns how the connection ended, and after how many seconds.
    async fn end(self) -> (End, u64) {
        let (end, lasted) = self.serving.await.expect("no panic");
        (end, lasted.as_secs())
    }
}

#[tokio::test(start_paused = true)]
async fn silent_connections_are_closed_soon() {
    for http1 in [true, false] {
        for said in ["", "PRI * HTTP/2.0\r\n"] {
            let mut client = Client::new(http1, Duration::ZERO);
            client.send(said).await;
            assert_eq!(client.end().await, (End::Closed, 10), "{http1} {said:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_connection_stays_open_for_the_advertised_timeout() {
    let mut client = Client::new(true, Duration::ZERO);
    for _ in 0..3 {
        let answer = client.ask().await;
        assert!(answer.contains("\r\nkeep-alive: timeout=90\r\n"), "{answer}");
        sleep(ALMOST_IDLE).await;
    }
    assert_eq!(client.end().await, (End::Closed, 2 * 89 + 90));
}

#[tokio::test(start_paused = true)]
async fn headers_that_come_slowly_end_the_connection() {
    let mut client = Client::new(true, Duration::ZERO);
    client.send("GET / HT").await;
    assert_eq!(client.end().await, (End::Closed, 10));
    let mut client = Client::new(true, Duration::ZERO);
    client.ask().await;
    sleep(Duration::from_secs(40)).await;
    client.send("GET / HT").await;
    assert_eq!(client.end().await, (End::Closed, 50));
}

#[tokio::test(start_paused = true)]
async fn a_call_may_take_longer_than_a_connection_may_idle() {
    let mut client = Client::new(true, IDLE * 2);
    assert!(client.ask().await.starts_with("http/1.1 200"));
}

#[tokio::test(start_paused = true)]
async fn connection_at_max_age_closes_after_a_response() {
    let mut client = Client::new(true, Duration::ZERO);
    while !client.ask().await.contains("\r\nconnection: close\r\n") {
        sleep(Duration::from_secs(30)).await;
    }
    assert_eq!(client.end().await, (End::Closed, 1020));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_running_calls_but_not_for_slow_clients() {
    // An idle connection closes immediately, a connection with a partial request closes after the
    // grace period, and a connection with a running call closes after the response.
    let cases = [
        ("", 0, End::Closed, 5),
        ("GET /", 0, End::GivenUp, 8),
        ("GET / HTTP/1.1\r\n\r\n", 9, End::Closed, 9),
    ];
    for (said, work, end, seconds) in cases {
        let mut client = Client::new(true, Duration::from_secs(work));
        if said.is_empty() {
            client.ask().await;
        }
        client.send(said).await;
        sleep(Duration::from_secs(5)).await;
        client.stopping.cancel();
        assert_eq!(client.end().await, (end, seconds), "{said:?}");
    }
    let client = Client::new(false, Duration::ZERO);
    client.stopping.cancel();
    assert_eq!(client.end().await, (End::Closed, 0), "nothing was said");
    // Send the HTTP/2 preface, but do not acknowledge the shutdown ping.
    let mut client = Client::new(false, Duration::ZERO);
    client.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
    sleep(Duration::from_secs(5)).await;
    client.stopping.cancel();
    assert_eq!(client.end().await, (End::GivenUp, 8));
}
