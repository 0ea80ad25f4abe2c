//! Watch streams with several watches and progress requests. Each stream is recorded, and checked
//! against the history after the run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kvstore_api::etcd::EtcdService;
use kvstore_core::error::{Error, Reason};
use kvstore_net::proto::etcd::etcdserverpb::watch_client::WatchClient;
use kvstore_net::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use kvstore_net::proto::etcd::etcdserverpb::watch_server::WatchServer;
use kvstore_net::proto::etcd::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use kvstore_net::proto::etcd::mvccpb::Event;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

use super::history::{History, index};
use super::model::contains;
use super::requests::{all_keys, random_span, revision};
use super::{Check, Client, Profile, Shared, Step, Workload};

/// The watch id of a response that applies to all watches of its stream.
const ALL_WATCHES: i64 = -1;

/// Capacity of a stream's queue of requests. Further progress requests are dropped.
const REQUESTS_MAX: usize = 8;

/// The watches of one stream, whose ids are their indexes, and the responses that it has received.
struct Transcript {
    watches: Vec<WatchCreateRequest>,
    responses: RefCell<Vec<WatchResponse>>,
}

pub(super) struct Watches {
    shared: Rc<Shared>,
    transcripts: RefCell<Vec<Rc<Transcript>>>,
}

impl Workload for Watches {
    fn profile(&self) -> Profile {
        Profile {
            clients: 2,
            think_ms: 200,
            required: &["etcd: events", "etcd: progress", "etcd: compacted watch"],
        }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let watch = |_| {
                let (key, range_end) = random_span(world);
                let future = self.shared.history.seen.get() + 3;
                let past = self.shared.past_revision(world);
                let start_revision = world.pick(&[0, future, past, past]);
                WatchCreateRequest {
                    key,
                    range_end,
                    start_revision,
                    prev_kv: !world.one_in(4),
                    ..WatchCreateRequest::default()
                }
            };

            let watches = (0..world.random(1..=3)).map(watch).collect();
            self.stream(client, watches, Duration::from_millis(world.random(100..2_000))).await;
            Ok(())
        })
    }

    /// Also checks liveness: a watch of the whole history must reach the last revision.
    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let history = &self.shared.history;
            let catch_up = async || {
                history.follow(client);
                let (key, range_end) = all_keys();
                let start_revision = history.compacted.get().max(1);
                let watch = WatchCreateRequest {
                    key,
                    range_end,
                    start_revision,
                    ..WatchCreateRequest::default()
                };

                let transcript = self.stream(client, vec![watch], Duration::from_millis(500)).await;
                let is_last =
                    |it: &WatchResponse| is_progress(it) && revision(it.header) >= history.last();
                let has_caught_up = transcript.responses.borrow().iter().any(is_last);
                has_caught_up
                    .then_some(())
                    .ok_or_else(|| Error::new(Reason::NotServing, "no progress"))
            };
            client.until_ok("a watch of the whole history", catch_up).await?;

            history.follow(client);
            history.check_complete()?;
            self.transcripts.borrow().iter().try_for_each(|transcript| transcript.check(history))
        })
    }
}

fn is_progress(response: &WatchResponse) -> bool {
    !response.created && !response.canceled && response.events.is_empty()
}

impl Watches {
    pub(super) const fn new(shared: Rc<Shared>) -> Self {
        Self { shared, transcripts: RefCell::new(Vec::new()) }
    }

    /// Records a stream to a random node, until `duration` has passed or the stream fails.
    async fn stream(
        &self,
        client: &Client<'_>,
        watches: Vec<WatchCreateRequest>,
        duration: Duration,
    ) -> Rc<Transcript> {
        let transcript = Rc::new(Transcript { watches, responses: RefCell::default() });
        self.transcripts.borrow_mut().push(Rc::clone(&transcript));

        let streamed = client.call(async |node, _| {
            let received = self.receive(client, EtcdService::new(node.api.clone()), &transcript);
            let _ = timeout(duration, Box::pin(received)).await;
            Ok(())
        });
        // A stream may end at any time, and its responses so far must still be correct.
        let _ = streamed.await;
        transcript
    }

