//! Selects an intact base for a restore point.
//!
//! The anchor of a base is itself a point with an earlier base. That backup and the segments since
//! its own anchor give the same keys, so it can replace a base that is corrupt or missing.

use kvstore_core::error::{Error, Reason, Result};

use super::format::{Base, PointManifest, PointName};
use super::index::PointIndex;
use crate::manifest::path_of;
use crate::target::Fault;
use crate::{BackupTarget, read_manifest};

/// Maximum number of bases that are tried, because each attempt may download a whole backup.
const ATTEMPTS_MAX: usize = 4;

/// The backup from which a point is restored.
#[derive(Debug)]
pub struct BaseChoice {
    pub(super) base: Base,
    /// What is wrong with the point's own base, if this is an earlier backup.
    pub corruption: Option<Error>,
}

impl BaseChoice {
    pub fn name(&self) -> &str {
        &self.base.name
    }
}

impl PointIndex {
    /// Returns the newest base of the point `name` whose manifest is intact.
    pub async fn base_of(&self, target: &BackupTarget, name: PointName) -> Result<BaseChoice> {
        let read = async |base: &Base| read_manifest(target, &base.name).await;
        let (choice, _) = self.read_intact_base(target, name, read).await?;
        Ok(choice)
    }

    /// Returns the name of the backup that the point `name` records as its base. The point has all
    /// data of that backup.
    pub async fn recorded_base(
        &self,
        target: &BackupTarget,
        name: PointName,
    ) -> Result<Option<String>> {
        Ok(PointManifest::read(target, self.cluster, name).await?.base.map(|base| base.name))
    }

    /// Calls `read` with the bases of the point `name`, newest first, until it finds no corruption.
    /// If no base is intact, returns the error of the newest.
    pub(super) async fn read_intact_base<T>(
        &self,
        target: &BackupTarget,
        name: PointName,
        read: impl AsyncFn(&Base) -> Result<T>,
    ) -> Result<(BaseChoice, T)> {
        let mut point = name;
        let mut corruption = None;

        for _ in 0..ATTEMPTS_MAX {
            // This also ends the search where a prune has removed the earlier segments.
            if self.restorable.binary_search(&point).is_err() {
                break;
            }
            let manifest = PointManifest::read(target, self.cluster, point).await?;
            let Some(base) = manifest.base else { break };

            let error = match read(&base).await {
                Ok(value) => return Ok((BaseChoice { base, corruption }, value)),
                Err(error) => error,
            };
            if !is_lost(target, &base, &error).await {
                return Err(error);
            }

            corruption.get_or_insert(error);
            point = base.anchor;
        }
        Err(corruption.unwrap_or_else(|| self.incomplete(target, name)))
    }
}

/// True if `error` shows that `base` is corrupt or missing, and not merely unreadable for now.
async fn is_lost(target: &BackupTarget, base: &Base, error: &Error) -> bool {
    if Fault::Outage.caused(error) {
        return false;
    }
    error.reason() == Reason::Corruption
        || matches!(target.read(&path_of(&base.name)).await, Ok(None))
}
