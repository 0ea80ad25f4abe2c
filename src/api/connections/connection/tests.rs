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
    traffic: Arc<TrafficGate>,
}

impl Client {
    fn new(http1: bool, work: Duration) -> Self {
        let http2 = Http2 {
            max_concurrent_streams: 10,
            connection_age: Some(AGE),
            connection_age_grace: Duration::from_mins(1),
            ..Http2::default()
        };
        let stopping = CancellationToken::new();
        let traffic = TrafficGate::new(&stopping);
        let protocol = Protocol {
            http1,
            idle_timeout: IDLE,
            http2,
            stream_window: super::STREAM_WINDOW,
            stream_slots: None,
            traffic: Arc::clone(&traffic),
        };
        let service = tower::service_fn(move |request: Request<Incoming>| async move {
            sleep(work).await;
            let response = match request.uri().query() {
                Some("503") => Response::builder().status(503),
                Some("unavailable") => Response::builder().header(GRPC_STATUS, "14"),
                _ => Response::builder(),
            };
            Ok(response.body(Body::empty()).expect("a valid response"))
        });
        let (stream, other) = duplex(1 << 16);
        let stopped = stopping.clone();
        let serving = tokio::spawn(async move {
            let begun = Instant::now();
            let nobody = ([127, 0, 0, 1], 1).into();
            let caller = Connection {
                address: nobody,
                is_guarded: false,
                channel: None,
                certificate: None,
                last_token: kvstore_core::access::LastToken::default(),
            };
            let client = ClientConnection::new(kvstore_db::budget::ClientId::IN_PROCESS, None);
            let backlog = Backlog::new(client, Arc::default());
            let end =
                serve(other, Some(Arc::new(caller)), backlog, service, &protocol, &stopped).await;
            (end, begun.elapsed())
        });
        Self { stream, serving, stopping, traffic }
    }

    async fn send(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.expect("the connection is open");
    }

    /// Sends one request and returns the response headers.
    async fn ask(&mut self) -> String {
        self.ask_for("/", "host: a").await
    }

    async fn ask_for(&mut self, target: &str, header: &str) -> String {
        self.send(&format!("GET {target} HTTP/1.1\r\n{header}\r\n\r\n")).await;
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

#[tokio::test(start_paused = true)]
async fn degraded_node_closes_an_http1_connection_after_a_rejection() {
    for (header, status) in [("host: a", "503"), ("kvstore-passive-health: 1", "502")] {
        let mut client = Client::new(true, Duration::ZERO);
        let healthy = client.ask_for("/?503", header).await;
        assert!(healthy.starts_with("http/1.1 503") && !healthy.contains("close"), "{healthy}");

        client.traffic.set(Some("its disk is full".to_owned()));
        assert!(!client.ask_for("/", header).await.contains("close"));
        let rejected = client.ask_for("/?503", header).await;
        assert!(rejected.starts_with(&format!("http/1.1 {status}")), "{rejected}");
        assert_eq!(client.end().await, (End::Closed, 0));
    }
}

/// Makes an HTTP/2 call that takes 4 s, at a node that is degraded `from_start` or after 1 s. Returns
/// whether the call got a response, and whether the connection stayed open.
async fn call_at_degraded_node(target: &str, header: &str, from_start: bool) -> (bool, bool) {
    let Client { stream, serving, traffic, .. } = Client::new(false, Duration::from_secs(4));
    let degrade = || traffic.set(Some("its disk hangs".to_owned()));
    if from_start {
        degrade();
    }

    let executor = hyper_util::rt::TokioExecutor::new();
    let handshake = hyper::client::conn::http2::handshake(executor, TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.expect("it connects");
    tokio::spawn(connection);
    let request = Request::post(format!("http://node{target}")).header(header, "1");
    let response = sender.send_request(request.body(Body::empty()).expect("a valid request"));

    sleep(Duration::from_secs(1)).await;
    degrade();
    let has_response = response.await.is_ok();
    sleep(Duration::from_secs(5)).await;
    (has_response, !serving.is_finished())
}

#[tokio::test(start_paused = true)]
async fn degraded_node_closes_only_the_http2_connections_that_should_fail_over() {
    let cases = [
        ("/kvstore.v1.KvService/Put", "other", false, (false, false)),
        ("/kvstore.v1.KvService/Put?unavailable", "other", true, (true, false)),
        ("/kvstore.v1.KvService/Put?unavailable", "kvstore-passive-health", true, (false, false)),
        ("/kvstore.admin.v1.AdminService/Status", "other", false, (true, true)),
        ("/kvstore.admin.v1.AdminService/Status", "kvstore-passive-health", true, (true, true)),
        ("/kvstore.raft.v1.RaftService/Join?unavailable", "other", true, (true, true)),
    ];
    for (target, header, from_start, expected) in cases {
        let outcome = call_at_degraded_node(target, header, from_start).await;
        assert_eq!(outcome, expected, "{target} with {header}");
    }
}
