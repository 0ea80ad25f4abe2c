//! Scenarios in which the history of keys changes during the copy of a resharding.

use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy};
use kvstore_core::command::{Command, KeyHistoryCommand};
use kvstore_db::state_machine::key_history::rows::{read_timeline, read_version};

use super::*;

impl Scenario {
    /// Makes `id` the only policy of the sources. It keeps three versions of every key.
    async fn set_policy(&self, id: u64) {
        let policy =
            HistoryPolicy { versions: 3, keep_seconds: 3_600, ..HistoryPolicy::new(id, "".into()) };
        let catalog =
            HistoryCatalog { generation: id, policies: vec![policy], ..HistoryCatalog::default() };
        let command = Command::from(KeyHistoryCommand::SetCatalog(catalog));
        for group in group_ids(self.sources) {
            self.propose(group, command.change.clone(), None).await;
        }
    }

    async fn put_each(&self, keys: &str) {
        for (value, key) in (0..).zip(keys.split(' ')) {
            self.put(key, value).await;
        }
    }

    /// Returns the ages of the versions of `key` in the current layout, by their shard's clock.
    async fn ages(&self, id: u64, key: &str) -> Vec<Duration> {
        let (_, leader) = self.leader(owner(state(&self.cluster).current_groups(), key)).await;
        let engine = leader.state().engine();
        let entries = read_timeline(&*engine, id, key.as_bytes()).expect("reads").entries;
        for entry in &entries {
            read_version(&*engine, id, key.as_bytes(), entry.version)
                .expect("reads")
                .expect("a row");
        }
        entries.iter().map(|entry| leader.now().saturating_since(entry.clock)).collect()
    }
}

#[test]
fn resumed_copy_drops_the_versions_that_were_trimmed_or_purged_in_its_downtime() {
    let script = async |it: &Scenario| {
        it.set_policy(1).await;
        it.put_each("a a b b c c").await;
        begin(&it.cluster).await;

        // The targets have the three timelines, and the versions of the first two keys.
        it.crash(it.copy(7).await);
        it.put_each("a a c c").await;
        it.apply(Command::from(KeyHistoryCommand::Purge { key: access::key("b") }).change).await;

        let progress = it.finish().await?;
        for (key, versions) in [("a", 3), ("b", 1), ("c", 3)] {
            assert_eq!(it.ages(1, key).await.len(), versions, "{key}");
        }
        Ok::<_, BTreeSet<String>>((progress.restarts, progress.resumptions))
    };

    assert_eq!(run(1, 0, script), Ok((0, 1)));
}

#[test]
fn policy_can_be_replaced_during_the_copy_and_versions_keep_their_ages() {
    run(2, 0, async |it| {
        it.set_policy(1).await;
        it.put_each("a a a b b b").await;

        // The targets' clocks start from the wall clocks.
        (0..3).for_each(|node| it.cluster.clock(node).turn(86_400_000));
        begin(&it.cluster).await;
        it.copy(3).await;
        it.set_policy(2).await;
        it.put("a", 9).await;
        let written = Instant::now();

        assert_eq!(it.finish().await.expect("equal rows").restarts, 0);
        assert!(it.ages(1, "a").await.is_empty());
        let age = it.ages(2, "a").await[0];
        assert!(age.abs_diff(written.elapsed()) < Duration::from_secs(1), "{age:?}");
    });
}
