//! Reacts to a shortage of disk space: starts garbage collection, and notifies the other nodes.
//!
//! A leader rejects puts once the notices show that no quorum has space
//! (`raft/replica/full_disks.rs`). Unlike etcd's `NOSPACE` alarm, a notice expires unless it is
//! repeated.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvstore_net::peers::transport::Lane;
use tokio::time::{Instant, sleep};

use super::Host;
use crate::raft::DiskPressure;
use crate::raft::ask::AskKind;
use crate::raft::message::{Envelope, Request};
use crate::raft::types::{GroupId, spawn};

/// The entire content of the `Request::Ask` with which a node reports that its disk is full.
pub(super) const DISK_FULL_NOTICE: &[u8] = &[AskKind::DiskFull as u8];

/// How often garbage collection and the notice are repeated while the pressure does not rise.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The percentage of garbage at which a table is rewritten while disk space is low, and while the
/// disk is full. Rewriting for little gain is justified only if puts are being rejected.
const LOW_GARBAGE_PERCENT: u8 = 15;
const FULL_GARBAGE_PERCENT: u8 = 1;

/// Monitors the free disk space, as the module documentation describes.
pub(super) async fn relieve_disk_pressure(host: Arc<Host>) {
    let mut handled = DiskPressure::None;
    let mut handled_at = Instant::now();
    loop {
        let pressure = host.settings.room.pressure();
        if pressure > handled || handled_at.elapsed() >= REPEAT_INTERVAL {
            handled = pressure;
            handled_at = Instant::now();
            match pressure {
                DiskPressure::None | DiskPressure::Near => {}
                DiskPressure::Low => host.environment.reclaim_space(LOW_GARBAGE_PERCENT),
                DiskPressure::Full => {
                    send_disk_full_notices(&host);
                    host.environment.reclaim_space(FULL_GARBAGE_PERCENT);
                }
            }
        }

        sleep(pressure.poll_interval()).await;
    }
}

fn send_disk_full_notices(host: &Host) {
    let Some(state) = host.meta.state() else { return };
    let settings = &host.settings;
    let envelope = Envelope::of_caller(settings.cluster, GroupId::META);
    for node in state.members.keys().filter(|node| **node != settings.node) {
        let notice = Request::Ask(Bytes::from_static(DISK_FULL_NOTICE)).encode(&envelope);
        let call = settings.transport.call(node, Lane::Control, notice, settings.election_timeout);
        // Ignore failures, because the notice is repeated.
        spawn(async move { drop(call.await) });
    }
}
