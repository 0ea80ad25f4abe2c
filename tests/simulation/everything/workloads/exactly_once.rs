//! Watchers receive every change exactly once, in the order of each key, and are never reset.
//!
//! Each key is stored once, and is then deleted, expires, or ends with its lease. All watchers start
//! from a token that precedes the first write. The history must cover the whole run.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt as _;
use kvstore_core::error::Reason;
use kvstore_net::proto::v1::{
    EventKind, GrantLeaseRequest, PollRequest, PutOperation, RevokeLeaseRequest, TxnRequest,
    WatchRequest, WatchResponse,
};
use tokio::time::{Instant, timeout};

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::requests::{delete, keys, store_with, txn};
use super::{Profile, Step, Workload};

const PREFIX: &str = "once/";

/// The first clients are one watcher of each style, and the others write.
const STYLES: [Style; 4] = [Style::Live, Style::Slow, Style::Polling, Style::Sleeping];
const CLIENTS: u32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Live,
    /// Pauses for seconds while its stream is open.
    Slow,
    Polling,
    /// Resumes only after the last switch.
    Sleeping,
}

/// What one watcher has received up to its token.
#[derive(Default)]
struct Received {
    token: Option<String>,
    /// True for a key that was stored and then removed.
    is_removed: BTreeMap<String, bool>,
}

impl Received {
    fn add(&mut self, responses: Vec<WatchResponse>) -> Check {
        let mut pending = Vec::new();
        for response in responses {
            if response.reset {
                return Err("was reset".to_owned());
            }
            pending.extend(response.events);
            if response.token.is_empty() {
                continue;
            }

            self.token = Some(response.token);
            for event in std::mem::take(&mut pending) {
                let kind = event.kind();
                let key = event.item.expect("every event has an item").key;
                let is_removal = kind != EventKind::Put;
                if self.is_removed.insert(key.clone(), is_removal) != is_removal.then_some(false) {
                    return Err(format!("got {kind:?} of {key} twice or out of order"));
                }
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct ExactlyOnce {
    first_token: OnceCell<String>,
    stored: RefCell<BTreeSet<String>>,
    watchers: [RefCell<Received>; STYLES.len()],
}

async fn poll(client: &Client<'_>, token: String) -> Option<WatchResponse> {
    let request =
        PollRequest { prefixes: vec![PREFIX.to_owned()], token, ..PollRequest::default() };
    match client.call(async |node, call| node.api.poll(request, call).await).await {
        Ok(polled) => {
            Some(WatchResponse { events: polled.events, token: polled.token, reset: false })
        }
        Err(error) if error.reason() == Reason::TokenExpired => {
            Some(WatchResponse { reset: true, ..WatchResponse::default() })
        }
        Err(_) => None,
    }
}

/// Watches at one node, until an error or for a random time.
async fn watch(client: &Client<'_>, token: String, style: Style) -> Vec<WatchResponse> {
    let world = client.world;
    let request =
        WatchRequest { prefixes: vec![PREFIX.to_owned()], token, ..WatchRequest::default() };
    let is_final = world.stopping.is_cancelled();

    let mut responses = Vec::new();
    let watched = client.call(async |node, mut call| {
        call.has_client_deadline = is_final;
        let mut stream = pin!(node.api.watch(request, call).await?);
        while let Some(response) = stream.try_next().await? {
            responses.push(response);
            if style == Style::Slow && !is_final {
                world.sleep_ms(0..8_000).await;
            }
        }
        Ok(())
    });

    // A watch always ends with an error, and the next one resumes from the last token.
    let _ = timeout(Duration::from_secs(world.random(3..15)), watched).await;
    responses
}

impl ExactlyOnce {
    async fn follow(&self, client: &Client<'_>, style: Style) -> Check {
        let received = &self.watchers[style as usize];
        let token = received.borrow().token.clone().or_else(|| self.first_token.get().cloned());
        let token = token.expect("watchers wait for the first token");

        let responses = match style {
            Style::Polling => poll(client, token).await.into_iter().collect(),
            _ => watch(client, token, style).await,
        };
        received
            .borrow_mut()
            .add(responses)
            .map_err(|fault| format!("the {style:?} watcher {fault}"))
    }

    /// Stores new keys in one transaction, and arranges for their removal.
    async fn write(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let idempotent = |txn| TxnRequest { request_id: Some(world.request_id()), ..txn };
        let keys = keys(&format!("{PREFIX}{}-", world.unique()), world.pick(&[1, 1, 3]));

        let mut options = PutOperation::default();
        match world.random(0..5) {
            0 => {
                let grant = GrantLeaseRequest { ttl: 2, request_id: Some(world.request_id()) };
                options.lease = Some(client.send_until_ok(grant).await?.id);
            }
            1 => {}
            _ => options.ttl = Some(world.random(1..=3)),
        }

        let puts = idempotent(txn(keys.iter().map(|key| store_with(key, 1, &options))));
        if client.send_until_ok_or(puts, &[Reason::LeaseNotFound]).await?.is_none() {
            return Ok(());
        }
        self.stored.borrow_mut().extend(keys.clone());
        world.count("exactly once: stored");

        if let Some(id) = options.lease {
            if world.one_in(2) {
                client.send_until_ok(RevokeLeaseRequest { id }).await?;
            }
        } else if options.ttl.is_none() {
            client.send_until_ok(idempotent(txn(keys.iter().map(|key| delete(key))))).await?;
        }
        Ok(())
    }

    /// Returns a key whose removal the watcher has not received.
    fn unfinished_key(&self, style: Style) -> Option<String> {
        let received = self.watchers[style as usize].borrow();
        self.stored
            .borrow()
            .iter()
            .find(|key| received.is_removed.get(*key) != Some(&true))
            .cloned()
    }
}

impl Workload for ExactlyOnce {
    fn profile(&self) -> Profile {
        Profile { clients: CLIENTS, think_ms: 300, required: &["exactly once: stored"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if self.first_token.get().is_none() {
                if let Some(response) = poll(client, String::new()).await {
                    self.first_token.get_or_init(|| response.token);
                }
                return Ok(());
            }

            match STYLES.get(client.number as usize) {
                Some(Style::Sleeping) => Ok(()),
                Some(style) => self.follow(client, *style).await,
                None => self.write(client).await,
            }
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            for style in STYLES {
                let deadline = Instant::now() + TIMEOUT;
                while let Some(key) = self.unfinished_key(style) {
                    if Instant::now() > deadline {
                        return Err(format!("the {style:?} watcher missed an event of {key}"));
                    }
                    self.follow(client, style).await?;
                    client.world.sleep_ms(1..200).await;
                }
            }
            Ok(())
        })
    }
}
