//! The history of keys in a backup: reads its policies and rows, and checks the target of a restore.
//!
//! Records are sent without policy ids, because the target cluster assigns its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy, KeyPattern, KeyScope};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::blocking::blocking;
use kvstore_db::shard::export::UnfinishedVersions;
use kvstore_db::state_machine::key_history::rows::{
    CATALOG, END, HistoryRowKey, TIMELINE, Timeline, VERSION, decode_catalog, malformed,
};
use kvstore_net::proto::admin::{
    LoadHistoryPoliciesRequest, LoadedHistoryPolicy, LoadedHistoryRecord,
};
use kvstore_net::proto::v1::{self, ListHistoryPoliciesRequest};
use kvstore_net::{Client, Failure};
use kvstore_storage::engine::{Checkpoint, EntryRef, KeyRange};
use kvstore_storage::util::time::Timestamp;

use super::in_doubt::Decisions;
use super::manifest::ManifestShard;
use super::prepared::VerifiedBackup;
use super::{BackupError, Progress, etcd_mode_of};

/// Returns the backup's newest catalog, because a change may have reached only some shards. Blocks on
/// disk reads.
pub(super) fn catalog(prepared: &VerifiedBackup) -> Result<HistoryCatalog> {
    let mut catalogs = vec![HistoryCatalog::default(); prepared.shards.len()];
    for (catalog, rows) in catalogs.iter_mut().zip(&prepared.shards) {
        rows.read(KeyRange::new(&CATALOG, Some(&TIMELINE)), |entry: EntryRef<'_>| {
            *catalog = decode_catalog(entry.value).ok_or_else(malformed)?;
            Ok::<_, Error>(())
        })?;
    }
    if let Some(overlay) = &prepared.overlay {
        catalogs.extend(overlay.history_catalog()?);
    }

    // An inconsistent backup may have copied another shard before the end of its backfill.
    let mut newest = catalogs.iter().max_by_key(|it| it.generation).cloned().unwrap_or_default();
    for policy in newest.policies.iter_mut().filter(|_| !prepared.contents.consistent) {
        if !catalogs.iter().all(|it| it.get(policy.id).is_some_and(HistoryPolicy::is_ready)) {
            policy.complete_since = None;
        }
    }
    Ok(newest)
}

/// Returns the request that creates the policies of `catalog` for the restore `run`.
pub(super) fn load_request(catalog: &HistoryCatalog, run: u64) -> LoadHistoryPoliciesRequest {
    // A restore often follows a mistake, so lower limits that were still pending are dropped.
    let convert = |policy: &HistoryPolicy| {
        let mut loaded = LoadedHistoryPolicy::default();
        let name = if policy.scope.is_prefix() { &mut loaded.prefix } else { &mut loaded.pattern };
        policy.scope.as_str().clone_into(name);
        loaded.versions = policy.versions;
        loaded.keep_seconds = policy.keep_seconds;
        loaded.complete_since_ms =
            policy.complete_since.map(|time| catalog.times.to_millis(Timestamp::from_millis(time)));
        loaded
    };

    let mut request = LoadHistoryPoliciesRequest {
        run,
        policies: catalog.policies.iter().map(convert).collect(),
        ..Default::default()
    };
    if !catalog.times.is_empty() {
        let mut records = Vec::new();
        catalog.times.put(&mut records);
        request.time_records = records.into();
    }
    request
}

/// Calls `visit` once for each timeline, and for each version that a timeline lists.
pub(super) fn read(
    prepared: &VerifiedBackup,
    mut visit: impl FnMut(LoadedHistoryRecord) -> Result<()>,
) -> Result<()> {
    let catalog = catalog(prepared)?;
    if catalog.policies.is_empty() {
        return Ok(());
    }

    let decisions = Decisions::read(prepared)?;
    for (ManifestShard { shard, now_ms, .. }, rows) in
        prepared.contents.shards.iter().zip(&prepared.shards)
    {
        // A restore point has the keys that were locked in its base.
        let unfinished = match prepared.overlay {
            Some(_) => UnfinishedVersions::default(),
            None => decisions.unfinished_versions(*shard, rows)?,
        };

        read_shard(rows, &catalog, &unfinished, |name, row| {
            let Some(overlay) = &prepared.overlay else {
                return visit(record(name, row, *now_ms)?);
            };
            let Some(row) = overlay.inherited_history(name, row)? else { return Ok(()) };
            visit(record(name, row, overlay.clock_ms(*shard, key_of(name)?)?)?)
        })?;
    }

    let Some(overlay) = &prepared.overlay else { return Ok(()) };
    overlay.history(|name, row, shard| {
        if catalog.get(name.id).is_none() {
            return Ok(());
        }
        let clock_ms = shard.map_or(Ok(0), |shard| overlay.clock_ms(shard, key_of(name)?))?;
        visit(record(name, row, clock_ms)?)
    })
}

