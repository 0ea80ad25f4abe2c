//! Restores a local backup of a single node into an empty data directory.

use std::io;
use std::path::Path;

use kvstore_backup::{self as backup, Manifest, shard_directory};
use kvstore_config::{Config, Engine, NodeSettings};
use kvstore_core::access::{DOCUMENT_BYTES_MAX, Document};
use kvstore_core::cluster::ShardGroups;
use kvstore_core::types::GENERATION_STRIDE;
use kvstore_db::node::{CLOCKS, Downtime, count_age_as_downtime};
use kvstore_storage::engine;
use kvstore_storage::util::fs::{FileSystem, read_file, replace_file};
use kvstore_storage::util::time::{Clock as _, SystemClock};

use super::Error;
use super::encryption::open_sources;
use super::identity::Identity;
use super::populate::{self, DirectoryState};

/// The file in a data directory that holds the users of a restored backup. The first start
/// bootstraps the cluster with these users, and later starts do not need the file.
pub(super) const USERS: &str = "access.json";

/// Returns the initial users of a restored node, or `None` if none were restored.
pub(super) fn users(fs: &dyn FileSystem, directory: &Path) -> Result<Option<Document>, Error> {
    let path = directory.join(USERS);
    match read_file(fs, &path, DOCUMENT_BYTES_MAX as u64) {
        Ok(text) => Document::from_json(&text).map(Some).map_err(Error::Foreign),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::file("read", &path, error)),
    }
}

/// Writes to a data directory the users with which its node will bootstrap a cluster.
pub(super) fn write_users(
    fs: &dyn FileSystem,
    directory: &Path,
    users: &Document,
) -> Result<(), Error> {
    replace_file(fs, directory, USERS, users.to_json().as_bytes())
        .map_err(|error| Error::file("write", &directory.join(USERS), error))
}

/// Verifies the backup in `path` and restores it into the configured data directory, which must be
/// empty or missing. `age` says whether the time since the backup counts towards TTLs. Performs
/// blocking I/O.
///
/// # Errors
///
/// When the backup is corrupt, its engine, mode or shard count contradicts the settings, the
/// directory is not empty, or a write fails. A node refuses to start on a partially restored
/// directory, and the next restore clears it.
pub fn restore_node(
    path: &Path,
    settings: &NodeSettings,
    age: Downtime,
) -> Result<Manifest, Error> {
    let config = &settings.config;
    let fs = open_sources(settings, &[path.to_owned()])?;
    let manifest =
        backup::verify_copy(&fs, path).map_err(|error| Error::Foreign(error.to_string()))?;
    if config.etcd.enabled && !manifest.is_etcd_mode() {
        let message = "the backup is a copy of a node that was not in etcd mode, and a restore cannot change the mode; remove --etcd (kvstore.etcd.enabled)";
        return Err(Error::Foreign(message.to_owned()));
    }

    let directory = &config.storage.data_dir;
    if config.cluster.is_set() {
        let message = "a single-node backup can only be restored into a standalone node; unset kvstore.cluster.members and kvstore.cluster.join";
        return Err(Error::Unsupported(message.to_owned()));
    }
    if Engine::from_word(&manifest.engine) != Some(config.storage.engine) {
        return Err(Error::Foreign(format!(
            "the backup was made by the engine {}; set kvstore.storage.engine: {}",
            manifest.engine, manifest.engine
        )));
    }

    let groups = restored_groups(&manifest, config)?;
    if populate::classify(&*fs, directory)? != DirectoryState::Free {
        return Err(Error::Foreign(format!(
            "{} is not empty; a backup must be restored into an empty data directory",
            directory.display()
        )));
    }

    let mut stamps = Vec::new();
    populate::fill(&fs, config, manifest.users.as_ref(), |environment, _| {
        let install = |shard| -> engine::Result<()> {
            let group = groups.id(shard).0;
            environment.install(&shard_directory(group), &path.join(shard_directory(shard)))?;
            stamps.push((group, environment.open(&shard_directory(group))?.clock()));
            Ok(())
        };
        (0..manifest.shards).try_for_each(install).map_err(|error| error.to_string())
    })?;
    // The engine has linked the backup's tables, so a flipped bit would corrupt the backup too.
    backup::copy::unshare_files(directory, &|_| true)
        .map_err(|error| Error::file("copy the backup's tables into", directory, error))?;

    let layout = Some(groups).filter(|it| it.generation() > 0 || it.layout.key_groups.is_some());
    let identity = Identity::restored(settings, layout, manifest.is_etcd_mode());
    if age == Downtime::Counted {
        let cluster = identity.single_node_cluster().cluster;
        count_age_as_downtime(&*fs, directory, cluster, &stamps, SystemClock.now())
            .map_err(|error| Error::file("write", &directory.join(CLOCKS), error))?;
    }

    // The identity comes last, because it lets a node start.
    identity.write(&*fs, directory)?;
    populate::finish(directory)?;
    Ok(manifest)
}

/// Returns the groups into which the backup's shards are restored.
fn restored_groups(manifest: &Manifest, config: &Config) -> Result<ShardGroups, Error> {
    let layout = manifest.layout();
    let configured = config.hash_ring.shards;

    match manifest.generation() {
        // The shards keep their ids, because prepared transactions refer to them.
        Some(generation) if (1..u32::MAX / GENERATION_STRIDE).contains(&generation) => {
            Ok(ShardGroups::of_generation(generation, layout))
        }
        Some(generation) => {
            Err(Error::Foreign(format!("the backup has the invalid generation {generation}")))
        }
        None if layout.shards == configured && !manifest.is_etcd_mode() => {
            Ok(ShardGroups::of_generation(0, layout))
        }
        // An unsplit shard can be split into any number of shards.
        None if layout.shards == 1 => Ok(ShardGroups::initial(configured)),
        None => Err(Error::Foreign(format!(
            "the backup has {0} shards; set kvstore.hash-ring.shards: {0}",
            layout.shards
        ))),
    }
}
