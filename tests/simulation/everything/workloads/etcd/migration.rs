//! Replays a run's last revisions into a new cluster, as a migration does. The cluster must then have
//! the same keys at each of those revisions.

use std::time::Duration;

use kvstore_api::etcd_value;
use kvstore_backup::Agent;
use kvstore_core::command::etcd::{Record, RecordMeta};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_db::state_machine::etcd::replay::ReplayedWrite;
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use kvstore_simulator::{Shape, shape, simulate};

use super::super::super::deployment::Deployment;
use super::super::super::world::World;
use super::super::requests::put;
use super::history::{History, index};
use super::restore::read_all;
use super::{Check, Client};

const REVISIONS_MAX: i64 = 60;
const REVISIONS_PER_PART: usize = 7;

/// Migrates `history` into the empty cluster of `client`.
pub(super) async fn migrate(client: &Client<'_>, history: &History) -> Check {
    let last = history.last();
    let base = (last - REVISIONS_MAX).max(1);

    let attempt =
        async || client.call(async |at, _| load(&at.agent, history, base, last).await).await;
    let run = client.until_ok("the migration", attempt).await?;
    let finish = async || {
        client
            .call(async |at, _| at.agent.finish_migration(run, last.cast_unsigned(), false).await)
            .await
    };
    client.until_ok("the end of the migration", finish).await?;

    for revision in base..=last {
        let migrated = read_all(client, revision).await?.ok_or("the history is compacted")?;
        if !history.states.borrow()[index(revision)].values().eq(&migrated.kvs) {
            return Err(format!("revision {revision} was migrated as {migrated:?}"));
        }
    }
    client.world.count("migration");
    Ok(())
}

/// Loads the keys at `base` and the later revisions.
async fn load(agent: &Agent, history: &History, base: i64, last: i64) -> Result<u64> {
    let run = agent.begin_load(0).await?.run;
    let records = history.states.borrow()[index(base)].values().map(record).collect();
    agent.load_etcd(run, 0, records, Vec::new()).await?;

    let revisions = history.events.borrow()[index(base + 1)..=index(last)].to_vec();
    for (number, part) in (1..).zip(revisions.chunks(REVISIONS_PER_PART)) {
        let changes = part.iter().flatten().filter_map(|event| event.kv.as_ref());
        let writes: Vec<_> = changes.map(write).collect();
        agent.replay_etcd(run, number, &writes, u64::MAX).await?;
    }
    Ok(run)
}

fn write(change: &KeyValue) -> ReplayedWrite {
    let record = record(change);
    if change.version == 0 {
        ReplayedWrite::Delete(record.key, record.meta.mod_revision)
    } else {
        ReplayedWrite::Put(record)
    }
}

fn record(source: &KeyValue) -> Record {
    let key = Key::new(source.key.iter().copied().map(char::from).collect()).expect("a stored key");
    let meta = RecordMeta {
        create_revision: source.create_revision.cast_unsigned(),
        mod_revision: source.mod_revision.cast_unsigned(),
        writes: source.version.cast_unsigned(),
        lease: LeaseId::new(source.lease.cast_unsigned()),
    };
    Record { key, value: etcd_value(source.value.clone()), meta }
}

#[test]
fn migration_cannot_end_below_the_revision_of_a_loaded_key() {
    simulate(1, async || {
        let history = ChangeLogLimits { time: Duration::from_hours(1), bytes: 1 << 20 };
        let deployment = Deployment::new(Shape { etcd: true, whole: true, ..shape() }, history, 1);
        deployment.cluster.start_all().await.expect("empty disks that work");
        let agent = deployment.services(0).agent;
        let run = agent.begin_load(0).await.expect("an empty cluster").run;

        // The second part invalidates the census of the first part.
        for (part, mod_revision) in [(0, 50), (1, 100)] {
            let key = KeyValue {
                key: "k".into(),
                create_revision: 2,
                mod_revision,
                version: 2,
                ..KeyValue::default()
            };
            agent.load_etcd(run, part, vec![record(&key)], Vec::new()).await.expect("loaded");

            for revision in [mod_revision.cast_unsigned() - 1, 5] {
                let error =
                    agent.finish_migration(run, revision, false).await.expect_err("too low");
                assert!(error.message().contains(&format!("at least {mod_revision}")), "{error}");
            }
        }

        for node in [1, 0] {
            let agent = deployment.services(node).agent;
            agent.finish_migration(run, 100, false).await.expect("the call is idempotent");
        }
        let world = World::new(1);
        let stored = Client::new(&world, &deployment, 0).send(put("k", 1)).await;
        assert_eq!(stored.expect("the cluster is open").version, 101);
        deployment.end().await;
    });
}
