//! Scans a range as a single stream, resuming on a new connection if needed.
//!
//! A stream ends early when its node stops or its connection reaches the maximum age. The client
//! then reopens the stream at any endpoint, from the last key received. Keys are sorted, so none is
//! skipped or repeated. The rest comes from a later state, so a scan with the default or the snapshot
//! consistency fails instead.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::call::{Backoff, CallPolicy};
use super::{Client, Failure, Stream, kv};
use crate::proto::v1::{Consistency, ScanRequest, ScanResponse};

/// The longest wait for an item of a filtered scan, which is silent while no document matches.
/// HTTP/2 pings detect a frozen node much earlier.
const FILTERED_SILENCE_MAX: Duration = Duration::from_hours(24);

/// The longest wait for an item with elastic timeouts. A node is silent while it gathers a page from
/// other nodes, for which it allows this long.
const ELASTIC_SILENCE_MAX: Duration = Duration::from_secs(30);

/// An open scan.
pub struct Scan<'a> {
    client: &'a Client,
    request: ScanRequest,
    stream: Option<Stream<ScanResponse>>,
    /// The last key received.
    last: Option<String>,
    waits: Backoff,
    /// The time limits after which the wait for an item moves to the next endpoint.
    limits: Vec<Duration>,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(client: &'a Client, request: ScanRequest) -> Self {
        let limits = client.attempt_limits();
        Self { client, request, limits, stream: None, last: None, waits: Backoff::default() }
    }

    /// Returns the next item, and `None` at the end of the range. If a node is silent for half of
    /// the client's timeout, the scan resumes on the next endpoint. After all endpoints were tried,
    /// the timeout bounds the wait, including retries, unless the scan has a filter.
    pub async fn next(&mut self) -> Result<Option<ScanResponse>, Failure> {
        // Silence is normal for a filtered scan.
        let may_fail_over = self.request.filter.is_empty() && self.is_resumable();
        let attempts = if may_fail_over { self.limits.len() } else { 0 };

        for attempt in 0..attempts {
            let target = self.client.current_endpoint();
            let client = self.client;
            let mut deadline = Instant::now() + self.limits[attempt];
            let item = client.until_stalled(&mut deadline, pin!(self.next_with_retries())).await;
            if let Some(item) = item {
                return item;
            }

            match self.stream.take() {
                Some(stream) => stream.fail_over(),
                None => self.client.fail_over_from(&target),
            }
        }

        self.next_with_retries().await
    }

    fn is_resumable(&self) -> bool {
        let is_one_state =
            matches!(self.request.consistency(), Consistency::Unspecified | Consistency::Snapshot);
        self.last.is_none() || !is_one_state
    }

    /// Waits for the next item, and reopens a broken stream. Cancel safe.
    async fn next_with_retries(&mut self) -> Result<Option<ScanResponse>, Failure> {
        let mut deadline = Instant::now() + self.silence_max();
        loop {
            if self.request.limit == Some(0) && self.last.is_some() {
                return Ok(None);
            }
            if self.stream.is_none() {
                self.stream = Some(self.open(deadline).await?);
            }
            match self.step(&mut deadline).await {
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
                    let can_resume = failure.is_transient() && self.is_resumable();
                    let wait = self
                        .waits
                        .next(&failure)
                        .filter(|&wait| can_resume && Instant::now() + wait < deadline);
                    let Some(wait) = wait else { return Err(failure) };
                    sleep(wait).await;
                }
            }
        }
    }

    /// Opens a stream of the remaining items. This call has its own retries.
    async fn open(&self, deadline: Instant) -> Result<Stream<ScanResponse>, Failure> {
        let is_filtered = !self.request.filter.is_empty();
        if is_filtered {
            // Silence is normal for this stream, so a short call finds an endpoint that responds.
            let client = self.client;
            client.with_failover(|| client.read_ring_once()).await?;
        }

        let limit = if is_filtered { FILTERED_SILENCE_MAX } else { self.client.timeout };
        let policy = CallPolicy::stream(limit);
        let scan = |channel, request| async move { kv(channel).scan(request).await };
        self.client.with_deadline(deadline).stream(policy, &self.rest(), scan).await
    }

    fn silence_max(&self) -> Duration {
        if !self.request.filter.is_empty() {
            FILTERED_SILENCE_MAX
        } else if self.client.is_elastic {
            self.client.timeout.max(ELASTIC_SILENCE_MAX)
        } else {
            self.client.timeout
        }
    }

    async fn step(&mut self, deadline: &mut Instant) -> Result<Option<ScanResponse>, Failure> {
        let silence_max = self.silence_max();
        let stream = self.stream.as_mut().expect("the stream was opened above");
        let received = self.client.until_stalled(deadline, pin!(stream.message())).await;
        received.unwrap_or_else(|| {
            stream.fail_over();
            Err(Failure::timed_out(stream.endpoint(), silence_max, false))
        })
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
