//! Scans a range as a single stream, resuming on a new connection if needed.
//!
//! A stream ends early when its node stops or its connection reaches the maximum age. The client
//! then reopens the stream at any endpoint, from the last key received. Keys are sorted, so none is
//! skipped or repeated. A snapshot scan cannot be resumed, because the snapshot is released with
//! its stream.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::call::{Backoff, CallPolicy};
use super::{Client, Failure, kv};
use crate::proto::v1::{Consistency, ScanRequest, ScanResponse};

/// The longest wait for an item of a filtered scan, which is silent while no document matches.
/// HTTP/2 pings detect a frozen node much earlier.
const FILTERED_SILENCE_MAX: Duration = Duration::from_hours(24);

/// An open scan.
pub struct Scan<'a> {
    client: &'a Client,
    request: ScanRequest,
    stream: Option<Streaming<ScanResponse>>,
    /// The last key received.
    last: Option<String>,
    waits: Backoff,
}

impl<'a> Scan<'a> {
    pub(super) fn new(client: &'a Client, request: ScanRequest) -> Self {
        Self { client, request, stream: None, last: None, waits: Backoff::default() }
    }

    /// Returns the next item, and `None` at the end of the range. The client's timeout bounds the
    /// wait, unless the scan has a filter.
    pub async fn next(&mut self) -> Result<Option<ScanResponse>, Failure> {
        loop {
            if self.request.limit == Some(0) && self.last.is_some() {
                return Ok(None);
            }
            if self.stream.is_none() {
                self.stream = Some(self.open().await?);
            }
            match self.step().await {
                Ok(Some(item)) if self.last.as_ref() == Some(&item.key) => {}
                Ok(Some(item)) => {
                    self.waits = Backoff::default();
                    self.last = Some(item.key.clone());
                    self.request.limit = self.request.limit.map(|limit| limit.saturating_sub(1));
                    return Ok(Some(item));
                }
                Ok(None) => return Ok(None),
                Err(failure) => {
                    self.stream = None;
                    let is_snapshot = self.request.consistency == i32::from(Consistency::Snapshot);
                    let can_resume =
                        failure.is_transient() && !(is_snapshot && self.last.is_some());
                    let wait = self.waits.next(&failure).filter(|_| can_resume);
                    let Some(wait) = wait else { return Err(failure) };
                    sleep(wait).await;
                }
            }
        }
    }

    /// Opens a stream of the remaining items. This call has its own retries.
    async fn open(&self) -> Result<Streaming<ScanResponse>, Failure> {
        if !(self.request.filter.is_empty() && self.request.fields.is_empty()) {
            self.client.require_version_3().await?;
        }
        let policy = CallPolicy::stream(self.silence_max());
        let scan = |channel, request| async move { kv(channel).scan(request).await };
        self.client.call(policy, &self.rest(), scan).await
    }

    fn silence_max(&self) -> Duration {
        if self.request.filter.is_empty() { self.client.timeout } else { FILTERED_SILENCE_MAX }
    }

    async fn step(&mut self) -> Result<Option<ScanResponse>, Failure> {
        let (client, silence_max) = (self.client, self.silence_max());
        let stream = self.stream.as_mut().expect("the stream was opened above");
        let endpoint = client.endpoint();
        match timeout(silence_max, stream.message()).await {
            Ok(Ok(item)) => Ok(item),
            Ok(Err(status)) => {
                let failure = Failure::of_status(&status, endpoint);
                if failure.is_transient() {
                    client.fail_over().await;
                }
                Err(failure)
            }
            Err(_) => Err(Failure::timed_out(endpoint, silence_max, false)),
        }
    }

    /// Returns the request for the remaining items.
    fn rest(&self) -> ScanRequest {
        let mut rest = self.request.clone();
        let Some(last) = &self.last else { return rest };
        if rest.reverse {
            rest.end_key.clone_from(last);
        } else {
            // Resume at the last key received, and skip that key when the node returns it again.
            // Resuming at the next possible key is not an option, because that key may exceed the
            // length limit for range bounds.
            rest.start_key.clone_from(last);
            rest.limit = rest.limit.map(|limit| limit.saturating_add(1));
        }
        rest
    }
}
