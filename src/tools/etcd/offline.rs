//! A migration from a snapshot file, which is read in full before the cluster is changed.
//!
//! If etcd kept running after the snapshot, clients have seen later revisions. Reusing those would
//! make watches skip events and comparisons match the wrong values. The cluster therefore jumps to
//! a much later revision, unless the operator declares the snapshot final.

use std::path::Path;

use kvstore_core::command::etcd::Revision;
use kvstore_net::proto::etcd::etcdserverpb::LeaseTimeToLiveResponse;

use super::digest::SourceDigest;
use super::history::HistoryFilter;
use super::loader::Loader;
use super::protections::Observations;
use super::snapshot::SourceSnapshot;
use super::summary::{Omission, Summary};
use super::target::{Oversized, Target, left_closed};
use super::users::{AccessPlan, UserArgs};
use crate::error::{Error, Result};

/// A snapshot file that was checked against the cluster.
pub(super) struct OfflineMigration<'a> {
    target: &'a Target,
    snapshot: SourceSnapshot,
    is_final: bool,
    digest: SourceDigest,
    leases: Vec<LeaseTimeToLiveResponse>,
    access: AccessPlan,
    summary: Summary,
}

impl<'a> OfflineMigration<'a> {
    /// Reads the file, and calls `report` for each key that `target` would reject.
    pub(super) async fn prepare(
        path: &Path,
        is_final: bool,
        target: &'a Target,
        users: UserArgs,
        mut report: impl FnMut(Oversized) -> Result<()>,
    ) -> Result<Self> {
        let snapshot = SourceSnapshot::open(path).await?;
        if is_final {
            target.check_revision(snapshot.revision())?;
        }

        let mut summary = Summary { revision: snapshot.revision(), ..Summary::default() };
        let mut digest = SourceDigest::default();
        let mut leases = snapshot.leases()?;
        for record in snapshot.keys().await? {
            let record = record?;
            target.oversized(&record).map_or(Ok(()), &mut report)?;
            digest.add(&record);
            summary.keys += 1;

            if record.lease != 0 {
                leases.entry(record.lease).or_insert_with(|| endless_lease(record.lease));
            }
        }
        let leases: Vec<_> = leases.into_values().collect();
        summary.leases = leases.len() as u64;
        summary.omitted.extend(leases.iter().filter_map(Omission::of_lease));

        if !snapshot.has_checksum() {
            summary.omitted.push(Omission::new(
                "writes that are only in etcd's write-ahead log",
                "the file is a member's database, which also lacks a checksum; prefer `etcdctl snapshot save`",
            ));
        }
        if !is_final {
            summary.omitted.push(Omission::new(
                "the history",
                "clients may have seen later revisions than the file, so the revision jumps ahead and watches are cancelled as compacted; if no write followed the snapshot, use --final",
            ));
        }

        let source = snapshot.access()?;
        summary.protections = Observations::of_file(source.is_enabled).compare(target);

        let access = AccessPlan::new(&source, target, users).await?;
        access.describe(&mut summary);
        Ok(Self { target, snapshot, is_final, digest, leases, access, summary })
    }

    pub(super) fn dry_run(mut self) -> Result<Summary> {
        if self.is_final {
            self.summary.omitted.extend(self.snapshot.check_history(self.target)?);
        }
        Ok(self.summary)
    }

    pub(super) async fn migrate(mut self) -> Result<Summary> {
        let base = if self.is_final { self.snapshot.base() } else { Revision::MAX };
        let mut loader = Loader::begin(self.target, HistoryFilter::new(self.target, base)).await?;
        self.load(&mut loader).await.map_err(|error| left_closed(&error))?;
        self.summary.omitted.extend(loader.omission());

        loader.finish(self.summary.revision, !self.is_final).await?;
        Ok(self.summary)
    }

    async fn load(&self, loader: &mut Loader<'_>) -> Result<()> {
        self.snapshot.load(loader).await?;
        loader.catch_up().await?;
        self.access.apply(self.target.client()).await?;
        loader.put_leases(&self.leases).await?;

        let verified = loader.verify(self.summary.revision, self.summary.keys).await?;
        let difference = match verified.difference.as_str() {
            "" if verified.digest == Some(self.digest.sum()) => return Ok(()),
            "" => "the checksums of the keys and values do not match",
            difference => difference,
        };
        Err(Error::Failed(format!("the copy differs from the snapshot: {difference}")))
    }
}

/// Replaces a lease that the snapshot lacks, because etcd would keep its keys forever.
fn endless_lease(id: i64) -> LeaseTimeToLiveResponse {
    LeaseTimeToLiveResponse { id, ttl: i64::MAX, granted_ttl: i64::MAX, ..Default::default() }
}
