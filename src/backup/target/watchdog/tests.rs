//! Stalled requests are retried within 30 seconds, and slow requests complete.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{self, Instant, sleep};

use super::*;
use crate::target::Retries;
use crate::target::bucket::Bucket;

const RETRY_DEADLINE: Duration = Duration::from_secs(30);
const PART_BYTES: usize = 8 << 20;

/// How the store handles one attempt.
#[derive(Debug, Clone, Copy)]
enum Behavior {
    Respond,
    Fail,
    Error(HttpErrorKind, &'static str),
    Stall,
    StallInBody,
    /// Takes five seconds for each chunk.
    ReadSlowly,
    /// Responds after 20 minutes without visible progress, as if behind a buffering proxy.
    Buffer,
}

/// A store that follows a script, and stalls when the script has ended.
#[derive(Debug)]
struct ScriptedStore {
    script: Vec<Behavior>,
    attempts: Arc<AtomicUsize>,
}

impl HttpService for ScriptedStore {
    fn call<'this: 'future, 'future>(
        &'this self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>> {
        Box::pin(self.respond(request))
    }
}

impl ScriptedStore {
    async fn respond(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        match self.script.get(self.attempts.fetch_add(1, Ordering::Relaxed)) {
            Some(Behavior::Respond) => {}
            Some(Behavior::Fail) => {
                return Err(HttpError::new(HttpErrorKind::Connect, io::Error::other("no route")));
            }
            Some(Behavior::Error(kind, cause)) => {
                return Err(HttpError::new(*kind, io::Error::other(*cause)));
            }
            Some(Behavior::Stall) | None => pending().await,
            Some(Behavior::StallInBody) => return Ok(HttpResponse::new(stalled_body())),
            Some(Behavior::ReadSlowly) => {
                while let Some(_queued) = request.body_mut().frame().await {
                    sleep(Duration::from_millis(2_500)).await;
                }
            }
            Some(Behavior::Buffer) => sleep(Duration::from_mins(20)).await,
        }
        Ok(HttpResponse::new(Bytes::new().into()))
    }
}

fn stalled_body() -> HttpResponseBody {
    HttpResponseBody::new(StreamBody::new(stream::pending::<Result<Frame<Bytes>, HttpError>>()))
}

fn put(url: &str, bytes: usize) -> HttpRequest {
    http::Request::put(url).body(PutPayload::from(vec![0; bytes]).into()).expect("a request")
}

/// Uploads `bytes`, and returns the number of attempts.
async fn upload(script: &[Behavior], bytes: usize) -> Result<usize, HttpError> {
    let attempts = Arc::default();
    let store = ScriptedStore { script: script.to_vec(), attempts: Arc::clone(&attempts) };
    Watchdog(HttpClient::new(store)).call(put("/file", bytes)).await?;
    Ok(attempts.load(Ordering::Relaxed))
}

#[tokio::test(start_paused = true)]
async fn stalled_request_of_any_size_is_retried() {
    for stall in [Behavior::Stall, Behavior::StallInBody] {
        for bytes in [0, 1, PART_BYTES] {
            let started = Instant::now();
            assert_eq!(upload(&[stall, Behavior::Respond], bytes).await.expect("stored"), 2);
            assert!(started.elapsed() < RETRY_DEADLINE, "{stall:?}, {bytes} bytes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_upload_is_not_repeated() {
    use Behavior::{ReadSlowly, Stall};
    assert_eq!(upload(&[ReadSlowly], PART_BYTES).await.expect("stored"), 1);
    assert_eq!(upload(&[Stall, ReadSlowly], PART_BYTES).await.expect("stored"), 2);
}

#[tokio::test(start_paused = true)]
async fn upload_with_hidden_progress_outlasts_its_retries() {
    upload(&[Behavior::Buffer, Behavior::Fail], PART_BYTES).await.expect("stored");
}

#[tokio::test(start_paused = true)]
async fn unresponsive_store_fails_the_request() {
    let result = timeout(Duration::from_mins(3), upload(&[], 100)).await.expect("bounded");
    assert!(result.expect_err("no response").to_string().contains("did not respond"));
}

#[tokio::test(start_paused = true)]
async fn stalled_download_fails_so_that_it_is_resumed() {
    let result = timeout(RETRY_DEADLINE, next_frame(stalled_body())).await.expect("bounded");
    assert_eq!(result.expect_err("stalled").kind(), HttpErrorKind::Timeout);
}

#[tokio::test(start_paused = true)]
async fn only_transient_errors_are_left_to_the_retries_of_the_client() {
    use HttpErrorKind::{Connect, Interrupted, Request, Timeout, Unknown};
    for (kind, cause, expected) in [
        (Connect, "connection refused", Connect),
        (Interrupted, "connection reset", Request),
        (Connect, "invalid peer certificate: UnknownIssuer", Unknown),
        (Timeout, "connect timed out", Unknown),
    ] {
        let script = [Behavior::Error(kind, cause); TIMEOUTS_MAX as usize];
        assert_eq!(upload(&script, 1).await.expect_err(cause).kind(), expected, "{cause}");
    }

    let script = [Behavior::Error(Timeout, "connect timed out"), Behavior::Respond];
    assert_eq!(upload(&script, 1).await.expect("stored"), 2);
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    (listener, url)
}

/// The tracker depends on how the HTTP client queues buffers, which an upgrade could change.
#[tokio::test]
async fn tracker_observes_a_real_connection() {
    let (listener, url) = listen().await;
    let options = ClientOptions::new().with_allow_http(true);
    let client = ReqwestConnector::default().connect(&options).expect("a client");
    let mut request = put(&url, 8 * PART_BYTES);
    let tracker = UploadTracker::attach(&mut request).await.expect("attaches");
    tokio::spawn(async move { client.execute(request).await });

    let (mut socket, _) = listener.accept().await.expect("accepts");
    let mut buffer = vec![0; CHUNK_BYTES];
    for _ in 0..3 {
        let position = tracker.position();
        while tracker.position() <= position {
            socket.read_exact(&mut buffer).await.expect("progress is seen before the upload ends");
        }
    }
}

/// Accepts a connection, and reads a request that ends with `body`.
async fn receive(listener: &TcpListener, body: &[u8]) -> TcpStream {
    let (mut socket, _) = listener.accept().await.expect("accepts");
    let mut request = Vec::new();
    while !request.ends_with(body) {
        request.push(socket.read_u8().await.expect("reads"));
    }
    socket
}

#[tokio::test]
async fn bucket_retries_an_unanswered_upload() {
    let (listener, url) = listen().await;
    let variables = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL", url.as_str()),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let bucket = Bucket::open("s3", "b", variables.into_iter(), Retries::Full).expect("opens");

    let serve = async {
        let unanswered = receive(&listener, b"segment").await;
        time::pause();
        time::advance(RETRY_DEADLINE).await;
        time::resume();

        let retry = timeout(RETRY_DEADLINE, receive(&listener, b"segment"));
        let mut retry = retry.await.expect("the upload is retried");
        let response = b"HTTP/1.1 200 OK\r\nETag: \"1\"\r\nContent-Length: 0\r\n\r\n";
        retry.write_all(response).await.expect("responds");
        (unanswered, retry)
    };
    let (written, _sockets) = tokio::join!(bucket.write("file", b"segment".to_vec()), serve);
    written.expect("stored");
}
