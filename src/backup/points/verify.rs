//! Checks the files of restore points. The backups on which they are based are checked separately.

use std::collections::BTreeSet;

use futures::stream::{self, StreamExt as _};
use kvstore_core::error::{Error, Result};

use super::format::{DATA, PointManifest, PointName, corrupt, format_time};
use super::index::PointIndex;
use super::overlay::MANIFEST_READS_MAX;
use crate::manifest::path_of;
use crate::target::{BackupTarget, Depth, Fault};
use crate::{Progress, VerifyReport};

/// Checks that every file that a restorable point needs exists with the right size, and with `deep`
/// also its contents. Adds the results to `report`, and returns the number of restorable points.
///
/// # Errors
///
/// If the target is unavailable.
pub async fn check_points(
    target: &BackupTarget,
    deep: bool,
    report: &mut VerifyReport,
    progress: &dyn Progress,
) -> Result<u64> {
    // List the points first, because their bases and segments are written before them.
    let indexes = PointIndex::list(target, None).await?;
    let backups = target.list_to("backups", Depth::Shallow).await?;
    let segments = target.list(DATA).await?;
    progress.begin(segments.values().map(|file| file.bytes).sum());

    let mut failures = Vec::new();
    let mut note = |point: PointName, error: Error| {
        if Fault::Outage.caused(&error) {
            return Err(error);
        }
        failures.push((point, error));
        Ok(())
    };

    for index in &indexes {
        let cluster = index.cluster;
        let retained = index.retained(None, u64::MAX);
        let needed = index.points.iter().filter(|point| retained.needs(**point));
        let read =
            async |name: &PointName| (*name, PointManifest::read(target, cluster, *name).await);

        let mut manifests = stream::iter(needed).map(read).buffered(MANIFEST_READS_MAX);
        while let Some((name, manifest)) = manifests.next().await {
            report.files += 1;
            let manifest = match manifest {
                Ok(manifest) => manifest,
                Err(error) => {
                    note(name, error)?;
                    continue;
                }
            };
            let missing = |path: &str| corrupt(target, path, "the file is missing");

            // The anchor of a point that is not restorable has been pruned, or is itself missing.
            let is_lost = |point: &PointName| {
                retained.needs(*point) && index.points.binary_search(point).is_err()
            };
            let anchor = manifest.base.as_ref().map(|base| base.anchor);
            for lost in [manifest.predecessor, anchor].iter().flatten().filter(|it| is_lost(it)) {
                note(name, missing(&lost.path(cluster)))?;
            }
            if let Some(path) = manifest.base.map(|base| path_of(&base.name))
                && index.restorable.binary_search(&name).is_ok()
                && !backups.contains_key(&path)
            {
                note(name, missing(&path))?;
            }

            for (number, segment) in manifest.segments.iter().enumerate() {
                let path = name.segment_path(cluster, number);
                // Reading a segment also produces the error for a wrong size.
                let has_size = segments.get(&path).is_some_and(|file| file.bytes == segment.bytes);
                if (deep || !has_size)
                    && let Err(error) = segment.read(target, &path).await
                {
                    note(name, error)?;
                }
                report.files += 1;
                report.bytes += segment.bytes;
                progress.advance(segment.bytes);
            }
        }
    }

    add_failures(target, failures, report).await?;
    Ok(indexes.iter().map(|index| index.restorable.len() as u64).sum())
}

/// Reports each failure once, unless a concurrent prune has removed its point or the point's anchor.
async fn add_failures(
    target: &BackupTarget,
    failures: Vec<(PointName, Error)>,
    report: &mut VerifyReport,
) -> Result<()> {
    if failures.is_empty() {
        return Ok(());
    }

    let mut needed = BTreeSet::new();
    for index in PointIndex::list(target, None).await? {
        let retained = index.retained(None, u64::MAX);
        needed.extend(index.points.iter().copied().filter(|point| retained.needs(*point)));
    }

    let mut reported = BTreeSet::new();
    for (point, error) in failures {
        if needed.contains(&point) && reported.insert(error.message().to_owned()) {
            let affected = format!("restore points from {}", format_time(point.time_ms));
            report.note(error, [affected].into())?;
        }
    }
    Ok(())
}
