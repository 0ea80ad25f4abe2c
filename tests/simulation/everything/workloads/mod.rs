//! The workloads. Each one owns a key prefix, and checks the guarantees of some operations.
//!
//! To cover a new operation, implement [`Workload`] in a new file and add it to [`all`]. A new
//! unary request also needs one line in `client`.

mod activity;
mod backup_files;
mod backups;
mod bank;
mod batches;
mod causality;
mod consistency;
mod cordons;
mod counts;
mod delete_range;
pub(super) mod etcd;
mod events;
mod exactly_once;
mod expiry;
mod expiry_at_switch;
mod feeds;
mod fenced_lock;
mod field_adds;
mod full_disk;
mod indexes;
mod jobs;
mod key_groups;
mod key_history;
mod leader_moves;
mod leases;
mod ledger;
mod lists;
mod lock_queue;
mod logouts;
mod metadata;
mod one_shard;
mod pages;
mod past_bank;
mod patches;
mod per_shard_batches;
mod pipelines;
mod queries;
mod quotas;
mod registers;
pub(super) mod requests;
mod restore_points;
mod retries;
mod revocations;
mod sequences;
pub(super) mod sessions;
mod shrinking;
mod snapshots;
mod ttl_updates;
mod versions;
mod watch;

use futures::future::LocalBoxFuture;
use kvstore_core::cluster::Capability;

use super::Check;
use super::client::Client;
use super::run::has_key_groups;
use super::world::{Snapshot, World};

/// An asynchronous check.
pub(super) type Step<'a> = LocalBoxFuture<'a, Check>;

/// The load that a workload generates.
#[derive(Clone, Copy)]
pub(super) struct Profile {
    /// Number of concurrent clients.
    pub(super) clients: u32,
    /// Longest pause of a client between two steps, in milliseconds.
    pub(super) think_ms: u64,
    /// Events that must be [counted](World::count) in every run. A run fails if any never occurs.
    pub(super) required: &'static [&'static str],
}

/// Generates load for some operations and checks their guarantees.
pub(super) trait Workload {
    fn profile(&self) -> Profile;

    /// The capability that the workload needs. Its clients start once the cluster has it.
    fn capability(&self) -> Option<Capability> {
        None
    }

    /// Runs a few operations. Each client calls this repeatedly.
    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a>;

    /// Checks the workload's keys in a snapshot or backup of all keys.
    fn check_snapshot(&self, _: &World, _: &Snapshot) -> Check {
        Ok(())
    }

    /// Runs the final checks, after all faults and clients have stopped.
    fn finish<'a>(&'a self, _: &'a Client<'_>) -> Step<'a> {
        Box::pin(async { Ok(()) })
    }

    /// Checks a new cluster into which a backup with the given contents was restored.
    fn check_restored<'a>(&'a self, _: &'a Client<'_>, _: &'a Snapshot) -> Step<'a> {
        Box::pin(async { Ok(()) })
    }
}

/// Returns all workloads, in the order of their final checks.
pub(super) fn all(seed: u64) -> Vec<Box<dyn Workload>> {
    let mut workloads: Vec<Box<dyn Workload>> = vec![
        Box::new(indexes::Indexes::default()),
        Box::new(sessions::Sessions { clients: 1 }),
        Box::new(one_shard::OneShard),
        Box::new(pages::Pages),
    ];
    workloads.extend(without_indexes(seed));

    let clients = u32::from(seed % 4 == 3 && !kvstore_db::injected_bugs::is_any());
    workloads.push(Box::new(revocations::Revocations::new(clients)));
    if !kvstore_db::injected_bugs::is_any() {
        workloads.push(Box::new(key_history::KeyHistory::new(2, 1_500)));
        workloads.push(Box::new(past_bank::PastBank::new(3, 1_500)));
        workloads.push(Box::new(quotas::Quotas::default()));
        workloads.push(Box::new(shrinking::Shrinking::default()));
        workloads.push(Box::new(activity::Activity));
        workloads.push(Box::new(pipelines::Pipelines));
        workloads.push(Box::new(logouts::Logouts::default()));
        workloads.push(Box::new(ledger::Ledger::new(3_000)));
        workloads.push(Box::new(field_adds::FieldAdds));
        workloads.push(Box::new(lock_queue::LockQueue));
        workloads.push(Box::new(sequences::Sequences));
        workloads.push(Box::new(jobs::Jobs { think_ms: 3_000 }));
        workloads.insert(0, Box::new(feeds::Feeds::new(2_000)));
    }
    workloads
}

