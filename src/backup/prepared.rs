//! Lists, verifies and opens the backups in a target.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures::future::BoxFuture;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use kvstore_core::cluster::{IndexCatalog, QuotaCatalog};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::blocking::blocking;
use kvstore_encryption::scratch_file_system;
use kvstore_storage::engine::{self, Checkpoint, check_table, checkpoint_files};
use serde::Serialize;
use tempfile::TempDir;

use super::Progress;
use super::etcd_mode::is_in_etcd_mode;
use super::manifest::{BackupManifest, ManifestFile, ManifestShard, path_of, unseal};
use super::points::Overlay;
use super::target::{BackupTarget, Depth, Fault, StoredFile, check_name, scratch};

/// Maximum concurrent file downloads.
const FILES_MAX: usize = 4;

/// Maximum concurrent manifest reads.
const LISTS_MAX: usize = 16;

/// An open backup whose files are all present and fully verified.
#[derive(Debug)]
pub struct VerifiedBackup {
    /// The name of the backup.
    pub name: String,
    /// The manifest of the backup.
    pub contents: BackupManifest,
    /// The manifest's checksum, which identifies the backup.
    pub(super) checksum: u32,
    /// Each shard's checkpoint, in manifest order.
    pub(super) shards: Vec<Checkpoint>,
    /// The changes since the backup, if this is a restore point. `name`, and the start time, last
    /// version and key groups in `contents`, are then those of the point.
    pub(super) overlay: Option<Overlay>,
    /// The index catalog of a restore point. It has generation 0 for a backup.
    pub(super) point_indexes: IndexCatalog,
    /// The same for the catalog of quotas.
    pub(super) point_quotas: QuotaCatalog,
    /// The temporary directory that holds the backup's files while they are read.
    _files: TempDir,
}

/// One entry in the listing of a target.
#[derive(Debug)]
pub struct BackupListing {
    /// The name of the backup.
    pub name: String,
    /// The backup's manifest, or the error from reading the manifest.
    pub contents: Result<BackupManifest>,
    /// When the manifest was written, by the target's clock.
    pub written: SystemTime,
}

/// The result of [`check`].
#[derive(Debug, Default, Serialize)]
pub struct VerifyReport {
    /// The number of backups checked.
    pub backups: u64,
    /// The number of distinct files in the checked backups.
    pub files: u64,
    /// The total size of the distinct files, in bytes.
    pub bytes: u64,
    /// The missing and corrupt files.
    pub damage: Vec<CorruptFile>,
    /// The files that could not be read, and may be intact.
    pub unreadable: Vec<CorruptFile>,
}

/// A file that is missing, corrupt or unreadable.
#[derive(Debug, Serialize)]
pub struct CorruptFile {
    /// The file's path and what is wrong with it.
    pub what: String,
    /// The affected backups.
    pub backups: BTreeSet<String>,
}

/// Lists the backups in `place`, oldest first.
///
/// # Errors
///
/// If the target is unavailable.
pub async fn list(place: &BackupTarget) -> Result<Vec<BackupListing>> {
    let lists = place.list("backups").await?;
    let names = lists.into_iter().filter_map(|(path, file)| {
        let name = path.strip_prefix("backups/")?.strip_suffix(".json")?;
        (!name.contains('/')).then(|| (name.to_owned(), file))
    });
    let read = async |(name, file): (String, StoredFile)| {
        let contents = match read_manifest(place, &name).await {
            Err(error) if Fault::Outage.caused(&error) => return Err(error),
            contents => contents,
        };
        // A concurrent prune may have removed the backup since the listing.
        let is_pruned = contents.is_err() && matches!(place.read(&path_of(&name)).await, Ok(None));
        Ok((!is_pruned).then_some(BackupListing { name, contents, written: file.changed }))
    };
    let found: Vec<_> = stream::iter(names).map(read).buffered(LISTS_MAX).try_collect().await?;
    let mut found: Vec<_> = found.into_iter().flatten().collect();
    found.sort_by_key(|found| found.contents.as_ref().map_or(u64::MAX, |listed| listed.made_ms));
    Ok(found)
}

/// Reads only the manifest of the backup `name`.
pub async fn read_manifest(place: &BackupTarget, name: &str) -> Result<BackupManifest> {
    read(place, name).await.map(|(manifest, _)| manifest)
}

async fn read(place: &BackupTarget, name: &str) -> Result<(BackupManifest, u32)> {
    check_name(name)?;
    let path = path_of(name);
    let content = place.read(&path).await?.ok_or_else(|| {
        let message = format!("there is no backup {name:?}: {} is missing", place.show(&path));
        Error::new(Reason::FailedPrecondition, message)
    })?;
    let damaged = |cause: String| {
        let message = format!("{}: {cause}", place.show(&path));
        // A later release may have written a manifest whose checksum matches.
        match unseal(&content) {
            Ok(_) => Fault::Unsupported.error(message),
            Err(_) => Error::new(Reason::Corruption, message),
        }
    };
    let listed = BackupManifest::decode(&content).map_err(damaged)?;
    Ok((listed, crc32c::crc32c(&content)))
}

