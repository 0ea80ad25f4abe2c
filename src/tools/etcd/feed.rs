//! Follows all changes of etcd with a watch, and resumes the watch after a failure.
//!
//! Every revision has at least one event, so the events alone show how far the feed has come. It does
//! not rely on progress notifications, which older releases of etcd may send too early.

use std::collections::VecDeque;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use kvstore_core::command::etcd::Revision;
use kvstore_net::proto::etcd::etcdserverpb::watch_client::WatchClient;
use kvstore_net::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use kvstore_net::proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kvstore_net::proto::etcd::mvccpb::Event;
use tokio::time::{sleep, timeout};
use tonic::{Status, Streaming};

use super::dial::Session;
use super::source::{AttemptError, RESPONSE_BYTES_MAX, RETRY_DELAY, Source, UNBOUNDED, timed_out};

/// How long to wait for an event that is known to exist.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of consecutive watches that fail before they complete a revision.
const FAILURES_MAX: u32 = 5;

/// The events after a revision, in order and exactly once.
pub(super) struct Feed<'a> {
    source: &'a Source,
    has_previous: bool,
    stream: Option<Streaming<WatchResponse>>,
    failures: u32,
    events: EventQueue,
}

/// The events of the last response that have not been consumed.
struct EventQueue {
    waiting: VecDeque<Event>,
    /// All events up to this revision have been received.
    complete: Revision,
    /// The highest revision of any received event.
    newest: Revision,
    /// The number of events after `complete` that were queued, and that the current watch has
    /// delivered. A new watch repeats the queued events.
    queued: usize,
    delivered: usize,
}

impl<'a> Feed<'a> {
    /// Creates a feed of the events after `revision`. They include the previous values if
    /// `has_previous` is set.
    pub(super) const fn after(source: &'a Source, revision: Revision, has_previous: bool) -> Self {
        Self {
            source,
            has_previous,
            stream: None,
            failures: 0,
            events: EventQueue::after(revision),
        }
    }

    /// Returns the next event, or `None` after all events up to `end`, which etcd must have reached.
    pub(super) async fn next(&mut self, end: Revision) -> Result<Option<Event>, AttemptError> {
        while self.events.waiting.is_empty() && self.events.complete < end {
            self.receive().await?;
        }
        Ok(self.events.waiting.pop_front_if(|event| revision_of(event) <= end))
    }

    /// Receives one response, or drops a failed watch.
    async fn receive(&mut self) -> Result<(), AttemptError> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.watch().await?,
        };

        let failure = match timeout(EVENT_TIMEOUT, stream.message()).await {
            Ok(Ok(Some(response))) if response.compact_revision > 0 => {
                return Err(AttemptError::Compacted);
            }
            Ok(Ok(Some(response))) if response.canceled => Status::aborted(response.cancel_reason),
            Ok(Ok(Some(response))) => {
                let before = self.events.complete;
                self.events.push(response)?;
                if self.events.complete > before {
                    self.failures = 0;
                }
                self.stream = Some(stream);
                return Ok(());
            }
            Ok(Ok(None)) => Status::unavailable("the watch has ended"),
            Ok(Err(status)) => status,
            Err(_) => timed_out(),
        };

        self.failures += 1;
        if self.failures == FAILURES_MAX {
            return Err(failure.into());
        }
        self.events.delivered = 0;
        self.source.fail_over();
        sleep(RETRY_DELAY).await;
        Ok(())
    }

    async fn watch(&self) -> Result<Streaming<WatchResponse>, Status> {
        let create = WatchCreateRequest {
            key: UNBOUNDED,
            range_end: UNBOUNDED,
            start_revision: (self.events.complete + 1).cast_signed(),
            prev_kv: self.has_previous,
            // etcd's work for a fragment is quadratic in its events, so fragments are only the
            // fallback for a response that may have been too large.
            fragment: self.failures > 0,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };

        let open = async |session: Session| {
            let client = WatchClient::new(session.channel.clone());
            let requests = session.request(stream::iter([create.clone()]).chain(stream::pending()));
            client.max_decoding_message_size(RESPONSE_BYTES_MAX).watch(requests).await
        };
        self.source.call(open).await
    }
}

impl EventQueue {
    const fn after(revision: Revision) -> Self {
        Self {
            waiting: VecDeque::new(),
            complete: revision,
            newest: revision,
            queued: 0,
            delivered: 0,
        }
    }

    /// Adds the events of a response. A skipped revision counts as compacted, because older releases
    /// of etcd silently drop the deletions at the compacted revision (etcd issue 18089).
    fn push(&mut self, response: WatchResponse) -> Result<(), AttemptError> {
        let ends_revision = !response.fragment && !response.events.is_empty();
        for event in response.events {
            let revision = revision_of(&event);
            if revision > self.newest + 1 {
                return Err(AttemptError::Compacted);
            }
            if revision > self.newest {
                self.end_revision();
                self.newest = revision;
            }

            self.delivered += 1;
            if self.delivered > self.queued {
                self.queued += 1;
                self.waiting.push_back(event);
            }
        }

        if ends_revision {
            self.end_revision();
        }
        Ok(())
    }

    const fn end_revision(&mut self) {
        self.complete = self.newest;
        self.queued = 0;
        self.delivered = 0;
    }
}

pub(super) fn revision_of(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |record| record.mod_revision.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::etcd::mvccpb::KeyValue;

    use super::*;

    fn response(revisions: &[i64], fragment: bool) -> WatchResponse {
        let event = |&mod_revision: &i64| Event {
            kv: Some(KeyValue { mod_revision, ..KeyValue::default() }),
            ..Event::default()
        };
        let events = revisions.iter().map(event).collect();
        WatchResponse { events, fragment, ..WatchResponse::default() }
    }

    #[test]
    fn revision_is_complete_only_after_its_last_fragment() {
        let mut queue = EventQueue::after(4);

        for (revisions, fragment, complete) in
            [(&[][..], false, 4), (&[5, 6], true, 5), (&[6], true, 5), (&[6, 7], false, 7)]
        {
            queue.push(response(revisions, fragment)).expect("no revision is skipped");
            assert_eq!(queue.complete, complete, "after {revisions:?}");
        }
    }

    #[test]
    fn new_watch_repeats_no_event() {
        let mut queue = EventQueue::after(4);
        queue.push(response(&[5, 6, 6], true)).expect("no revision is skipped");

        queue.delivered = 0;
        queue.push(response(&[6], true)).expect("no revision is skipped");
        queue.push(response(&[6, 6, 7], false)).expect("no revision is skipped");
        assert_eq!(queue.waiting.iter().map(revision_of).collect::<Vec<_>>(), [5, 6, 6, 6, 7]);
    }

    #[test]
    fn skipped_revision_counts_as_compacted() {
        for revisions in [&[6][..], &[5, 7]] {
            let pushed = EventQueue::after(4).push(response(revisions, false));
            assert!(matches!(pushed, Err(AttemptError::Compacted)), "{revisions:?}");
        }
    }
}
