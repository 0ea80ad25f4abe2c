//! Watches keys, reconnecting as often as needed.
//!
//! A stream ends when its node stops or its connection reaches the maximum age. The client then
//! resumes from the last token at any endpoint. Changes after that token may be delivered again;
//! the [typed watch](crate::Client::watch) drops those duplicates.

use std::borrow::Cow;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::Code;

use super::call::{Backoff, CallPolicy};
use super::{Client, Failure, Stream, kv};
use crate::proto::v1::{WatchRequest, WatchResponse};

/// Time without messages after which a stream is considered broken. Nodes send a heartbeat every 4
/// seconds.
const SILENCE_MIN: Duration = Duration::from_secs(10);

/// The limit doubles up to this time after each silent stream. It also applies until the first
/// heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(90);

/// Maximum delay between reconnects once the backoff has run out of retries.
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(2);

/// An open watch.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Watch<'a> {
    client: Cow<'a, Client>,
    request: WatchRequest,
    stream: Option<Stream<WatchResponse>>,
    /// True if the current stream has sent a heartbeat.
    has_heartbeats: bool,
    /// True if the current stream has sent a message other than a heartbeat.
    has_messages: bool,
    /// True once any stream has sent such a message.
    has_begun: bool,
    /// Whether a watch that has begun reconnects indefinitely.
    is_persistent: bool,
    /// True if part of the watch's initial snapshot has been received, but not yet the resume token
    /// that marks the snapshot's end.
    is_partial: bool,
    waits: Backoff,
    /// The current silence limit. It doubles after each timeout until a token arrives, so that a
    /// large message can still pass a slow link.
    silence: Duration,
}

impl<'a> Watch<'a> {
    pub(crate) fn new(client: Cow<'a, Client>, request: WatchRequest) -> Self {
        let (has_begun, is_partial, waits) = (false, false, Backoff::default());
        let request = WatchRequest { heartbeats: true, ..request };
        Self {
            client,
            request,
            stream: None,
            has_heartbeats: false,
            has_begun,
            is_persistent: true,
            is_partial,
            waits,
            silence: SILENCE_MIN,
            has_messages: false,
        }
    }

    /// Makes the watch fail once its retries are exhausted, so that a command terminates.
    pub(super) fn with_limited_retries(self) -> Self {
        Self { is_persistent: false, ..self }
    }

    /// Returns the next message, waiting indefinitely for a change. Cancel safe.
    pub async fn next(&mut self) -> Result<WatchResponse, Failure> {
        loop {
            match self.step().await {
                Ok(Some(message)) => return Ok(message),
                Ok(None) => {}
                Err(failure) => {
                    let was_open = self.stream.take().is_some();
                    sleep(self.reconnect_delay(&failure, was_open).ok_or(failure)?).await;
                }
            }
        }
    }

    /// Returns the delay before the next stream is opened, or `None` if the failure is final.
    fn reconnect_delay(&mut self, failure: &Failure, was_open: bool) -> Option<Duration> {
        // A watch has no deadline, so a timeout means that the node is unresponsive.
        if !(failure.is_transient() || failure.code == Code::DeadlineExceeded) {
            return None;
        }
        let delay = self.waits.next(failure);
        if !self.has_begun {
            // Opening a stream has its own retries.
            return delay.filter(|_| was_open);
        }
        if !self.is_persistent {
            return delay;
        }
        delay.or_else(|| {
            let random = RECONNECT_DELAY_MAX.mul_f64(rand::random_range(0.0..=1.0));
            Some(random).max(failure.retry_after)
        })
    }

    /// Opens a stream, or reads from the open one.
    async fn step(&mut self) -> Result<Option<WatchResponse>, Failure> {
        let Some(stream) = &mut self.stream else {
            let policy = CallPolicy::stream(self.client.timeout);
            let watch = |channel, request| async move { kv(channel).watch(request).await };
            let client = &*self.client;
            let request = &self.request;
            let open = || client.stream(policy, request, watch);
            self.stream = Some(client.with_failover(open).await?);
            (self.has_messages, self.has_heartbeats) = (false, false);
            // The node resends an interrupted initial snapshot from the start, so return a reset to
            // make the caller discard the partial snapshot.
            let reset = WatchResponse { reset: true, ..WatchResponse::default() };
            return Ok(std::mem::take(&mut self.is_partial).then_some(reset));
        };
        let Ok(message) = timeout(self.silence, stream.message()).await else {
            stream.fail_over();
            let failure = Failure::timed_out(stream.endpoint(), self.silence, false);
            self.silence = SILENCE_MAX.min(self.silence * 2);
            return Err(failure);
        };
        let Some(message) = message? else {
            stream.fail_over();
            let message = format!("{} ended the watch", stream.endpoint().url());
            return Err(Failure::new(Code::Unavailable, "", message, false));
        };
        if message == WatchResponse::default() {
            self.has_heartbeats = true;
            return Ok(None);
        }
        if !self.has_heartbeats {
            self.silence = SILENCE_MAX;
        } else if !message.token.is_empty() {
            self.silence = SILENCE_MIN;
        }
        // Only a second message resets the backoff, because even a failing stream sends its first.
        // With limited retries any message does, so that a quiet watch survives many restarts.
        if self.has_messages || !self.is_persistent {
            self.waits = Backoff::default();
        }
        (self.has_begun, self.has_messages) = (true, true);
        if message.reset {
            // A reset message makes the caller discard all keys that it has received. Clear the old
            // resume token, so that the client requests a full snapshot if the stream breaks before
            // the next token arrives.
            self.request.token.clear();
            self.request.state = true;
        }
        if message.token.is_empty() {
            self.is_partial |= self.request.state;
        } else {
            self.request.token.clone_from(&message.token);
            (self.request.state, self.is_partial) = (false, false);
        }
        Ok(Some(message))
    }
}