/// Returns the name of the newest backup in `place`.
///
/// # Errors
///
/// FAILED_PRECONDITION if there are no backups, or if they come from several clusters and the user
/// must choose one. CORRUPTION if a manifest is corrupt, because it may be the newest.
pub async fn newest(place: &BackupTarget) -> Result<String> {
    let mut found = list(place).await?;
    let clusters: BTreeSet<_> =
        found.iter().filter_map(|it| Some(it.contents.as_ref().ok()?.cluster)).collect();
    if clusters.len() > 1 {
        let message = format!(
            "{} has backups of {} clusters; add `--newest --cluster ID` for a cluster's newest data, or specify a backup by name (see `kvstore backup list TARGET`)",
            place.show(""),
            clusters.len()
        );
        return Err(Error::new(Reason::FailedPrecondition, message));
    }
    let Some(BackupListing { name, contents, .. }) = found.pop() else {
        let message = format!("{} has no backups", place.show(""));
        return Err(Error::new(Reason::FailedPrecondition, message));
    };
    contents.map(|_| name)
}

/// Checks that all files of the backups exist with the right sizes. With `deep`, also verifies
/// their contents. A file shared by several backups is read only once.
///
/// # Errors
///
/// If the target is unavailable. Corrupt and unreadable files are returned in the report.
pub async fn check(
    place: &BackupTarget,
    names: &[String],
    deep: bool,
    progress: &dyn Progress,
) -> Result<VerifyReport> {
    let mut checked = VerifyReport { backups: names.len() as u64, ..VerifyReport::default() };
    let mut files: BTreeMap<String, (u64, Option<u64>, BTreeSet<String>)> = BTreeMap::new();
    let mut shards = Vec::new();
    for name in names {
        match read(place, name).await {
            Ok((contents, _)) => {
                for shard in &contents.shards {
                    for file in &shard.files {
                        let path = file.path(name, shard.shard);
                        let entry = files.entry(path).or_default();
                        (entry.0, entry.1) = (file.bytes, file.uid);
                        entry.2.insert(name.clone());
                    }
                }
                shards.push((name, contents));
            }
            Err(error) => checked.note(error, [name.clone()].into())?,
        }
    }

    checked.files = files.len() as u64;
    checked.bytes = files.values().map(|(bytes, ..)| bytes).sum();
    progress.begin(checked.bytes);

    let mut there = place.list("tables").await?;
    there.extend(place.list("backups").await?);
    let mut broken = BTreeSet::new();
    for (path, (bytes, uid, backups)) in files {
        let result = match (there.get(&path).map(|found| found.bytes), uid) {
            (None, _) => Err(corrupt(place, &path, "the file is missing")),
            (Some(found), _) if found != bytes => {
                Err(corrupt(place, &path, &format!("the file has {found} bytes, not {bytes}")))
            }
            (_, Some(uid)) if deep => check_file(place, &path, uid).await,
            _ => Ok(()),
        };
        progress.advance(bytes);
        if let Err(error) = result {
            checked.note(error, backups)?;
            broken.insert(path);
        }
    }

    for (name, contents) in shards.iter().filter(|_| deep) {
        for shard in &contents.shards {
            let is_broken =
                shard.files.iter().any(|it| broken.contains(&it.path(name, shard.shard)));
            if !is_broken && let Err(error) = check_shard(place, name, contents, shard).await {
                checked.note(error, [(*name).clone()].into())?;
            }
        }
    }

    // A concurrent prune removes a manifest before its files, which are then not missing.
    if !checked.damage.is_empty() {
        let manifests = place.list_to("backups", Depth::Shallow).await?;
        checked.damage.retain_mut(|file| {
            file.backups.retain(|name| manifests.contains_key(&path_of(name)));
            !file.backups.is_empty()
        });
    }
    Ok(checked)
}

impl VerifyReport {
    /// Records a file that `backups` need. Returns an outage instead, because it affects every file.
    pub(super) fn note(&mut self, error: Error, backups: BTreeSet<String>) -> Result<()> {
        if Fault::Outage.caused(&error) {
            return Err(error);
        }

        let is_corrupt = error.reason() == Reason::Corruption;
        let files = if is_corrupt { &mut self.damage } else { &mut self.unreadable };
        files.push(CorruptFile { what: error.message().to_owned(), backups });
        Ok(())
    }
}

