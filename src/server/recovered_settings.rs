//! Carries the cluster-wide settings from a recovery to the first start of the recovered node.
//!
//! The settings become part of the new cluster's initial state, so later starts never undo an
//! operator's changes. The status of the last backup is omitted, so a backup starts immediately.

use std::io;
use std::path::Path;

use kvstore_backup::SavedSettings;
use kvstore_core::cluster::{ClusterState, TransitionError};
use kvstore_storage::util::fs::{FileSystem, read_file, replace_file};
use serde::{Deserialize, Serialize};

use super::Error;

/// The JSON file in the data directory.
pub(super) const FILE: &str = "recovered-settings.json";

const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RecoveredSettings {
    settings: SavedSettings,
    split_postponed_seconds: u32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    automatic_factor: bool,
}

impl RecoveredSettings {
    fn apply_to(&self, state: &mut ClusterState) -> Result<(), TransitionError> {
        self.settings.apply_to(state)?;
        state.set_automatic_factor(self.automatic_factor);

        if self.split_postponed_seconds > 0 {
            state.postpone_split(self.split_postponed_seconds)?;
        }
        Ok(())
    }
}

/// Writes the settings of the `old` cluster to a data directory.
pub(super) fn write(
    fs: &dyn FileSystem,
    directory: &Path,
    old: &ClusterState,
) -> Result<(), Error> {
    let recovered = RecoveredSettings {
        settings: SavedSettings::from(old),
        split_postponed_seconds: old.split_postponement().seconds,
        automatic_factor: old.has_automatic_factor(),
    };

    let text = serde_json::to_vec(&recovered).expect("settings are serializable as JSON");
    replace_file(fs, directory, FILE, &text)
        .map_err(|error| Error::file("write", &directory.join(FILE), error))
}

/// Applies the settings that a recovery left in `directory`, if any, to a cluster's initial state.
pub(super) fn apply(
    fs: &dyn FileSystem,
    directory: &Path,
    state: &mut ClusterState,
) -> Result<(), Error> {
    let path = directory.join(FILE);
    let text = match read_file(fs, &path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        text => text.map_err(|error| Error::file("read", &path, error))?,
    };

    let invalid = |why: String| {
        Error::Foreign(format!(
            "cannot apply {}: {why}; to start without it, remove the file, and then check `kvstore cluster settings` and `kvstore backup schedule`",
            path.display()
        ))
    };
    let recovered: RecoveredSettings =
        serde_json::from_slice(&text).map_err(|error| invalid(error.to_string()))?;
    recovered.apply_to(state).map_err(|TransitionError(why)| invalid(why))
}