/// Visits the rows that a shard would have with `catalog`, after finishing its committed transactions.
fn read_shard(
    rows: &Checkpoint,
    catalog: &HistoryCatalog,
    unfinished: &UnfinishedVersions,
    mut visit: impl FnMut(HistoryRowKey<'_>, Bytes) -> Result<()>,
) -> Result<()> {
    let mut amended: BTreeMap<_, _> =
        unfinished.keys().map(|key| (key, Timeline::default())).collect();
    scan(rows, catalog, KeyRange::new(&TIMELINE, Some(&VERSION)), |name, row| {
        let Some(timeline) = amended.get_mut(key_of(name)?) else { return visit(name, row) };
        *timeline = Timeline::decode(&row).ok_or_else(malformed)?;
        Ok(())
    })?;

    for (key, timeline) in &mut amended {
        let Some(policy) = catalog.covering(key.as_bytes()) else { continue };
        let name = |version| HistoryRowKey { id: policy.id, key: key.as_bytes(), version };
        for (version, row) in unfinished.finish(key, timeline, policy) {
            visit(name(Some(version)), row.encode().into())?;
        }
        if !timeline.entries.is_empty() {
            visit(name(None), timeline.encode().into())?;
        }
    }

    scan(rows, catalog, KeyRange::new(&VERSION, Some(&END)), |name, row| {
        let oldest = amended.get(key_of(name)?).and_then(|timeline| timeline.entries.first());
        if name.version < oldest.map(|entry| entry.version) { Ok(()) } else { visit(name, row) }
    })
}

/// Visits the rows in `range` whose policies are in `catalog`.
fn scan(
    rows: &Checkpoint,
    catalog: &HistoryCatalog,
    range: KeyRange<'_>,
    mut visit: impl FnMut(HistoryRowKey<'_>, Bytes) -> Result<()>,
) -> Result<()> {
    rows.read(range, |entry: EntryRef<'_>| {
        let name = HistoryRowKey::decode(entry.key).ok_or_else(malformed)?;
        catalog.get(name.id).map_or(Ok(()), |_| visit(name, Bytes::copy_from_slice(entry.value)))
    })
}

fn key_of(name: HistoryRowKey<'_>) -> Result<&str> {
    std::str::from_utf8(name.key).map_err(|_| malformed())
}

fn record(name: HistoryRowKey<'_>, row: Bytes, clock_ms: u64) -> Result<LoadedHistoryRecord> {
    let mut record = LoadedHistoryRecord::default();
    key_of(name)?.clone_into(&mut record.key);
    record.record = row;
    match name.version {
        Some(version) => record.version = version.0,
        None => record.clock_ms = clock_ms,
    }
    Ok(record)
}

/// Returns the cluster's policies. A cluster that does not support key history has none.
pub(super) async fn policies_of(client: &Client) -> Result<Vec<v1::HistoryPolicy>, Failure> {
    match client.list_history_policies(ListHistoryPoliciesRequest::default()).await {
        Err(failure)
            if failure.is_unimplemented()
                || failure.reason == Reason::FailedPrecondition.as_str() =>
        {
            Ok(Vec::new())
        }
        response => Ok(response?.policies),
    }
}

/// Returns the backup's catalog, or an error if the cluster cannot keep their history. Warns about
/// the cluster's own policies that a restore replaces.
pub(super) async fn check_target(
    client: &Client,
    prepared: &VerifiedBackup,
    progress: &dyn Progress,
) -> Result<HistoryCatalog, BackupError> {
    let catalog = blocking(|| catalog(prepared))?;
    if catalog.policies.is_empty() {
        return Ok(catalog);
    }

    if etcd_mode_of(client).await?.enabled {
        let message = "the backup has the history of keys, which a cluster in etcd mode cannot store; use an ordinary cluster, or restore only the current values with --all";
        return Err(Error::new(Reason::FailedPrecondition, message).into());
    }

    for own in policies_of(client).await? {
        let pattern = KeyPattern::new(&own.pattern, &own.delimiter).ok();
        let scope = pattern.map_or_else(|| own.prefix.as_str().into(), KeyScope::Pattern);
        let replaces = |it: &HistoryPolicy| {
            it.scope.overlaps(&scope)
                && (&it.scope, it.versions, it.keep_seconds)
                    != (&scope, own.versions, own.keep_seconds)
        };
        if catalog.policies.iter().any(replaces) {
            progress.warn(&format!(
                "a full restore replaces the cluster's history policy of {:?}, because it overlaps a policy of the backup",
                own.prefix
            ));
        }
    }
    Ok(catalog)
}

/// Creates the policies of `catalog` for the restore `run`, and returns their number. Idempotent.
pub(super) async fn recreate(
    client: &Client,
    run: u64,
    catalog: &HistoryCatalog,
) -> Result<u64, Failure> {
    if !catalog.policies.is_empty() {
        client.load_history_policies(load_request(catalog, run)).await?;
    }
    Ok(catalog.policies.len() as u64)
}
