//! Watches over REST: a JSON line for each message, or a server-sent event whose id is the token.
//! Browsers send the last id again when they reconnect.

use axum::body::Body;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Tells nginx to pass each message on at once.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

const EVENTS: &str = "text/event-stream";

/// The line of a `WatchResponse` that says `reset` only.
const RESET: &[u8] = b"{\"events\":[],\"token\":\"\",\"reset\":true}\n";

/// The form in which a caller takes a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum StreamFormat {
    /// One JSON text for each line.
    Lines,
    /// Server-sent events.
    Events,
}

impl StreamFormat {
    /// Reads the form from the headers of a request, and has the generated router answer in lines.
    pub(in crate::api) fn take(headers: &mut HeaderMap) -> Self {
        let accept = headers.insert(ACCEPT, HeaderValue::from_static("application/x-ndjson"));
        let accept = accept.as_ref().and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if accept.to_ascii_lowercase().contains(EVENTS) { Self::Events } else { Self::Lines }
    }

    /// Makes a line one message of this form.
    pub(in crate::api) fn wrap(self, line: Vec<u8>) -> Vec<u8> {
        if self == Self::Lines {
            return line;
        }
        let token = serde_json::from_slice::<EncodedMessage>(&line).map(|told| told.token);
        let token = token.unwrap_or_default();
        let id = if token.is_empty() { String::new() } else { format!("id: {token}\n") };
        [id.as_bytes(), b"data: ", &line, b"\n"].concat()
    }

    /// Returns the message before all others. A browser that loses the stream before its first id
    /// asks for the state again, and has to forget the part that it got.
    pub(in crate::api) fn opening(self, query: &str) -> Option<Vec<u8>> {
        let wants_state = query.split('&').any(|pair| pair == "state=true");
        (self == Self::Events && wants_state).then(|| self.wrap(RESET.to_vec()))
    }

    /// Marks the answer as a stream.
    pub(in crate::api) fn mark(self, response: &mut Response<Body>) {
        let headers = response.headers_mut();
        if self == Self::Events {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENTS));
        }
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(BUFFERING, HeaderValue::from_static("no"));
    }
}

#[derive(Deserialize)]
struct EncodedMessage {
    #[serde(default)]
    token: String,
}

/// Returns the query with the token of a browser that reconnects. It replaces the first one, and
/// the wish for the state.
pub(in crate::api) fn resumed(query: &str, headers: &HeaderMap) -> Option<String> {
    let token = headers.get(LAST_EVENT_ID)?.to_str().ok().filter(|token| !token.is_empty())?;
    let stays = |pair: &&str| {
        let name = pair.split('=').next().unwrap_or_default();
        !name.is_empty() && !["token", "state"].contains(&name)
    };
    let mut pairs: Vec<_> = query.split('&').filter(stays).map(str::to_owned).collect();
    pairs.push(format!("token={}", utf8_percent_encode(token, NON_ALPHANUMERIC)));
    Some(pairs.join("&"))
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
    fn browser_that_reconnects_goes_on_behind_its_last_id() {
        let mut headers = HeaderMap::new();
        assert_eq!(resumed("prefixes=a", &headers), None);
        headers.insert(LAST_EVENT_ID, HeaderValue::from_static("x_1"));
        let query = resumed("state=true&prefixes=a&token=old", &headers);
        assert_eq!(query.as_deref(), Some("prefixes=a&token=x%5F1"));
        assert_eq!(resumed("", &headers).as_deref(), Some("token=x%5F1"));
    }
}