    async fn receive(
        &self,
        client: &Client<'_>,
        service: EtcdService,
        transcript: &Transcript,
    ) -> Option<()> {
        let world = client.world;
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let send = |request| drop(sender.try_send(WatchRequest { request_union: Some(request) }));
        for watch in &transcript.watches {
            send(RequestUnion::CreateRequest(watch.clone()));
        }

        let mut grpc = WatchClient::new(WatchServer::new(service));
        let mut responses = grpc.watch(ReceiverStream::new(requests)).await.ok()?.into_inner();
        let mut progress_at = Instant::now() + Duration::from_millis(world.pick(&[0, 100]));
        loop {
            // The first request often arrives while the watches are still catching up.
            if progress_at <= Instant::now() {
                send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                progress_at = Instant::now() + Duration::from_millis(world.random(1..400));
            }
            let Ok(response) = timeout_at(progress_at, responses.message()).await else { continue };

            let response = response.ok()??;
            self.note(client, &response);
            transcript.responses.borrow_mut().push(response);
        }
    }

    fn note(&self, client: &Client<'_>, response: &WatchResponse) {
        self.shared.history.see(revision(response.header));
        if response.compact_revision > 0 {
            client.world.count("etcd: compacted watch");
        } else if is_progress(response) {
            client.world.count("etcd: progress");
        } else if !response.events.is_empty() {
            client.world.count("etcd: events");
        }
    }
}

impl Transcript {
    fn check(&self, history: &History) -> Check {
        // The first revision that each running watch has not received yet.
        let mut cursors = BTreeMap::new();
        for response in self.responses.borrow().iter() {
            let checked = self.check_response(history, &mut cursors, response);
            checked.map_err(|what| {
                format!("{what}: {response:?} in the stream of {:?}", self.watches)
            })?;
        }
        Ok(())
    }

    fn check_response(
        &self,
        history: &History,
        cursors: &mut BTreeMap<i64, i64>,
        response: &WatchResponse,
    ) -> Check {
        let id = response.watch_id;
        let current = revision(response.header);
        if response.created {
            let start = self.watches[index(id)].start_revision;
            cursors.insert(id, if start == 0 { current + 1 } else { start });
            return Ok(());
        }

        if is_progress(response) {
            for (watch, next) in cursors.iter_mut().filter(|it| [*it.0, ALL_WATCHES].contains(&id))
            {
                if let Some(event) = self.events(history, *watch, *next, current).first() {
                    return Err(format!(
                        "a progress revision precedes the event {event:?} of watch {watch}"
                    ));
                }
                *next = (*next).max(current + 1);
            }
            return Ok(());
        }

        let next = cursors.remove(&id).ok_or("a response is for a watch that is not running")?;
        let Some(last) = response.events.last().and_then(|event| event.kv.as_ref()) else {
            let is_compacted =
                (next + 1..=history.compacted.get()).contains(&response.compact_revision);
            return if is_compacted {
                Ok(())
            } else {
                Err(format!("a watch at revision {next} was cancelled"))
            };
        };

        let mut expected = self.events(history, id, next, last.mod_revision);
        // As in etcd, a watch that starts at the compacted revision gets no `prev_kv` for it.
        let start = self.watches[index(id)].start_revision;
        if response.events != expected && start <= history.compacted.get() {
            for event in &mut expected {
                if event.kv.as_ref().is_some_and(|it| it.mod_revision == start) {
                    event.prev_kv = None;
                }
            }
        }
        if response.events != expected || current < last.mod_revision {
            return Err(format!(
                "the events from revision {next} differ from the history, which has {expected:?}"
            ));
        }
        cursors.insert(id, last.mod_revision + 1);
        Ok(())
    }

    /// Returns the events that the watch `id` must receive for the revisions `first..=last`.
    fn events(&self, history: &History, id: i64, first: i64, last: i64) -> Vec<Event> {
        let watch = &self.watches[index(id)];
        let revisions = history.events.borrow();
        let events = revisions.iter().take(index(last) + 1).skip(index(first)).flatten();

        events
            .filter(|event| {
                event.kv.as_ref().is_some_and(|it| contains(&watch.key, &watch.range_end, &it.key))
            })
            .map(|event| Event {
                prev_kv: event.prev_kv.clone().filter(|_| watch.prev_kv),
                ..event.clone()
            })
            .collect()
    }
}
