//! The users of restore points, so that a restore does not revive a revoked token.
//!
//! Every point has a digest of the users. Only a point whose users or base differ from those of its
//! predecessor has the document itself, which may be much larger than the changes of an interval.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::stream::{self, StreamExt as _};
use kvstore_core::access::Document;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::time::timeout_at;

use super::format::{PointManifest, PointName, corrupt, unless_corrupt};
use super::index::{PointIndex, RestoreTime};
use super::latest::DataVersion;
use super::overlay::MANIFEST_READS_MAX;
use super::snapshot::Reads;
use crate::target::BackupTarget;
use crate::{BackupManifest, list};

/// The cluster's roles, users and tokens in a restore point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PointUsers {
    /// The first half of the document's SHA-256, in hexadecimal.
    digest: String,
    /// `None` if a predecessor after the anchor has the document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    document: Option<Box<Document>>,
}

impl PointUsers {
    /// Reads the users linearizably.
    pub(super) async fn current(reads: &Reads) -> Result<Self> {
        let node = Arc::clone(reads.agent.node()?);
        let read = |_, deadline| async move {
            let timed_out = |_| Error::new(Reason::NoQuorum, "reading the users timed out");
            timeout_at(deadline, node.meta().confirm_users()).await.map_err(timed_out)??;

            let message = "the cluster's users cannot be read on this node";
            node.meta().users().ok_or_else(|| Error::new(Reason::NotServing, message))
        };
        let document = reads.run(0, read).await?;

        let hash: [u8; 32] = Sha256::digest(document.to_json()).into();
        let half = u128::from_be_bytes(*hash.first_chunk().expect("16 of 32 bytes"));
        let document = Some(Box::new(Arc::unwrap_or_clone(document)));
        Ok(Self { digest: format!("{half:032x}"), document })
    }

    pub(super) fn are_in(&self, point: &PointManifest) -> bool {
        point.users.as_ref().is_some_and(|users| users.digest == self.digest)
    }

    pub(super) fn omit_document(&mut self) {
        self.document = None;
    }
}

/// The newest readable users of a backed-up cluster.
pub struct LatestUsers {
    /// The roles, users and tokens.
    pub document: Document,
    /// False if the target may have newer users, because a later backup or the newest point is
    /// unreadable, or because the history is ambiguous.
    pub is_complete: bool,
}

/// Returns the newest users that `target` has of the cluster that `restored` belongs to. They show
/// which credentials were revoked after `restored`. `history` selects among copies of the cluster.
pub async fn latest_users(
    target: &BackupTarget,
    restored: &BackupManifest,
    history: Option<&str>,
) -> Result<LatestUsers> {
    let listings = list(target).await?;
    let mut newest = restored;
    let order = |backup: &BackupManifest| (DataVersion::of_backup(backup), backup.made_ms);
    for backup in listings.iter().filter_map(|listing| listing.contents.as_ref().ok()) {
        if backup.cluster == restored.cluster && order(backup) > order(newest) {
            newest = backup;
        }
    }

    // Buckets list whole seconds, so a later backup may seem to precede the start of the newest.
    let began = listings
        .iter()
        .filter(|it| it.contents.as_ref().is_ok_and(|backup| backup.made_ms == newest.made_ms))
        .map(|it| it.written)
        .fold(UNIX_EPOCH + Duration::from_millis(newest.made_ms), Ord::min);
    let of_backups = LatestUsers {
        document: newest.users.clone().unwrap_or_default(),
        is_complete: !listings.iter().any(|it| it.contents.is_err() && it.written >= began),
    };

    let index = PointIndex::of_cluster(target, restored.cluster).await?;
    if index.has_diverged() && history.is_none() {
        return Ok(LatestUsers { is_complete: false, ..of_backups });
    }
    let points = index.select_history(target, RestoreTime::Latest, history).await?;

    let of_point = async {
        let latest = points.latest(target, SystemClock.now().as_millis()).await?;
        // A backup does not record its history, so it may belong to another copy.
        match latest.filter(|point| history.is_some() || point.follows(newest)) {
            Some(point) => index.users_at(target, point.name()).await,
            None => Ok(None),
        }
    };
    Ok(match unless_corrupt(of_point.await)? {
        Some(Some(document)) => LatestUsers { document, ..of_backups },
        Some(None) => of_backups,
        None => LatestUsers { is_complete: false, ..of_backups },
    })
}

impl PointIndex {
    /// Returns the users at the point `name`, or `None` if a release before 0.7.0 wrote the point.
    ///
    /// # Errors
    ///
    /// CORRUPTION if the point that has the users is missing or corrupt.
    pub async fn users_at(
        &self,
        target: &BackupTarget,
        name: PointName,
    ) -> Result<Option<Document>> {
        let Some(users) = PointManifest::read(target, self.cluster, name).await?.users else {
            return Ok(None);
        };

        // The digest identifies the document, so a point of another branch may supply it too.
        let times = name.anchor_ms..=name.time_ms;
        let candidates = self.points.iter().rev().filter(|it| times.contains(&it.time_ms));
        let read = |name: &PointName| PointManifest::read(target, self.cluster, *name);
        let mut candidates = stream::iter(candidates).map(read).buffered(MANIFEST_READS_MAX);

        let mut failure = None;
        while let Some(candidate) = candidates.next().await {
            match candidate {
                Ok(point) if users.are_in(&point) => {
                    if let Some(document) = point.users.and_then(|users| users.document) {
                        return Ok(Some(*document));
                    }
                }
                Ok(_) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }

        let cause = "the earlier restore point that has its users is missing";
        Err(failure.unwrap_or_else(|| corrupt(target, &name.path(self.cluster), cause)))
    }
}
