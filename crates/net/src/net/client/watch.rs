//! Watches keys, reconnecting as often as needed.
//!
//! A stream ends when its node stops or its connection reaches the maximum age. The client then
//! resumes from the last token at any endpoint. Changes after that token may be delivered again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::{Code, Streaming};

use super::call::{Backoff, CallPolicy};
use super::{Client, Failure, kv};
use crate::proto::v1::{WatchRequest, WatchResponse};

/// Time without messages after which a stream is considered broken. Nodes send a heartbeat every 4
/// seconds.
const SILENCE_MIN: Duration = Duration::from_secs(10);

/// The same limit for release 0.2.0, which has no heartbeats and sends a token every 30 seconds.
const SILENCE_MAX: Duration = Duration::from_secs(90);

/// An open watch.
pub struct Watch<'a> {
    client: &'a Client,
    request: WatchRequest,
    stream: Option<Streaming<WatchResponse>>,
    /// True if the current stream has sent a heartbeat.
    has_heartbeats: bool,
    /// True once a stream has been opened. After that, transient failures to reopen it are retried.
    has_begun: bool,
    /// True if part of the watch's initial snapshot has been received, but not yet the resume token
    /// that marks the snapshot's end.
    is_partial: bool,
    waits: Backoff,
    /// The current silence limit. It doubles after each timeout until a token arrives, so that a
    /// large message can still pass a slow link.
    silence: Duration,
    /// The client's failover count when the stream was opened.
    turn: usize,
}

impl<'a> Watch<'a> {
    pub(super) fn new(client: &'a Client, request: WatchRequest) -> Self {
        let (has_begun, is_partial, waits) = (false, false, Backoff::default());
        let request = WatchRequest { heartbeats: true, ..request };
        Self {
            client,
            request,
            stream: None,
            has_heartbeats: false,
            has_begun,
            is_partial,
            waits,
            silence: SILENCE_MIN,
            turn: 0,
        }
    }

    /// Returns the next message, waiting indefinitely for a change.
    pub async fn next(&mut self) -> Result<WatchResponse, Failure> {
        loop {
            match self.step().await {
                Ok(Some(message)) => return Ok(message),
                Ok(None) => {}
                Err(failure) => {
                    self.stream = None;
                    // A watch has no deadline, so a timeout means that the node is unresponsive.
                    let is_timeout = failure.code == Code::DeadlineExceeded;
                    let can_help = self.has_begun && (is_timeout || failure.is_transient());
                    let wait = self.waits.next(&failure).filter(|_| can_help);
                    let Some(wait) = wait else { return Err(failure) };
                    self.fail_over().await;
                    sleep(wait).await;
                }
            }
        }
    }

    /// Fails over, unless another call has done so already. Otherwise several watches that lose the
    /// same node could cycle back to it.
    async fn fail_over(&mut self) {
        if self.client.turn.load(Ordering::Relaxed) == self.turn {
            self.client.fail_over().await;
        }
    }

    /// Opens a stream, or reads from the open one.
    async fn step(&mut self) -> Result<Option<WatchResponse>, Failure> {
        let Some(stream) = &mut self.stream else {
            if !(self.request.filter.is_empty() && self.request.fields.is_empty()) {
                self.client.require_version_3().await?;
            }
            let watch = async |channel, request| kv(channel).watch(request).await;
            let policy = CallPolicy::stream(self.client.timeout);
            let opened = self.client.call(policy, &self.request, watch).await;
            self.turn = self.client.turn.load(Ordering::Relaxed);
            self.stream = Some(opened?);
            (self.has_begun, self.has_heartbeats) = (true, false);
            // The node resends an interrupted initial snapshot from the start, so return a reset to
            // make the caller discard the partial snapshot.
            let reset = WatchResponse { reset: true, ..WatchResponse::default() };
            return Ok(std::mem::take(&mut self.is_partial).then_some(reset));
        };
        let message = match timeout(self.silence, stream.message()).await {
            Ok(Ok(message)) => message,
            Ok(Err(status)) => return Err(Failure::of_status(&status, self.client.endpoint())),
            Err(_) => {
                self.silence = SILENCE_MAX.min(self.silence * 2);
                None
            }
        };
        let Some(message) = message else {
            self.stream = None;
            self.fail_over().await;
            return Ok(None);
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
        self.waits = Backoff::default();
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
