//! The history of keys in backups and restore points.

use kvstore_core::cluster::{ClusterState, HistoryLimits, ShardLayout};
use kvstore_core::command::{
    Attribution, AttributionFields, Change, Command, Commit, DetailedStep, KeyHistoryCommand,
    Outcome, ParticipantResults, Prepare, Txn, TxnId, TxnStep, TxnStepResult,
};
use kvstore_core::types::{Key, ShardId, Value};
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::key_history::rows::VersionRow;
use kvstore_simulator::wait;

use super::*;

fn key(name: &str) -> Key {
    Key::new(format!("h/{name}")).expect("a key")
}

/// Two of these values fill an export page.
fn value() -> Value {
    Value::Raw(vec![7; 600].into())
}

impl Scenario<'_> {
    fn state(&self) -> Arc<ClusterState> {
        self.nodes.cluster.running(0).expect("up").node.meta().state().expect("a state")
    }

    fn owner(&self, name: &str) -> ShardId {
        let groups = self.state().current_groups();
        groups.id(groups.layout.slice_of(key(name).as_bytes()))
    }

    async fn propose(&self, shard: ShardId, command: impl Into<Command>, comment: &str) -> Outcome {
        let cluster = &self.nodes.cluster;
        let fields = AttributionFields { comment, ..AttributionFields::at(cluster.clock(0).now()) };
        let command = Command { attribution: Some(Attribution::new(fields)), ..command.into() };

        let running = cluster.running(0).expect("up");
        running
            .route(GroupId(shard.0))
            .propose_command(command)
            .expect("queued")
            .await
            .expect("applied")
    }

    /// Writes one version for each comment.
    async fn put(&self, name: &str, comments: &str) {
        for comment in comments.split(' ') {
            let put = Change::Put { key: key(name), value: value(), ttl: None, if_version: None };
            self.propose(self.owner(name), put, comment).await;
        }
    }

    /// Creates a policy that keeps four versions, in place of the earlier policy.
    async fn replace_policy(&self) {
        wait("the version is decided", || self.state().check_key_history().is_ok()).await;
        let replace = |state: &mut ClusterState| {
            state.disable_history(&"h/".into());
            state.enable_history(
                &"h/".into(),
                HistoryLimits { versions: Some(4), ..HistoryLimits::default() },
                0,
            )?;
            Ok(state.key_history().clone())
        };
        let node = self.nodes.cluster.running(0).expect("up").node;
        let catalog = node.meta().change(replace).await.expect("a policy");

        for shard in self.state().current_groups().ids() {
            self.propose(shard, KeyHistoryCommand::SetCatalog(catalog.clone()), "").await;
        }
    }

    /// Returns the comments of each key that a restore would load.
    async fn restored(&self, is_base_only: bool) -> Vec<String> {
        let backup = Box::pin(self.archive.last_restore(is_base_only)).await.expect("intact");
        let describe = |(key, rows): (String, Vec<VersionRow>)| {
            let comments: Vec<_> = rows.iter().map(|it| it.attribution.fields().comment).collect();
            format!("{key}={}", comments.join(","))
        };
        backup.history().expect("consistent").into_iter().map(describe).collect()
    }
}

#[test]
fn points_follow_trims_purges_backfills_and_a_switch() {
    run(split(3, 2), async |nodes| {
        let it = Scenario::start(nodes).await;
        let mut writer = it.writer(0);
        it.put("old", "unrecorded").await;
        it.replace_policy().await;
        it.put("purged", "1 secret").await;
        it.put("trimmed", "1 2 3").await;
        it.put("unchanged", "1 2").await;
        it.nodes.put(1).await;
        it.write_point(&mut writer).await;
        it.back_up(0).await;

        let time = nodes.cluster.clock(0).now();
        let backfill =
            KeyHistoryCommand::Reconcile { keys: vec![key("old")], time, records_values: true };
        it.propose(it.owner("old"), backfill, "").await;
        it.propose(it.owner("purged"), KeyHistoryCommand::Purge { key: key("purged") }, "").await;
        it.put("purged", "3").await;
        it.put("trimmed", "4 5 6").await;
        it.write_point(&mut writer).await;
        let expected = ["h/old=", "h/purged=,3", "h/trimmed=3,4,5,6", "h/unchanged=1,2"];
        assert_eq!(it.restored(false).await, expected);

        it.put("trimmed", "7").await;
        let members = it.state().members.keys().cloned().collect();
        let begin =
            |state: &mut ClusterState| state.begin_resharding(ShardLayout::ungrouped(3), &members);
        nodes.cluster.running(0).expect("up").node.meta().change(begin).await.expect("it begins");
        wait("the layout switches", || it.state().current_groups().layout.shards == 3).await;

        it.put("old", "2").await;
        it.write_point(&mut writer).await;
        let expected = ["h/old=,2", "h/purged=,3", "h/trimmed=4,5,6,7", "h/unchanged=1,2"];
        assert_eq!(it.restored(false).await, expected);

        // No change log records this change.
        it.replace_policy().await;
        Box::pin(it.archive.round(&mut writer)).await.expect("a point");
        assert_eq!(it.restored(false).await, [""; 0]);
    });
}

#[test]
fn committed_but_unfinished_transaction_is_in_the_restored_history() {
    run(split(3, 2), async |nodes| {
        let it = Scenario::start(nodes).await;
        let mut writer = it.writer(0);
        it.replace_policy().await;
        it.put("a", "1 2 3 4").await;

        let id = TxnId(1);
        let participant = it.owner("a");
        let home = ShardId(1 - participant.0);
        let not_after = nodes.cluster.clock(0).now().saturating_add(Duration::from_secs(5));
        let part = Txn::of_batch(vec![(key("a"), value())], None);
        let prepare = TxnStep::Prepare(Prepare { id, age: 1, home, not_after, part });
        let outcome = it.propose(participant, Change::txn_step(prepare), "txn").await;
        let result = DetailedStep::try_from(outcome).expect("a step").result;
        let TxnStepResult::Prepared { vote, .. } = result else { panic!("{result:?}") };

        // This point is later than the transaction's version and time, but precedes its commit.
        it.nodes.put(1).await;
        it.write_point(&mut writer).await;

        let commit = TxnStep::Commit(Commit {
            id,
            age: 1,
            not_after,
            fingerprint: [0; 16],
            votes: vec![(participant, vote)],
            part: Txn::default(),
            rest: ParticipantResults::default(),
        });
        it.propose(home, Change::txn_step(commit), "txn").await;
        it.back_up(0).await;
        it.write_point(&mut writer).await;

        for is_base_only in [true, false] {
            assert_eq!(it.restored(is_base_only).await, ["h/a=2,3,4,txn"]);
        }
    });
}