fn corrupt(place: &BackupTarget, path: &str, cause: &str) -> Error {
    Error::new(Reason::Corruption, format!("{}: {cause}", place.show(path)))
}

/// Verifies the contents of an SSTable.
pub(super) async fn check_file(place: &BackupTarget, path: &str, uid: u64) -> Result<()> {
    let files = scratch()?;
    let file = files.path().join("table");
    place.fetch(path, &file).await?;

    blocking(|| check_table(&*scratch_file_system(), &file, uid)).map_err(|error| match error {
        engine::Error::Corruption { offset, detail, .. } => {
            corrupt(place, path, &format!("at offset {offset}: {detail}"))
        }
        other => {
            let message = format!("cannot verify {}: {other}", place.show(path));
            Error::new(Reason::FailedPrecondition, message)
        }
    })
}

/// Verifies a file that belongs to only one backup: a checkpoint's list of SSTables, or a dump of a
/// shard.
async fn check_shard(
    place: &BackupTarget,
    name: &str,
    contents: &BackupManifest,
    shard: &ManifestShard,
) -> Result<()> {
    let files = scratch()?;
    if shard.files.iter().all(|file| file.uid.is_none()) {
        return open(place, name, contents, shard, files.path()).await.map(drop);
    }
    for file in shard.files.iter().filter(|file| file.uid.is_none()) {
        place.fetch(&file.path(name, shard.shard), &files.path().join(&file.name)).await?;
    }
    // Verify the checkpoint file by parsing its list of SSTable names and unique ids.
    checkpoint_files(&*scratch_file_system(), files.path())
        .map(drop)
        .map_err(|error| in_place(place, name, shard, error))
}

/// Fetches a shard's files into `directory` under their original names, and opens the checkpoint.
fn open<'a>(
    place: &'a BackupTarget,
    name: &'a str,
    contents: &'a BackupManifest,
    shard: &'a ManifestShard,
    directory: &'a Path,
) -> BoxFuture<'a, Result<Checkpoint>> {
    Box::pin(async move {
        let fetch = async |file: &ManifestFile| {
            place.fetch(&file.path(name, shard.shard), &directory.join(&file.name)).await
        };
        let fetched = stream::iter(&shard.files).map(fetch).buffer_unordered(FILES_MAX);
        fetched.try_collect::<()>().await?;
        let fs = scratch_file_system();
        blocking(|| Checkpoint::open(&fs, &contents.engine, directory))
            .map_err(|error| in_place(place, name, shard, error))
    })
}

/// Rewrites a corruption error to name the file in the target instead of its temporary copy.
fn in_place(
    place: &BackupTarget,
    name: &str,
    shard: &ManifestShard,
    error: engine::Error,
) -> Error {
    let engine::Error::Corruption { file, offset, detail } = error else { return error.into() };
    let known = shard.files.iter().find(|known| file.ends_with(&known.name));
    let file =
        known.map_or(file, |known| PathBuf::from(place.show(&known.path(name, shard.shard))));
    engine::Error::Corruption { file, offset, detail }.into()
}

impl VerifiedBackup {
    /// Wraps checkpoints that are already open, such as those on simulated disks.
    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn of_checkpoints(
        contents: BackupManifest,
        shards: Vec<Checkpoint>,
    ) -> Result<Self> {
        Ok(Self {
            name: String::new(),
            contents: contents.with_etcd_mode(is_in_etcd_mode(&shards)?),
            checksum: 0,
            shards,
            overlay: None,
            point_indexes: IndexCatalog::default(),
            point_quotas: QuotaCatalog::default(),
            _files: scratch()?,
        })
    }

    /// Opens the backup `name` and verifies all of its contents.
    ///
    /// # Errors
    ///
    /// CORRUPTION, naming the corrupt file.
    pub async fn open(place: &BackupTarget, name: &str, progress: &dyn Progress) -> Result<Self> {
        let (contents, checksum) = read(place, name).await?;
        let files = scratch()?;
        progress.begin(contents.bytes());
        let mut shards = Vec::new();
        for shard in &contents.shards {
            let directory = files.path().join(shard.shard.to_string());
            std::fs::create_dir(&directory).map_err(|error| {
                let message = format!("cannot create {}: {error}", directory.display());
                Error::new(Reason::FailedPrecondition, message)
            })?;
            shards.push(open(place, name, &contents, shard, &directory).await?);
            progress.advance(shard.files.iter().map(|file| file.bytes).sum());
        }

        let contents = contents.with_etcd_mode(blocking(|| is_in_etcd_mode(&shards))?);
        Ok(Self {
            name: name.to_owned(),
            contents,
            checksum,
            shards,
            overlay: None,
            point_indexes: IndexCatalog::default(),
            point_quotas: QuotaCatalog::default(),
            _files: files,
        })
    }
}
