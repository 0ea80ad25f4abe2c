//! Faults that leave a simulated node alive but degraded or badly connected.

use std::convert::Infallible;
use std::time::Duration;

use kvstore_db::raft::health::{Degradation, LinkState};
use tokio::time::sleep;

use super::cluster::{Cluster, DISK_FREE_MIN};
use super::network::NodeIndex;

/// A fault with which a node still sends heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrayFault {
    /// No sync completes.
    HungDisk,
    /// Writes take 1.4 s, as they do under load when each waits for two syncs of 700 ms.
    SlowDisk,
    /// The process runs for 20 ms in every 420 ms.
    Throttled,
    /// Another program has taken nearly all of the disk's reserve.
    FullDisk,
}

impl GrayFault {
    pub const ALL: [Self; 4] = [Self::HungDisk, Self::SlowDisk, Self::Throttled, Self::FullDisk];

    /// Returns what a node with this fault should report.
    pub const fn degradation(self) -> Degradation {
        match self {
            Self::HungDisk | Self::SlowDisk => Degradation::SlowDisk,
            Self::Throttled => Degradation::Stalling,
            Self::FullDisk => Degradation::DiskFull,
        }
    }

    /// Runs `work` while `nodes` have this fault, and then repairs them.
    pub async fn during<T>(
        self,
        cluster: &Cluster,
        nodes: &[NodeIndex],
        work: impl Future<Output = T>,
    ) -> T {
        let result = tokio::select! {
            biased;
            never = self.sustain(cluster, nodes) => match never {},
            result = work => result,
        };

        self.set(cluster, nodes, false);
        result
    }

    async fn sustain(self, cluster: &Cluster, nodes: &[NodeIndex]) -> Infallible {
        loop {
            self.set(cluster, nodes, true);
            sleep(Duration::from_millis(400)).await;
            if self == Self::Throttled {
                self.set(cluster, nodes, false);
                sleep(Duration::from_millis(20)).await;
            }
        }
    }

    fn set(self, cluster: &Cluster, nodes: &[NodeIndex], is_active: bool) {
        for &node in nodes {
            let process = cluster.running(node).map_or_default(|running| running.process);
            match (self, is_active) {
                (Self::HungDisk, true) => cluster.set_sync_delay_ms(node, u64::MAX),
                (Self::SlowDisk, true) => cluster.set_sync_delay_ms(node, 1_400),
                (Self::HungDisk | Self::SlowDisk, false) => cluster.set_sync_delay_ms(node, 0),
                (Self::Throttled, true) => process.pause(),
                (Self::Throttled, false) => process.resume(),
                (Self::FullDisk, true) => cluster.fs(node).set_capacity(DISK_FREE_MIN / 32),
                (Self::FullDisk, false) => cluster.set_disk_full(node, false),
            }
        }
    }
}

/// A fault of the link between two nodes that all other nodes still reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFailure {
    Cut,
    /// Only the messages from the first node to the second are lost.
    OneWayCut,
    /// A round trip takes 300 ms.
    Delay,
}

impl LinkFailure {
    pub const ALL: [Self; 3] = [Self::Cut, Self::OneWayCut, Self::Delay];

    /// Returns what both ends of the link should report.
    pub const fn state(self) -> LinkState {
        match self {
            Self::Cut | Self::OneWayCut => LinkState::Down,
            Self::Delay => LinkState::Slow,
        }
    }

    /// Starts the fault, which lasts until the network is healed.
    pub fn begin(self, cluster: &Cluster, [first, second]: [NodeIndex; 2]) {
        match self {
            Self::Cut => {
                cluster.network.cut(first, second);
                cluster.network.cut(second, first);
            }
            Self::OneWayCut => cluster.network.cut(first, second),
            Self::Delay => cluster.network.set_delay(first, second, Duration::from_millis(300)),
        }
    }
}
