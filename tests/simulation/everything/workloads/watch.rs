//! A watcher mirrors all keys. It often switches to another node, and resumes from its last token.
//!
//! Once the watcher has a token, each key's versions must increase, and counters must grow in steps
//! of one. This shows that no event is missing or duplicated. At the end the mirror must equal the
//! store.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt as _;
use kvstore_net::proto::v1::{EventKind, WatchRequest, WatchResponse};
use tokio::time::{Instant, timeout};

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::super::world::{Entries, Entry, World};
use super::requests::{add, keys, txn};
use super::{Profile, Step, Workload};

const COUNTERS: &str = "counter/";

/// Time after which the client abandons a watch that the server failed to end at its deadline.
pub(super) const WATCH_MAX: Duration = Duration::from_secs(3);

/// A copy of the store's contents at the position of a watch resume token.
#[derive(Default)]
struct Mirror {
    entries: Entries,
    token: String,
}

impl Mirror {
    /// Applies the responses of one watch. Events after the last token are dropped.
    fn apply(&mut self, world: &World, responses: Vec<WatchResponse>) -> Check {
        let mut pending = BTreeMap::<String, Option<Entry>>::new();
        // The initial scan may overlap with the events that follow it.
        let mut is_scanning = self.token.is_empty();
        for WatchResponse { reset, events, token } in responses {
            if reset && world.expects_continuity.get() {
                return Err("the mirror's watch was reset".to_owned());
            }
            if reset {
                world.count("watch: reset");
                (is_scanning, pending) = (true, BTreeMap::new());
            }
            for event in events {
                let (kind, item) = (event.kind(), event.item.expect("every event has an item"));
                let (key, version) = (item.key.clone(), item.version);
                let after = (kind == EventKind::Put).then(|| world.observe(item).1);
                let before = pending.get(&key).map_or(self.entries.get(&key), Option::as_ref);
                let is_next = match (kind, before, &after) {
                    (_, _, Some(after)) if key.starts_with(COUNTERS) => {
                        after.number() == before.map_or(0, Entry::number) + 1
                    }
                    (EventKind::Expired, Some(before), _) => version == before.version,
                    (_, Some(before), _) => version > before.version,
                    (_, None, after) => after.is_some(),
                };
                if !is_scanning && !is_next {
                    let event = format!("{kind:?} of {key}, version {version}, {after:?}");
                    return Err(format!("the watch event {event} follows {before:?}"));
                }
                pending.insert(key, after);
            }
            if !token.is_empty() {
                if std::mem::take(&mut is_scanning) {
                    self.entries.clear();
                }
                for (key, entry) in std::mem::take(&mut pending) {
                    match entry {
                        Some(entry) => self.entries.insert(key, entry),
                        None => self.entries.remove(&key),
                    };
                }
                self.token = token;
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Watch {
    mirror: RefCell<Mirror>,
}

impl Watch {
    /// Watches at one node until the deadline or an error.
    async fn follow(&self, client: &Client<'_>) -> Check {
        let token = self.mirror.borrow().token.clone();
        let is_resumed = !token.is_empty();
        let request = WatchRequest { state: !is_resumed, token, ..WatchRequest::default() };
        let mut responses = Vec::new();
        let watched = client.call(async |node, call| {
            let mut stream = pin!(node.api.watch(request, call).await?);
            while let Some(response) = stream.try_next().await? {
                responses.push(response);
            }
            Ok(())
        });
        // Ignore the result, because a watch always ends with an error. The next watch resumes from
        // the last token.
        let _ = timeout(WATCH_MAX, watched).await;
        if is_resumed && responses.first().is_some_and(|first| !first.events.is_empty()) {
            client.world.count("watch: resumed");
        }
        self.mirror.borrow_mut().apply(client.world, responses)
    }
}

impl Workload for Watch {
    fn profile(&self) -> Profile {
        Profile { clients: 2, think_ms: 1_000, required: &["watch: resumed"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if client.number > 0 {
                return self.follow(client).await;
            }
            // Ignore the result, because the mirror's checks hold whether or not this increment is
            // applied.
            let _ = client.send(txn([add(&client.world.pick(&keys(COUNTERS, 3)), 1)])).await;
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let deadline = Instant::now() + TIMEOUT;
            loop {
                self.follow(client).await?;
                let stored = client.read_all().await?.entries;
                let mirrored = self.mirror.borrow().entries.clone();
                let mut keys = stored.keys().chain(mirrored.keys());
                let differs = |key: &&String| match (stored.get(*key), mirrored.get(*key)) {
                    // A Touch detaches a key from its lease without an event.
                    (Some(stored), Some(mirrored)) => {
                        *stored
                            != Entry { lease: stored.lease.and(mirrored.lease), ..mirrored.clone() }
                    }
                    _ => true,
                };
                let Some(key) = keys.find(differs) else {
                    return Ok(());
                };
                if Instant::now() > deadline {
                    let (stored, mirrored) = (stored.get(key), mirrored.get(key));
                    return Err(format!("{key} is {stored:?}, and in the mirror {mirrored:?}"));
                }
                client.world.sleep_ms(1..200).await;
            }
        })
    }
}
