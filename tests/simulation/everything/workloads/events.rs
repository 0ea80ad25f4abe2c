//! An acknowledged range delete is listed exactly once, with its count and a time before its first
//! key was deleted, unless its node stopped before it had replicated the event.

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use kvstore_core::error::{Error, Reason};
use kvstore_db::node::Node;
use kvstore_db::node::events::EventKind;
use kvstore_net::proto::admin::maintenance_service_server::MaintenanceService as _;
use kvstore_net::proto::admin::{ClusterEvent, ListEventsRequest};
use kvstore_net::proto::v1::DeleteRangeRequest;
use tonic::Request;

use super::super::Check;
use super::super::client::Client;
use super::requests::{batch, keys};
use super::{Profile, Step, Workload};

/// Only this many of the latest deletes are checked, because the list is bounded.
const CHECKED_MAX: usize = 30;

const KEYS: usize = 2;

#[derive(Default)]
pub(super) struct Events {
    clients: u32,
    acknowledged: RefCell<Vec<AcknowledgedDelete>>,
}

struct AcknowledgedDelete {
    prefix: String,
    /// The time of the node's clock when the request arrived.
    sent_ms: u64,
    node: Weak<Node>,
    /// True once the event has left its node's queue, after which no fault may lose it.
    is_replicated: bool,
}

impl Events {
    pub(super) fn new(clients: u32) -> Self {
        Self { clients, ..Self::default() }
    }

    fn note_replicated(&self) {
        for delete in self.acknowledged.borrow_mut().iter_mut() {
            let node = delete.node.upgrade();
            delete.is_replicated |=
                node.is_some_and(|node| node.events().queued(EventKind::RangeDelete).is_empty());
        }
    }

    fn check(&self, client: &Client<'_>, events: &[ClusterEvent]) -> Check {
        let cluster = &client.deployment.cluster;
        let running: Vec<_> =
            cluster.present().into_iter().filter_map(|it| cluster.running(it)).collect();

        for delete in self.acknowledged.borrow().iter().rev().take(CHECKED_MAX) {
            let is_running = running.iter().any(|it| Arc::as_ptr(&it.node) == delete.node.as_ptr());
            if !delete.is_replicated && !is_running {
                continue;
            }

            let is_of_delete =
                |event: &&ClusterEvent| event.details.get("prefix") == Some(&delete.prefix);
            match events.iter().filter(is_of_delete).collect::<Vec<_>>()[..] {
                [event]
                    if event.time_ms == delete.sent_ms
                        && event.details["deleted"] == KEYS.to_string() => {}
                ref found => {
                    return Err(format!(
                        "the delete of {} has the events {found:?}",
                        delete.prefix
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Workload for Events {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 4_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let prefix = format!("events/{}/", world.unique());
            client.send_until_ok(batch(&keys(&prefix, KEYS), 0, Some(world.request_id()))).await?;

            let request = DeleteRangeRequest { prefix: Some(prefix.clone()), ..Default::default() };
            let deleted = client.call(async |at, call| {
                let sent_ms = at.node.events().now().as_millis();
                at.api.delete_range(request, call).await?;
                let node = Arc::downgrade(&at.node);
                Ok(AcknowledgedDelete { prefix, sent_ms, node, is_replicated: false })
            });
            if let Ok(delete) = deleted.await {
                self.acknowledged.borrow_mut().push(delete);
            }

            // Skip load bursts, which are meant for other operations.
            world.sleep_ms(100..200).await;
            self.note_replicated();
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let request = ListEventsRequest {
                limit: 1_000,
                kinds: vec![EventKind::RangeDelete.name().to_owned()],
                ..Default::default()
            };
            let missing = |why: String| Error::new(Reason::NotServing, why);
            let listed = client.until_ok("listing all range deletes", async || {
                let response = client.call(async |at, _| {
                    let response = at.admin.list_events(Request::new(request.clone())).await;
                    response.map_err(|status| missing(status.message().to_owned()))
                });
                self.check(client, &response.await?.into_inner().events).map_err(missing)
            });
            listed.await
        })
    }
}
