//! Exchanges health reports between nodes. A request carries the sender's report and the response
//! carries the receiver's, so a node still gets reports while its hung disk blocks inbound requests.
//!
//! # Format
//!
//! [`AskKind::Health`]; the sync latency, apply delay and scheduling delay, as varints of
//! microseconds; one byte that is 1 for a full disk; and the [`Degradation`], or 0. Further bytes
//! are ignored, so that a later release can add fields.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{COMPARISON_AGE_MAX, Node};
use crate::cluster::ClusterState;
use crate::peers::transport::Lane;
use crate::raft::ask::AskKind;
use crate::raft::health::{Degradation, HealthSample, NodeHealth};
use crate::raft::message::{Envelope, Reply, Request};
use crate::raft::types::{GroupId, NodeName, spawn};
use crate::util::coding::{Cursor, put_varint};

/// Two healthy nodes exchange reports once their last exchange is this old.
const REFRESH_AGE: Duration = Duration::from_millis(750);

impl Node {
    /// Sends `own` to the members whose report is due, or to all members if `is_urgent`.
    pub(super) fn exchange_health(&self, state: &ClusterState, own: NodeHealth, is_urgent: bool) {
        let envelope = Envelope::of_caller(self.settings.cluster, GroupId::META);
        let request = Request::Ask(encode(own)).encode(&envelope);

        for node in state.members.keys().filter(|node| *node != self.name()) {
            if !is_urgent && self.health.peer_within(node, REFRESH_AGE).is_some() {
                continue;
            }

            let transport = &self.settings.transport;
            let call = transport.call(node, Lane::Control, request.clone(), COMPARISON_AGE_MAX);
            let table = Arc::clone(&self.health);
            let node = node.clone();
            spawn(async move {
                if let Ok(reply) = call.await
                    && let Some(Reply::Told(payload)) = Reply::decode(&reply)
                    && let Some(health) = decode(&payload)
                {
                    table.record_peer(&node, health);
                }
            });
        }
    }

    /// Records the report of the peer `from`. Returns this node's report, or nothing if it has none.
    pub(in crate::node) fn respond_to_report(&self, from: &NodeName, payload: &[u8]) -> Bytes {
        if let Some(health) = decode(payload) {
            self.health.record_peer(from, health);
        }
        self.health.own().map(encode).unwrap_or_default()
    }
}

fn encode(NodeHealth { sample, degradation }: NodeHealth) -> Bytes {
    let mut payload = vec![AskKind::Health as u8];
    for delay in [sample.sync_latency, sample.apply_delay, sample.scheduling_delay] {
        put_varint(&mut payload, u64::try_from(delay.as_micros()).unwrap_or(u64::MAX));
    }
    payload.push(sample.is_disk_full.into());
    payload.push(degradation.map_or(0, |reason| reason as u8));
    payload.into()
}

fn decode(payload: &[u8]) -> Option<NodeHealth> {
    let mut cursor = Cursor::new(payload.strip_prefix(&[AskKind::Health as u8])?);
    let sample = HealthSample {
        sync_latency: Duration::from_micros(cursor.varint()?),
        apply_delay: Duration::from_micros(cursor.varint()?),
        scheduling_delay: Duration::from_micros(cursor.varint()?),
        is_disk_full: cursor.u8()? != 0,
    };
    let degradation = match cursor.u8()? {
        0 => None,
        code => Some(Degradation::ALL.into_iter().find(|reason| *reason as u8 == code)?),
    };
    Some(NodeHealth { sample, degradation })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn format_is_stable_and_extensible() {
        let sample = HealthSample {
            sync_latency: Duration::from_micros(300),
            apply_delay: Duration::from_micros(2),
            scheduling_delay: Duration::from_micros(5),
            is_disk_full: true,
        };
        let health = NodeHealth { sample, degradation: Some(Degradation::SlowDisk) };
        let bytes = [18, 0xac, 2, 2, 5, 1, 3, 99];

        assert_eq!(encode(health)[..], bytes[..7]);
        assert_eq!(decode(&bytes), Some(health));
        assert!((0..7).all(|length| decode(&bytes[..length]).is_none()));
    }

    proptest! {
        #[test]
        fn any_accepted_report_survives_a_round_trip(
            body in prop::collection::vec(prop_oneof![0..6_u8, any::<u8>()], 0..40),
        ) {
            if let Some(health) = decode(&[&[AskKind::Health as u8], &body[..]].concat()) {
                prop_assert_eq!(decode(&encode(health)), Some(health));
            }
        }
    }
}