/// Returns [`all`] workloads, and those that check what only several sources can break.
pub(super) fn of_resharding(seed: u64) -> Vec<Box<dyn Workload>> {
    let mut workloads: Vec<Box<dyn Workload>> = vec![
        Box::new(per_shard_batches::PerShardBatches::default()),
        Box::new(versions::Versions::new(2)),
        Box::new(expiry_at_switch::ExpiryAtSwitch { clients: 3 }),
    ];
    workloads.extend(all(seed));
    workloads
}

/// Returns the workloads for which the seeds in `injected_bugs` were chosen. Another workload would
/// change the random numbers of every run.
pub(super) fn without_indexes(seed: u64) -> Vec<Box<dyn Workload>> {
    // Workloads that pause or reject writes, or only use the meta group, have a client in one of
    // four runs, so that the other runs keep their write load. Their final checks always run.
    let clients = u32::from(seed % 4 == 3);
    vec![
        Box::new(registers::Registers),
        Box::new(lists::ListAppend::default()),
        Box::new(bank::Bank),
        Box::new(causality::Causality::new(2_000)),
        Box::new(batches::Batches::default()),
        Box::new(retries::Retries::default()),
        Box::new(delete_range::DeleteRange),
        Box::new(ttl_updates::TtlUpdates::default()),
        Box::new(expiry::Expiry::default()),
        Box::new(leases::Leases::default()),
        Box::new(fenced_lock::FencedLock),
        Box::new(patches::Patches::default()),
        Box::new(queries::Queries::default()),
        Box::new(snapshots::Snapshots),
        Box::new(watch::Watch::default()),
        Box::new(key_groups::KeyGroups { clients: u32::from(has_key_groups(seed)) }),
        Box::new(counts::Counts),
        Box::new(restore_points::RestorePoints::new(u32::from(seed % 2 == 1), 1_500)),
        Box::new(backups::Backups::default()),
        Box::new(consistency::ConsistencyChecks),
        Box::new(cordons::Cordons { clients }),
        Box::new(events::Events::new(u32::from(seed % 2 == 1))),
        Box::new(metadata::Metadata { clients }),
        Box::new(backup_files::BackupFiles { clients }),
        Box::new(full_disk::FullDisk::new(clients)),
    ]
}

/// Returns the lease workloads and those that observe their keys. A run with only these is cheaper,
/// and has a shorter log.
pub(super) fn of_leases() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(leases::Leases::default()),
        Box::new(fenced_lock::FencedLock),
        Box::new(watch::Watch::default()),
        Box::new(backups::Backups::default()),
    ]
}

/// Like [`of_leases`], for order and atomicity during frequent leader changes.
pub(super) fn of_order() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(sessions::Sessions { clients: 3 }),
        Box::new(one_shard::OneShard),
        Box::new(pages::Pages),
        Box::new(leader_moves::LeaderMoves),
    ]
}

/// Like [`of_leases`], for point-in-time reads.
pub(super) fn of_causality() -> Vec<Box<dyn Workload>> {
    vec![Box::new(causality::Causality::new(200))]
}

/// Like [`of_leases`], for atomic reads and the outcomes of batches.
pub(super) fn of_atomicity() -> Vec<Box<dyn Workload>> {
    vec![Box::new(bank::Bank), Box::new(batches::Batches::default())]
}

/// Like [`of_leases`], for whole transactions in scans and watches.
pub(super) fn of_ledger() -> Vec<Box<dyn Workload>> {
    vec![Box::new(ledger::Ledger::new(300))]
}

/// Like [`of_leases`], for sequenced request ids.
pub(super) fn of_sequences() -> Vec<Box<dyn Workload>> {
    vec![Box::new(sequences::Sequences)]
}

