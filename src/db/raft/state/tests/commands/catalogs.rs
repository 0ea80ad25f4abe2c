//! Generates the commands that maintain indexes, the change log, quotas and key history.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore_core::cluster::history_time::in_epoch;
use kvstore_core::cluster::{HistoryCatalog, IndexCatalog, IndexDefinition, KeyPattern};
use kvstore_core::command::{self, Backfill, KeyHistoryCommand, QuotaCommand, QuotaMark};
use kvstore_storage::util::time::Timestamp;
use rand::RngExt as _;

use super::{CommandKind, Generator, key};
use crate::state_machine::etcd::tests::EtcdGenerator;
use crate::state_machine::indexes::ShardIndex;
use crate::state_machine::key_history::tests::policy;
use crate::state_machine::quotas;

impl Generator {
    /// Returns a catalog with some of three indexes. It may be outdated, or redefine an id.
    pub(super) fn catalog(&mut self) -> IndexCatalog {
        let mut indexes = BTreeMap::new();
        for id in 1..=3 {
            let fields =
                [&[""][..], &["/n", ""]][usize::from(self.random.random_ratio(1, 8) != (id == 2))];
            let fields = match id {
                1 if self.indexes.needs_version_5() => &["nocase(each(/tags))", "-/n"],
                _ => fields,
            };
            let fields: Vec<_> = fields.iter().map(ToString::to_string).collect();
            let prefix = if id == 3 { key(1).into_string() } else { String::new() };
            let definition = if id == 2 && self.indexes.needs_version_5() {
                let pattern = KeyPattern::new("*/a/", "").expect("valid");
                IndexDefinition::with_pattern("index", pattern, &fields).expect("valid")
            } else {
                IndexDefinition::new("index", &prefix, &fields, None).expect("valid")
            };
            if self.random.random_ratio(3, 4) {
                indexes.insert(id, Arc::new(definition));
            }
        }

        let generation =
            (self.indexes.generation + self.random.random_range(0..4)).saturating_sub(1);
        IndexCatalog { generation, indexes }
    }

    /// Returns the next step of a build. It lists all possible keys, and not only existing ones.
    pub(super) fn backfill(&mut self) -> Backfill {
        let building = self.indexes.indexes.iter().find(|index| !index.is_backfilled());
        let id = building.map_or(1, |index| index.id);
        let cursor = building.and_then(|index| index.cursor.clone()).unwrap_or_default();

        let mut keys: Vec<_> = (0..self.workload.keys).map(key).collect();
        keys.extend(EtcdGenerator::all_keys().filter(|_| self.workload.is_etcd));
        keys.retain(|key| key.as_bytes() >= &cursor[..]);
        keys.sort();
        keys.dedup();

        let count = self.random.random_range(1..=2 * self.workload.keys);
        let is_last = count >= keys.len();
        keys.truncate(count);
        let cursor = building.and_then(ShardIndex::step_cursor).unwrap_or_default();
        Backfill { id, cursor, keys, is_last }
    }

    /// In a small workload, the update that completes the expiry index omits no key.
    pub(super) fn change_log_update(&mut self) -> command::ChangeLogUpdate {
        let is_whole = self.random.random_ratio(3, 4);
        let expiring = if is_whole && self.workload.is_small() {
            (0..self.workload.keys).map(key).collect()
        } else {
            self.keys(8)
        };
        command::ChangeLogUpdate { from: self.random.random_range(0..100), expiring, is_whole }
    }

    /// Returns a command that may be outdated. Few tenants are full, so that most writes succeed.
    pub(super) fn quota_command(&mut self, kind: CommandKind) -> QuotaCommand {
        let mut limits =
            vec![("", u64::MAX, 99), ("00", u64::MAX, 6), ("001", 300, 9), ("a", 9, 2)];
        limits.retain(|_| self.random.random_ratio(3, 5));
        let lag = u64::from(self.random.random_ratio(1, 5));

        match kind {
            CommandKind::SetQuotas => {
                let generation = self.quotas.catalog.generation.max(5) + 1 - 2 * lag;
                QuotaCommand::SetCatalog(quotas::testing::catalog(generation, &limits))
            }
            CommandKind::Mark => {
                let mark = self.random.random_ratio(1, 2).then_some(QuotaMark {
                    keys: 2,
                    bytes: 300,
                    history_bytes: lag,
                });
                let marks = limits.iter().map(|limit| (limit.0.to_owned(), mark)).collect();
                QuotaCommand::Mark {
                    sequence: self.quotas.mark_sequence.saturating_sub(lag),
                    marks,
                }
            }
            _ => QuotaCommand::Recount(self.recount.take().unwrap_or_default()),
        }
    }

    pub(super) fn history_command(&mut self, kind: CommandKind) -> KeyHistoryCommand {
        match kind {
            CommandKind::SetPolicies => KeyHistoryCommand::SetCatalog(self.history_catalog()),
            CommandKind::Purge => KeyHistoryCommand::Purge { key: self.key() },
            CommandKind::PurgeKeys => {
                KeyHistoryCommand::PurgeKeys { keys: self.keys(8), removed_by: self.history_time() }
            }
            CommandKind::AdvanceClock => KeyHistoryCommand::AdvanceClock(self.history_time()),
            _ => KeyHistoryCommand::Reconcile {
                keys: self.keys(8),
                time: self.now,
                records_values: self.random.random(),
            },
        }
    }

    /// Returns the current time in one of two epochs.
    fn history_time(&mut self) -> Timestamp {
        in_epoch(self.random.random_range(1..3), self.now)
    }

    /// Returns a catalog that may be outdated, change a limit, or redefine an id.
    fn history_catalog(&mut self) -> HistoryCatalog {
        let versions = self.random.random_range(2..8);
        let policies = match self.random.random_range(0..8) {
            0 => Vec::new(),
            1 => vec![policy(2, "000", versions), policy(1, "001", versions)],
            _ => vec![policy(1, "00", versions)],
        };

        let generation = self.history_generation.max(3) + self.random.random_range(0..4) - 1;
        HistoryCatalog { generation, policies, ..HistoryCatalog::default() }
    }
}
