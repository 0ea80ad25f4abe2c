//! The released methods of shards and replicas, which convert commands and messages.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_internal_core::compat::commands::{Change, Outcome};

use crate::command::etcd::{EtcdCommand, EtcdError};
use crate::db::compat::commands::Reply;
use crate::raft::message::{Envelope, Rejection, Request};
use crate::raft::types::GroupId;
use crate::shard::Shard;
use crate::sim::{Cluster, shape, simulate, wait};
use crate::types::ShardId;

const GROUP: GroupId = GroupId(0);

#[test]
fn released_methods_work_on_the_leader_and_on_a_follower() {
    simulate(1, async || {
        let cluster = Cluster::new(shape(), 1);
        cluster.start_all().await.expect("empty disks that work");
        wait("the first node leads", || cluster.leader(GROUP) == Some(0)).await;

        for node in [0, 1] {
            let running = cluster.running(node).expect("up");
            let shard = Shard::new(ShardId(0), Arc::clone(running.route(GROUP)));
            let tick = shard.propose(Change::Tick.into()).expect("queued");
            assert_eq!(tick.await.expect("applied"), Outcome::Tick);

            let compact = shard.propose(EtcdCommand::Compact(1).into()).expect("queued");
            let outcome = compact.await.expect("applied").into_etcd().expect("an etcd outcome");
            assert_eq!(outcome.result, Err(EtcdError::NotInEtcdMode));

            let envelope = Envelope::of_caller(uuid::Uuid::nil(), GROUP);
            let reply = running.replica(GROUP).handle(&envelope, Request::Ask(Bytes::new())).await;
            assert!(matches!(reply, Reply::Refused(Rejection::NotHere(_))), "{reply:?}");
        }
        cluster.end().await;
    });
}