/// Like [`of_leases`], for feeds and queues.
pub(super) fn of_feeds_and_queues() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(feeds::Feeds::new(200)),
        Box::new(jobs::Jobs { think_ms: 600 }),
        Box::new(backups::Backups::default()),
    ]
}

/// Like [`of_leases`], for expiry.
pub(super) fn of_expiry() -> Vec<Box<dyn Workload>> {
    vec![Box::new(expiry::Expiry::default())]
}

/// Like [`of_leases`], with so many expiring keys that some expire during each switch.
pub(super) fn of_expiry_at_switch() -> Vec<Box<dyn Workload>> {
    vec![Box::new(expiry_at_switch::ExpiryAtSwitch { clients: 100 })]
}

/// Like [`of_leases`], for key versions.
pub(super) fn of_versions() -> Vec<Box<dyn Workload>> {
    vec![Box::new(versions::Versions::new(6))]
}

/// Like [`of_leases`], for `per_shard` batches.
pub(super) fn of_per_shard_batches() -> Vec<Box<dyn Workload>> {
    vec![Box::new(per_shard_batches::PerShardBatches::default())]
}

/// Like [`of_leases`], for cross-shard transactions.
pub(super) fn of_transactions() -> Vec<Box<dyn Workload>> {
    let batches = || Box::new(batches::Batches::default());
    vec![Box::new(bank::Bank), batches(), batches(), batches(), batches()]
}

/// Like [`of_leases`], for TTL updates, patches and queries.
pub(super) fn of_documents() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(ttl_updates::TtlUpdates::default()),
        Box::new(patches::Patches::default()),
        Box::new(queries::Queries::default()),
        Box::new(watch::Watch::default()),
        Box::new(backups::Backups::default()),
    ]
}

/// Like [`of_leases`], for secondary indexes. The consistency check audits their rows.
pub(super) fn of_indexes() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(indexes::Indexes::default()),
        Box::new(consistency::ConsistencyChecks),
        Box::new(backups::Backups::default()),
    ]
}

/// Like [`of_leases`], for key history and everything that must copy or check it.
pub(super) fn of_key_history() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(key_history::KeyHistory::new(4, 400)),
        Box::new(consistency::ConsistencyChecks),
        Box::new(restore_points::RestorePoints::new(1, 1_500)),
        Box::new(backups::Backups::default()),
    ]
}

/// Like [`of_key_history`], for the states of past times.
pub(super) fn of_past_states() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(past_bank::PastBank::new(5, 400)),
        Box::new(consistency::ConsistencyChecks),
        Box::new(restore_points::RestorePoints::new(1, 1_500)),
        Box::new(backups::Backups::default()),
    ]
}

/// Like [`of_key_history`], for quotas.
pub(super) fn of_quotas() -> Vec<Box<dyn Workload>> {
    let mut workloads: Vec<Box<dyn Workload>> = vec![
        Box::new(quotas::Quotas::default()),
        Box::new(consistency::ConsistencyChecks),
        Box::new(backups::Backups::default()),
    ];
    if !kvstore_db::injected_bugs::is_any() {
        workloads.push(Box::new(shrinking::Shrinking::default()));
    }
    workloads
}

/// Like [`of_leases`], for watchers and restore points across reshardings.
pub(super) fn of_continuity() -> Vec<Box<dyn Workload>> {
    let mut workloads = of_restore_points();
    workloads.extend(of_watch_continuity());
    workloads
}

/// The part of [`of_continuity`] that checks watches and expiry.
pub(super) fn of_watch_continuity() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(watch::Watch::default()),
        Box::new(exactly_once::ExactlyOnce::default()),
        Box::new(expiry_at_switch::ExpiryAtSwitch { clients: 5 }),
    ]
}

/// Like [`of_leases`], for continuous backup under transfers, touches and leases.
pub(super) fn of_restore_points() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(bank::Bank),
        Box::new(ttl_updates::TtlUpdates::default()),
        Box::new(leases::Leases::default()),
        Box::new(restore_points::RestorePoints::new(2, 400)),
    ]
}
