//! Restarts the whole cluster with wrong wall clocks, and then again with corrected clocks. The
//! correction must not shorten the TTL of a key that was written in between.

use std::time::Duration;

use kvstore_core::error::Reason;
use kvstore_net::proto::v1::{BatchGetRequest, DeleteRequest, PutRequest, put_request};
use kvstore_simulator::NodeIndex;
use tokio::time::sleep;

use super::Check;
use super::lifecycle::Operator;
use super::run::eventually;

const KEY: &str = "clock/canary";
const TTL_SECONDS: u32 = 1_000;
const OUTAGE_MS: u32 = 3_000;
const HOUR_MS: i64 = 3_600_000;

/// Covers the slew of a shard's clock, which is at most 0.1 %.
const TOLERANCE_MS: u64 = 300;

impl Operator<'_> {
    pub(super) async fn restart_with_wrong_clocks(&mut self) -> Check {
        let nodes = self.cluster.present();
        // A node can detect a wrong clock only after it has saved the time of a correct clock.
        self.client.send_until_ok(self.canary()).await?;
        sleep(Duration::from_millis(500)).await;

        self.crash_all();
        let slowdown = self.world.slowdown.replace(10);
        sleep(Duration::from_millis(OUTAGE_MS.into())).await;
        let mut started = nodes.clone();
        if nodes.len() < 3 || self.world.one_in(2) {
            self.world.count("fault: all clocks set back");
            self.set_clocks(&nodes, -HOUR_MS);
        } else {
            self.world.count("fault: one clock stood still");
            started.remove(self.world.random(0..nodes.len()));
            self.set_clocks(&[self.world.pick(&started)], -i64::from(OUTAGE_MS));
        }
        self.start_nodes(&started).await;
        self.world.slowdown.set(slowdown);

        let sent = self.world.now();
        let is_stored = self.client.send_with_retries(self.canary(), 20).await.is_ok();
        // Sometimes the nodes crash before they have saved their clocks.
        self.world.sleep_ms(0..800).await;

        self.crash_all();
        self.set_clocks(&nodes, 0);
        self.start_nodes(&nodes).await;

        let read = BatchGetRequest { keys: vec![KEY.to_owned()], ..Default::default() };
        let items = self.client.send_until_ok(read).await?.items;
        let left = items.first().and_then(|item| item.ttl).unwrap_or(0);
        let counted_ms = u64::from(TTL_SECONDS.saturating_sub(left)) * 1_000;
        let passed_ms = self.world.now().ms - sent.ms;
        if is_stored && counted_ms > passed_ms + TOLERANCE_MS {
            return Err(format!(
                "{KEY} would expire early: {counted_ms} ms of its TTL passed in {passed_ms} ms"
            ));
        }

        let delete = DeleteRequest { key: KEY.to_owned(), ..Default::default() };
        self.client.send_until_ok_or(delete, &[Reason::KeyNotFound]).await?;
        eventually(|| self.cluster.check_converged()).await
    }

    fn canary(&self) -> PutRequest {
        PutRequest {
            key: KEY.to_owned(),
            content: Some(put_request::Content::Value("1".to_owned())),
            ttl: Some(TTL_SECONDS),
            request_id: Some(self.world.request_id()),
            ..Default::default()
        }
    }

    fn crash_all(&self) {
        for node in self.cluster.present() {
            self.cluster.crash(node, false);
        }
    }

    fn set_clocks(&self, nodes: &[NodeIndex], offset_ms: i64) {
        for &node in nodes {
            self.cluster.clock(node).turn(offset_ms);
        }
    }

    async fn start_nodes(&mut self, nodes: &[NodeIndex]) {
        for &node in nodes {
            self.nemesis.start(node).await;
        }
    }
}
