//! Stream formats for watches over REST: one JSON line per message, or server-sent events (SSE). An
//! event's id is its resume token, because browsers send the last id back when they reconnect.

use std::time::Duration;

use axum::body::Body;
use futures::{Stream, StreamExt as _, stream};
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use kvstore_net::proto::v1::WatchRequest;
use serde::Deserialize;

pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Disables response buffering in nginx.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

const EVENTS: &str = "text/event-stream";

/// An encoded `WatchResponse` with only `reset` set.
const RESET: &[u8] = b"{\"events\":[],\"token\":\"\",\"reset\":true}\n";

/// Delay before a failed stream is aborted. hyper discards unsent data when a body fails, which
/// would lose the final token.
const ABORT_DELAY: Duration = Duration::from_millis(100);

/// The format in which a client receives a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamFormat {
    /// Newline-delimited JSON.
    Lines,
    /// Server-sent events.
    Events,
}

impl StreamFormat {
    /// Returns the format that the request headers select.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let accept =
            headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if accept.to_ascii_lowercase().contains(EVENTS) { Self::Events } else { Self::Lines }
    }

    /// Builds the response body from the JSON lines of a watch, which end after their first error.
    /// That error aborts an NDJSON response. An event stream ends normally instead, so that the
    /// browser reconnects.
    pub(crate) fn body(
        self,
        wants_state: bool,
        lines: impl Stream<Item = std::io::Result<Vec<u8>>> + Send + 'static,
    ) -> Body {
        let frames = lines.then(move |line| async move {
            match line {
                Ok(line) => Ok(self.wrap(line)),
                Err(error) if self == Self::Events => Ok(retry(0, &error.to_string()).into_bytes()),
                Err(error) => {
                    tokio::time::sleep(ABORT_DELAY).await;
                    Err(error)
                }
            }
        });
        Body::from_stream(stream::iter(self.opening(wants_state).map(Ok)).chain(frames))
    }

    /// Frames a JSON line as one message in this format.
    fn wrap(self, line: Vec<u8>) -> Vec<u8> {
        if self == Self::Lines {
            return line;
        }
        let token = serde_json::from_slice::<EncodedMessage>(&line).map(|message| message.token);
        let token = token.unwrap_or_default();
        let id = if token.is_empty() { String::new() } else { format!("id: {token}\n") };
        [id.as_bytes(), b"data: ", &line, b"\n"].concat()
    }

    /// Returns a reset message to send first, if this is an SSE watch that begins with a snapshot.
    /// A browser that disconnects before the first event id requests the snapshot again, and the
    /// reset makes the client discard the partial snapshot that it has already received.
    fn opening(self, wants_state: bool) -> Option<Vec<u8>> {
        (self == Self::Events && wants_state).then(|| self.wrap(RESET.to_vec()))
    }

    /// Sets the headers of a streaming response.
    pub(crate) fn mark(self, response: &mut Response<Body>) {
        let headers = response.headers_mut();
        let content_type = if self == Self::Events { EVENTS } else { "application/x-ndjson" };
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(BUFFERING, HeaderValue::from_static("no"));
    }
}

/// Returns the end of an event stream: a comment with the `cause`, and a reconnection delay of at
/// least `seconds`. The delay has jitter, so that browsers do not all reconnect together. No blank
/// line follows, because dispatching an event without an id may clear the client's last event id.
pub(crate) fn retry(seconds: u32, cause: &str) -> String {
    let millis = u64::from(seconds.max(1)) * 1_000 + rand::random_range(0..1_000u64);
    format!(": {}\nretry: {millis}\n", cause.replace(['\r', '\n'], " "))
}

#[derive(Deserialize)]
struct EncodedMessage {
    #[serde(default)]
    token: String,
}

/// Resumes the watch of a reconnecting browser from `Last-Event-ID`.
pub(super) fn resume(request: &mut WatchRequest, headers: &HeaderMap) {
    let token = headers.get(LAST_EVENT_ID).and_then(|token| token.to_str().ok());
    if let Some(token) = token.filter(|token| !token.is_empty()) {
        token.clone_into(&mut request.token);
        request.state = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_has_the_token_as_its_id() {
        let line = || b"{\"events\":[],\"token\":\"x-1\"}\n".to_vec();
        assert_eq!(StreamFormat::Lines.wrap(line()), line());
        let event = String::from_utf8(StreamFormat::Events.wrap(line())).expect("text");
        assert_eq!(event, "id: x-1\ndata: {\"events\":[],\"token\":\"x-1\"}\n\n");
        let part = StreamFormat::Events.wrap(b"{\"token\":\"\"}\n".to_vec());
        assert_eq!(part, b"data: {\"token\":\"\"}\n\n");
    }

    #[test]
    fn reconnecting_browser_resumes_from_its_last_event_id() {
        let mut headers = HeaderMap::new();
        let watch = |state, token: &str| WatchRequest {
            state,
            token: token.into(),
            prefixes: vec!["a".into()],
            ..WatchRequest::default()
        };
        let mut request = watch(true, "old");
        resume(&mut request, &headers);
        assert_eq!(request, watch(true, "old"));

        headers.insert(LAST_EVENT_ID, HeaderValue::from_static("x_1"));
        resume(&mut request, &headers);
        assert_eq!(request, watch(false, "x_1"));
    }
}
