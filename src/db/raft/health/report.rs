//! The health report that nodes exchange, and its encoding.
//!
//! # Format
//!
//! Numbers are varints, durations are in microseconds, and a flag is one byte. An optional value
//! follows a flag that is 1 if the value is present.
//!
//! 1. [`AskKind::Health`]; the sync latency, apply delay and scheduling delay; a flag for a full
//!    disk; and the [`Degradation`], or 0. The reports of release 0.4.0 end here.
//! 2. A flag for a withdrawn node.
//! 3. An optional [`NetworkReport`], with its fields in the order of their declaration, but without
//!    the jitter. The reports of release 0.5.0 end here.
//! 4. The jitter of that network report, and then the jitter of each of its links.
//!
//! Further bytes are ignored, so that a later release can add fields.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::{Degradation, HealthSample, NodeHealth};
use crate::raft::ask::AskKind;
use crate::raft::types::NodeName;

/// Maximum number of links in one report.
pub(crate) const REPORTED_LINKS_MAX: usize = 256;

/// The payload of a health request or response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HealthReport {
    pub(crate) health: NodeHealth,
    /// Missing below cluster version 5.
    pub(crate) network: Option<NetworkReport>,
}

/// A node's view of its own network connectivity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NetworkReport {
    /// The number of samples that the process has taken. It shows whether the node kept running
    /// while it was unreachable.
    pub(crate) samples: u64,
    pub(crate) connectivity: Connectivity,
    /// The median round-trip time to the peers that respond.
    pub(crate) round_trip: Duration,
    /// Bytes per second. Measured only while this node or a peer is suspect.
    pub(crate) throughput: Option<u64>,
    /// True if the node's network seems slow, so that it needs its peers' throughput.
    pub(crate) is_suspect: bool,
    /// The links to those members to which the sender or the recipient has an abnormal link. In a
    /// healthy cluster, the size of a report is therefore independent of the number of members.
    pub(crate) links: BTreeMap<NodeName, LinkReport>,
    /// The median jitter of the working links to members other than the recipient. Missing if the
    /// sender's release does not measure jitter.
    pub(crate) jitter: Option<Duration>,
}

/// The network faults that make a node a worse leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Connectivity {
    /// The number of live members that the node cannot reach.
    pub(crate) severed_links: u64,
    /// True if all of the node's traffic is much slower than that of a majority.
    pub(crate) is_slow: bool,
    /// True if the node is an end of a link that flaps, or that is much slower than a detour.
    pub(crate) has_poor_link: bool,
}

/// One node's measurements of its link to another node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LinkReport {
    pub(crate) is_down: bool,
    pub(crate) is_flapping: bool,
    /// The longest of the recent round trips.
    pub(crate) round_trip_max: Duration,
    /// The mean time by which round trips exceed the shortest one, or zero if it is not measured.
    pub(crate) jitter: Duration,
}

impl HealthReport {
    pub(crate) fn encode(&self) -> Bytes {
        let NodeHealth { sample, degradation, is_withdrawn } = self.health;
        let mut payload = vec![AskKind::Health as u8];
        for delay in [sample.sync_latency, sample.apply_delay, sample.scheduling_delay] {
            put_duration(&mut payload, delay);
        }
        payload.push(sample.is_disk_full.into());
        payload.push(degradation.map_or(0, |reason| reason as u8));

        payload.push(is_withdrawn.into());
        payload.push(self.network.is_some().into());
        if let Some(network) = &self.network {
            network.encode(&mut payload);
        }
        payload.into()
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let cursor = &mut Cursor::new(payload.strip_prefix(&[AskKind::Health as u8])?);
        let sample = HealthSample {
            sync_latency: duration(cursor)?,
            apply_delay: duration(cursor)?,
            scheduling_delay: duration(cursor)?,
            is_disk_full: flag(cursor)?,
        };
        let degradation = match cursor.u8()? {
            0 => None,
            code => Some(Degradation::ALL.into_iter().find(|reason| *reason as u8 == code)?),
        };

        // In release 0.4.0, every degraded node withdraws.
        let is_withdrawn = flag(cursor).unwrap_or(degradation.is_some());
        let has_network = flag(cursor).unwrap_or(false);
        let network = if has_network { Some(NetworkReport::decode(cursor)?) } else { None };
        Some(Self { health: NodeHealth { sample, degradation, is_withdrawn }, network })
    }
}

