//! Serves `/metrics` with etcd's names, so that etcd's alert rules keep working.
//!
//! A metric exists only if kvstore measures the same thing. The page has no keys or user names,
//! because `kvstore.etcd.metrics-address` serves it without credentials.

mod calls;
mod page;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{HeaderValue, Response, header};
use kvstore_db::node::Node;
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::proto::etcd::etcdserverpb::StatusResponse;
use tokio::sync::Mutex;
use tonic::Status;
use tonic::body::Body;

pub(super) use self::calls::{CallCounts, Counted};
use self::page::{Definition, Page};
use super::maintenance::VERSION;
use super::{EtcdService, member_id};

const ID: Definition = ("etcd_server_id", "The id of this member; always 1");
const API_VERSION: Definition = ("etcd_server_version", "The version of the etcd API; always 1");
const HAS_LEADER: Definition = ("etcd_server_has_leader", "1 if this member knows a leader");
const IS_LEADER: Definition = ("etcd_server_is_leader", "1 if this member is the leader");
const IS_LEARNER: Definition = ("etcd_server_is_learner", "1 if this member does not vote");
const LEADER_CHANGES: Definition =
    ("etcd_server_leader_changes_seen_total", "Terms in which this replica has seen a leader");
const APPLIED: Definition =
    ("etcd_server_proposals_applied_total", "Index of the last applied log entry");
const REVISION: Definition = ("etcd_debugging_mvcc_current_revision", "Revision of this replica");
const SIZE: Definition = ("etcd_mvcc_db_total_size_in_bytes", "Size of this replica");
const QUOTA: Definition =
    ("etcd_server_quota_backend_bytes", "Size of this replica at which its disk would be full");
const ROUND_TRIP: Definition =
    ("etcd_network_peer_round_trip_time_seconds", "Round-trip time of health requests to a member");
const SEND_FAILURES: Definition =
    ("etcd_network_peer_sent_failures_total", "Failed health requests to a member");

/// Renders the metrics of one node.
pub(super) struct Exporter {
    service: EtcdService,
    calls: CallCounts,
    /// Held while a page is rendered, so that scrapes occupy at most one thread if the disk hangs.
    rendering: Arc<Mutex<()>>,
}

impl Exporter {
    pub(super) fn new(service: EtcdService, calls: CallCounts) -> Self {
        Self { service, calls, rendering: Arc::default() }
    }

    /// Responds to a scrape. Needs no quorum.
    pub(super) async fn scrape(self: Arc<Self>) -> Response<Body> {
        let status = self.service.member_status(self.service.deadline()).await;
        let turn = Arc::clone(&self.rendering).lock_owned().await;
        let rendered = spawn_blocking(move || {
            let _turn = turn;
            self.render(&status)
        });
        let Ok(text) = rendered.await else {
            return Status::internal("the metrics could not be collected").into_http();
        };

        let mut response = Response::new(Body::new(text));
        let format = HeaderValue::from_static(prometheus::TEXT_FORMAT);
        response.headers_mut().insert(header::CONTENT_TYPE, format);
        response
    }

    /// Performs blocking I/O.
    fn render(&self, status: &StatusResponse) -> String {
        let mut page = Page::default();
        let id = self.service.member_id;
        page.gauge(ID, &[("server_id", &format!("{id:x}"))], 1);
        page.gauge(API_VERSION, &[("server_version", VERSION)], 1);
        page.gauge(HAS_LEADER, &[], (status.leader != 0).into());
        page.gauge(IS_LEADER, &[], (status.leader == id).into());
        page.gauge(IS_LEARNER, &[], status.is_learner.into());

        self.calls.export(&mut page);
        if let Ok(node) = self.service.node() {
            self.export_replica(node, status, &mut page);
            export_peers(node, &mut page);
        }

        for mut family in self.service.api.0.metrics.gather() {
            if family.name() == "kvstore_wal_fsync_duration_seconds" {
                family.set_name("etcd_disk_wal_fsync_duration_seconds".to_owned());
                page.insert(family);
            } else if family.name().starts_with("process_") {
                page.insert(family);
            }
        }
        page.into_text()
    }

    fn export_replica(&self, node: &Node, status: &StatusResponse, page: &mut Page) {
        let Some(replica) = self.service.route().local_replica() else { return };
        let revision = status.header.map_or(0, |header| header.revision);
        let size = status.db_size.cast_unsigned();

        page.counter(LEADER_CHANGES, &[], replica.leaders_seen());
        page.gauge(APPLIED, &[], status.raft_applied_index);
        page.gauge(REVISION, &[], revision.cast_unsigned());
        page.gauge(SIZE, &[], size);
        page.gauge(QUOTA, &[], size.saturating_add(node.settings().room.spare_bytes()));
    }
}

fn export_peers(node: &Node, page: &mut Page) {
    for peer in node.links().keys() {
        let Some(probes) = node.probe_counts(peer) else { continue };
        let id = format!("{:x}", member_id(&peer.0));

        page.histogram(ROUND_TRIP, &[("To", &id)], probes.round_trips.histogram());
        page.counter(SEND_FAILURES, &[("To", &id)], probes.failures.load(Ordering::Relaxed));
    }
}