impl NetworkReport {
    fn encode(&self, payload: &mut Vec<u8>) {
        assert!(self.links.len() <= REPORTED_LINKS_MAX, "peers would reject the report");

        put_varint(payload, self.samples);
        put_varint(payload, self.connectivity.severed_links);
        payload.push(self.connectivity.is_slow.into());
        payload.push(self.connectivity.has_poor_link.into());
        put_duration(payload, self.round_trip);
        payload.push(self.throughput.is_some().into());
        if let Some(throughput) = self.throughput {
            put_varint(payload, throughput);
        }
        payload.push(self.is_suspect.into());

        put_varint(payload, self.links.len() as u64);
        for (node, link) in &self.links {
            put_slice(payload, node.0.as_bytes());
            payload.push(link.is_down.into());
            payload.push(link.is_flapping.into());
            put_duration(payload, link.round_trip_max);
        }

        if let Some(jitter) = self.jitter {
            put_duration(payload, jitter);
            for link in self.links.values() {
                put_duration(payload, link.jitter);
            }
        }
    }

    fn decode(cursor: &mut Cursor<'_>) -> Option<Self> {
        let mut report = Self {
            samples: cursor.varint()?,
            connectivity: Connectivity {
                severed_links: cursor.varint()?,
                is_slow: flag(cursor)?,
                has_poor_link: flag(cursor)?,
            },
            round_trip: duration(cursor)?,
            throughput: if flag(cursor)? { Some(cursor.varint()?) } else { None },
            is_suspect: flag(cursor)?,
            links: BTreeMap::new(),
            jitter: None,
        };

        let count = cursor.varint().filter(|count| *count <= REPORTED_LINKS_MAX as u64)?;
        for _ in 0..count {
            let node = NodeName::from(str::from_utf8(cursor.slice()?).ok()?);
            let link = LinkReport {
                is_down: flag(cursor)?,
                is_flapping: flag(cursor)?,
                round_trip_max: duration(cursor)?,
                jitter: Duration::ZERO,
            };
            report.links.insert(node, link);
        }

        report.jitter = duration(cursor);
        if report.jitter.is_some() {
            for link in report.links.values_mut() {
                link.jitter = duration(cursor)?;
            }
        }
        Some(report)
    }
}

fn put_duration(payload: &mut Vec<u8>, duration: Duration) {
    put_varint(payload, u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
}

fn duration(cursor: &mut Cursor<'_>) -> Option<Duration> {
    cursor.varint().map(Duration::from_micros)
}

fn flag(cursor: &mut Cursor<'_>) -> Option<bool> {
    cursor.u8().map(|byte| byte != 0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::raft::fuzzing::health_report;

    const RELEASED: [u8; 7] = [18, 0xac, 2, 2, 5, 1, 3];

    fn health(is_withdrawn: bool) -> NodeHealth {
        let sample = HealthSample {
            sync_latency: Duration::from_micros(300),
            apply_delay: Duration::from_micros(2),
            scheduling_delay: Duration::from_micros(5),
            is_disk_full: true,
        };
        NodeHealth { sample, degradation: Some(Degradation::SlowDisk), is_withdrawn }
    }

    #[test]
    fn degraded_node_of_the_previous_release_counts_as_withdrawn() {
        let report = HealthReport { health: health(true), network: None };

        assert_eq!(HealthReport::decode(&RELEASED), Some(report));
        assert!((0..7).all(|length| HealthReport::decode(&RELEASED[..length]).is_none()));
    }

    #[test]
    fn format_is_stable_and_extensible() {
        let round_trip_max = Duration::from_micros(8);
        let link = LinkReport {
            is_down: true,
            is_flapping: false,
            round_trip_max,
            jitter: Duration::ZERO,
        };
        let network = NetworkReport {
            samples: 9,
            connectivity: Connectivity { severed_links: 2, is_slow: true, has_poor_link: false },
            round_trip: Duration::from_micros(7),
            throughput: Some(50),
            is_suspect: true,
            links: BTreeMap::from([("n2".into(), link)]),
            jitter: None,
        };
        let mut report = HealthReport { health: health(false), network: Some(network) };
        let added = [0, 1, 9, 2, 1, 0, 7, 1, 50, 1, 1, 2, b'n', b'2', 1, 0, 8];
        let mut bytes = [&RELEASED[..], &added].concat();

        assert_eq!(report.encode(), bytes);
        assert!((9..bytes.len()).all(|length| HealthReport::decode(&bytes[..length]).is_none()));
        assert_eq!(HealthReport::decode(&bytes).as_ref(), Some(&report));

        let network = report.network.as_mut().expect("it was set");
        network.jitter = Some(Duration::from_micros(4));
        network.links.insert("n2".into(), LinkReport { jitter: Duration::from_micros(6), ..link });
        bytes.extend([4, 6]);
        assert_eq!(report.encode(), bytes);

        bytes.push(99);
        assert_eq!(HealthReport::decode(&bytes), Some(report));
    }

    proptest! {
        #[test]
        fn any_accepted_report_survives_a_round_trip(
            body in prop::collection::vec(prop_oneof![9 => 0..4_u8, 1 => any::<u8>()], 0..80),
        ) {
            health_report(&[&[AskKind::Health as u8], &body[..]].concat());
        }
    }
}
