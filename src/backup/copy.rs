//! Single-node backups ("copies"): checkpoints of all of a node's shards in one directory, with a
//! manifest that lists every file and its checksum.
//!
//! A copy is taken while the node runs. It is consistent within each shard, but not across shards.
//! It appears under its name only once it is complete, verified and synced. A node with the same
//! engine and shard count can restore it into an empty data directory.
//!
//! A copy shares no file with a node. LSM checkpoints use hard links, so that the shards are
//! captured within a short time, and `unshare` then replaces the links with copies. A copy fails if
//! it would come close to the node's disk reserve.
//!
//! On an encrypting node, all files of a copy, including its manifest, have the active key. The
//! manifest's sizes and checksums describe the encrypted files.
//!
//! # On disk
//!
//! The engine's checkpoint of shard N is in `NAME/shard-N/...`. An unsplit cluster has one
//! shard, 0. `NAME/backup.json` is written last, as one JSON object:
//!
//! | field | contents |
//! |---|---|
//! | `magic`, `version` | `"kvstore-backup"`, `1` |
//! | `node`, `engine`, `shards` | the source. The restoring node needs the same engine, and the same shard count unless it is 1 or there is a `generation` |
//! | `generation` | the generation of the shard ids, omitted if it is 0; release 0.4.0 rejects a backup that has it |
//! | `users` | the access document, omitted if it is the default; releases without access control reject a backup that has it |
//! | `key_groups` | the key group rule, omitted if there is none; releases without key groups reject a backup that has it |
//! | `has_leases` | `true`, or omitted; releases without leases reject a backup that has it |
//! | `has_indexes` | `true`, or omitted; releases without secondary indexes reject a backup that has it, because their writes would leave the index rows stale |
//! | `index_version` | the cluster version that the index rows need, omitted below 5; release 0.4.0 rejects a backup that has it |
//! | `index_catalog_version` | the cluster version that the index definitions need, omitted below 6; release 0.5.0 rejects a backup that has it |
//! | `has_key_history` | `true` if a shard has a history catalog, or omitted; release 0.5.0 rejects a backup that has it |
//! | `has_history_times` | `true` if such a catalog has clock epochs, or omitted; release 0.6.0 rejects a backup that has it |
//! | `has_quotas` | the same for a catalog of quotas, whose counters that release would leave stale |
//! | `etcd` | `true`, or omitted; releases without etcd mode reject a backup that has it |
//! | `files` | array of `{"path", "bytes", "crc32c"}`, sorted by path; paths are relative and use `/` |
//!
//! The object is followed by a line feed, its CRC-32C as eight hexadecimal digits, and a line feed.
//!
//! The admin service creates copies, and the command line verifies and restores them (`server`).

pub(crate) mod requirements;
mod unfinished;
mod unshare;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use kvstore_config::Engine;
use kvstore_core::access::Document;
use kvstore_core::cluster::{KeyGroups, ShardGroups};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_db::node::stored_layout::ReplicaProgress;
use kvstore_db::node::{Node, RESTORE};
use kvstore_db::raft::types::GroupId;
use kvstore_db::shard::Shard;
use kvstore_db::state_machine::indexes::rows::ShardCatalog;
use kvstore_db::state_machine::key_history::rows::read_catalog;
use kvstore_db::state_machine::{ChangeLogBounds, copied_leases, quotas};
use kvstore_encryption::{Inventory, Keyring};
use kvstore_storage::engine::{self, Checkpoint, StorageEngine};
use kvstore_storage::util::fs::{FileSystem, RealFileSystem, read_file, replace_file};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::unfinished::{UnfinishedCopy, foreign_entry};
pub use self::unfinished::{is_unfinished_copy, remove_unfinished_copies};
pub use self::unshare::unshare_files;
use super::manifest::{MAGIC, seal, unseal};
use super::target::{check_name, free_name, io_reason};

const VERSION: u32 = 1;
const MANIFEST: &str = "backup.json";

/// Maximum manifest size, enough for about half a million files. Larger manifests are corrupt.
const MANIFEST_BYTES_MAX: u64 = 64 << 20;

/// Allows only one backup at a time, because two backups with the same name would write into the
/// same directory.
static MAKING: Mutex<()> = Mutex::new(());

/// Bytes that are read at a time for a checksum.
const READ_BYTES: usize = 1 << 20;

/// A finished backup.
#[derive(Debug)]
pub struct CopySummary {
    /// The directory that holds the backup.
    pub path: PathBuf,
    /// The total size of the backup's files, in bytes.
    pub bytes: u64,
    /// The number of files.
    pub files: u32,
    /// The number of keys, as counted by the engines.
    pub keys: u64,
}

/// The contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are fields of a stored format")]
pub struct Manifest {
    magic: String,
    version: u32,
    /// The node that was backed up.
    pub node: String,
    /// The kind of storage engine that wrote the backup.
    pub engine: String,
    /// The number of shards in the backup.
    pub shards: u32,
    /// The cluster's roles, users and tokens, or `None` if they are the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Document>,
    /// The rule by which keys were assigned to the shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_groups: Option<KeyGroups>,
    /// The generation of the shard ids, if it is above 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) generation: Option<u32>,
    /// True if the shards may have leases or leased keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_leases: bool,
    /// True if the shards may have secondary indexes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_indexes: bool,
    /// The cluster version that the index rows need, if it is above 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) index_version: Option<u32>,
    /// Repeats an `index_version` above 5, because release 0.5.0 accepts any value in that field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    index_catalog_version: Option<u32>,
    /// True if a shard has ever had a history policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_key_history: bool,
    /// True if the key history has the formats of cluster version 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_history_times: bool,
    /// True if a shard has ever had a quota.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_quotas: bool,
    /// True if the cluster is in etcd mode.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) etcd: bool,
    files: Vec<BackupFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupFile {
    path: String,
    bytes: u64,
    crc32c: u32,
}

impl Manifest {
    /// Returns the total size of all files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Returns the number of files.
    pub fn files(&self) -> usize {
        self.files.len()
    }
}

/// Returns the directory of a shard within a backup, which is also the name of its engine.
pub fn shard_directory(shard: u32) -> String {
    format!("shard-{shard}")
}

/// True if the directory `path` has the manifest of a single-node backup.
pub fn is_copy(path: &Path) -> bool {
    path.join(MANIFEST).exists()
}

/// True if the directory `path` holds the copy of an encrypting node.
pub fn is_encrypted_copy(path: &Path) -> bool {
    check_plaintext(path).is_err()
}

fn check_plaintext(path: &Path) -> Result<(), String> {
    Inventory::scan(&RealFileSystem, &[path.join(MANIFEST)]).check_keys(&Keyring::default())
}

fn plain_file_system() -> Arc<dyn FileSystem> {
    Arc::new(RealFileSystem)
}

/// Creates a backup called `name` (default: the current time) in `directory`. It includes the
/// cluster's `users`, so that a restored node keeps its access control. Performs blocking I/O.
///
/// # Errors
///
/// INVALID_REQUEST if `name` is not a plain file name. FAILED_PRECONDITION if the name is taken or
/// `directory` is not writable. CORRUPTION if a restore would reject a file. Any checkpoint error.
pub fn create(
    directory: &Path,
    name: Option<String>,
    node: &str,
    engine: &str,
    shards: &[Shard],
    users: &Document,
) -> Result<CopySummary> {
    let fs = &plain_file_system();
    create_from(&CopySource { fs, local: None, node, engine, shards, users }, directory, name)
}

/// The data that a copy contains.
#[derive(Clone, Copy)]
pub struct CopySource<'a> {
    /// The file system through which the engines write.
    pub fs: &'a Arc<dyn FileSystem>,
    /// The running node, whose disk reserve the copy respects, and which repairs corrupt shards.
    pub local: Option<&'a Node>,
    /// The node's id.
    pub node: &'a str,
    /// The kind of storage engine.
    pub engine: &'a str,
    pub shards: &'a [Shard],
    pub users: &'a Document,
}

/// Like [`create`]. Also fails with DISK_FULL if the copy would come close to the disk reserve.
pub fn create_from(
    source: &CopySource<'_>,
    directory: &Path,
    name: Option<String>,
) -> Result<CopySummary> {
    name.as_deref().map_or(Ok(()), check_name)?;
    let _making = MAKING.lock();

    // Report an absolute path, because the client has a different working directory.
    let directory = &std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    let name =
        name.unwrap_or_else(|| free_name(SystemClock.now(), |name| directory.join(name).exists()));
    let path = directory.join(&name);
    if path.exists() {
        let message = format!("there is a backup {name:?} already");
        return Err(Error::new(Reason::FailedPrecondition, message));
    }

    remove_unfinished_copies(directory);
    let unfinished = UnfinishedCopy::path_of(directory, &name);
    if let Some(foreign) = foreign_entry(&unfinished) {
        let message = format!(
            "the backup would remove {}, which kvstore did not write; choose another name",
            foreign.display()
        );
        return Err(Error::new(Reason::FailedPrecondition, message));
    }
    let unfinished = UnfinishedCopy::create(unfinished).map_err(|it| unwritable(directory, &it))?;

    let made = write(source, &unfinished.path).inspect_err(|error| source.report(error))?;
    let failed = |error| failed("rename", &unfinished.path, error);
    RealFileSystem.rename(&unfinished.path, &path).map_err(failed)?;
    RealFileSystem.sync_dir(directory).map_err(failed)?;
    Ok(CopySummary { path, ..made })
}

impl CopySource<'_> {
    /// Makes the node verify its shards if `error` may come from one of their files.
    fn report(&self, error: &Error) {
        let is_suspect = matches!(error.kind(), Kind::Corruption | Kind::Internal);
        if let Some(local) = self.local.filter(|_| is_suspect) {
            local.corruption.suspect_corruption(&|group| group != GroupId::META);
        }
    }

    /// Writes the checkpoint of `shard` into the existing directory `parent`.
    fn checkpoint(&self, engine: &dyn StorageEngine, parent: &Path, shard: u32) -> Result<()> {
        let directory = parent.join(shard_directory(shard));
        let fits = |bytes| self.fits(parent, bytes);
        engine.checkpoint_within(&directory, &mut || {}, &fits).map_err(|error| match error {
            engine::Error::DiskFull { .. } => self.no_space(),
            error => error.into(),
        })
    }

    /// Replaces the hard links of the checkpoints in `directory` with copies.
    fn unshare(&self, directory: &Path) -> Result<()> {
        let copied = unshare_files(directory, &|bytes| self.fits(directory, bytes));
        copied.map_err(|error| match io_reason(&error) {
            Reason::DiskFull => self.no_space(),
            _ => failed("copy the tables in", directory, error),
        })
    }

    fn fits(&self, directory: &Path, bytes: u64) -> bool {
        self.local.is_none_or(|it| it.settings().room.reserve_guard().admits_bulk(directory, bytes))
    }

    fn no_space(&self) -> Error {
        let floor = self.local.map_or(0, |it| it.settings().room.reserve_guard().bulk_floor());
        let message = format!(
            "no copy was created, because it must leave {floor} bytes free for writes (see kvstore.storage.disk-free-min), and needs as much space as the node's data; free disk space, or set kvstore.backup.dir to another volume"
        );
        Error::new(Reason::DiskFull, message)
    }
}

fn unwritable(directory: &Path, error: &io::Error) -> Error {
    let message = format!(
        "cannot write to the backup directory {}: {}; set kvstore.backup.dir to a directory that the node may write to",
        directory.display(),
        super::target::describe_io(error)
    );
    Error::new(Reason::FailedPrecondition, message)
}

/// Rejects the backup unless all shards are on this node, because a restore would lose the data of
/// the other shards.
fn check_all_here(shards: &[Shard]) -> Result<()> {
    let here: Vec<_> = shards
        .iter()
        .filter(|shard| shard.is_here())
        .map(|shard| shard.id().public_number().to_string())
        .collect();
    if here.len() == shards.len() {
        return Ok(());
    }
    let has = if here.is_empty() { "none".to_owned() } else { here.join(", ") };
    let message = format!(
        "a backup needs all {} shards of the cluster, and this node has {has} of them; run it on a node that has all shards, or give a directory or bucket: kvstore backup create PLACE",
        shards.len()
    );
    Err(Error::new(Reason::FailedPrecondition, message))
}

fn write(source: &CopySource<'_>, path: &Path) -> Result<CopySummary> {
    let CopySource { fs, node, engine, shards, users, .. } = *source;
    check_all_here(shards)?;
    let groups = shards.first().and_then(|shard| shard.route().current_groups());
    if groups.is_some_and(|groups| !groups.contains(shards[0].id())) {
        let message = "the cluster has just been split; start the backup again";
        return Err(Error::new(Reason::NotServing, message));
    }

    let (mut keys, mut has_leases) = (0, false);
    let mut index_version = None;
    let mut has_key_history = false;
    let mut has_history_times = false;
    let mut has_quotas = false;
    let mut etcd = false;
    for (number, shard) in (0..).zip(shards) {
        let engine = shard.engine()?;
        if ReplicaProgress::read(&*engine)?.lacks_rows(shard.id()) {
            let message = format!(
                "this node is still receiving shard {number} from a split or a restore; retry when that has finished"
            );
            return Err(Error::new(Reason::NotServing, message));
        }

        // Check before and after, because a lease or an index may be added or removed in between.
        has_leases |= copied_leases::has_leases(&*engine)?;
        index_version = index_version.max(version_of_indexes(&*engine)?);
        source.checkpoint(&*engine, path, number)?;
        has_leases |= copied_leases::has_leases(&*engine)?;
        index_version = index_version.max(version_of_indexes(&*engine)?);
        let history = read_catalog(&*engine)?;
        has_key_history |= history.is_some();
        has_history_times |= history.is_some_and(|catalog| catalog.needs_version_7());
        has_quotas |= quotas::rows::read_catalog(&*engine)?.is_some();
        etcd |= ChangeLogBounds::read(&*engine)?.is_some_and(|bounds| bounds.is_etcd());
        keys += super::key_count::count_keys(&*engine, shards.len());
    }

    source.unshare(path)?;

    let mut files = Vec::new();
    collect(path, "", &mut files)?;
    let manifest = Manifest {
        magic: MAGIC.to_owned(),
        version: VERSION,
        node: node.to_owned(),
        engine: engine.to_owned(),
        shards: u32::try_from(shards.len()).expect("the configuration allows few shards"),
        users: Some(users).filter(|users| **users != Document::default()).cloned(),
        key_groups: groups.and_then(|groups| groups.layout.key_groups),
        generation: groups.map(ShardGroups::generation).filter(|generation| *generation > 0),
        has_leases,
        has_indexes: index_version.is_some(),
        index_version: index_version.filter(|version| *version > 4),
        index_catalog_version: index_version.filter(|it| *it >= 6),
        has_key_history,
        has_history_times,
        has_quotas,
        etcd,
        files,
    };
    check_shards(fs, path, &manifest).map_err(|error| source_error(path, node, error))?;

    let text = serde_json::to_vec(&manifest)
        .map_err(|error| Error::new(Reason::Internal, error.to_string()))?;
    replace_file(&**fs, path, MANIFEST, &seal(text))
        .map_err(|error| failed("write", &path.join(MANIFEST), error))?;
    let count = u32::try_from(manifest.files()).unwrap_or(u32::MAX);
    Ok(CopySummary { path: path.to_owned(), bytes: manifest.bytes(), files: count, keys })
}

/// Verifies every checkpoint as a restore does. The manifest's checksums are not enough, because
/// they also match a file that was already corrupt when it was copied.
fn check_shards(fs: &Arc<dyn FileSystem>, path: &Path, manifest: &Manifest) -> engine::Result<()> {
    // A program that embeds the library may have its own engine, whose format is unknown here.
    if Engine::from_word(&manifest.engine).is_none() {
        return Ok(());
    }

    for shard in 0..manifest.shards {
        Checkpoint::open(fs, &manifest.engine, &path.join(shard_directory(shard)))?;
    }
    Ok(())
}

/// Describes corruption in the unfinished copy at `path`, which is about to be removed.
fn source_error(path: &Path, node: &str, error: engine::Error) -> Error {
    let engine::Error::Corruption { file, offset, detail } = error else { return error.into() };
    let message = format!(
        "no copy was created, because {} from {node} is corrupt at offset {offset}: {detail}; in a cluster, retry once `kvstore status` shows that the replica was replaced; on a single node, {RESTORE}",
        file.strip_prefix(path).unwrap_or(&file).display()
    );
    Error::new(Reason::Corruption, message)
}

/// Returns the cluster version that the shard's indexes need, or `None` if it has no index.
fn version_of_indexes(engine: &dyn engine::Reader) -> Result<Option<u32>> {
    let catalog = ShardCatalog::read(engine)?.unwrap_or_default();
    let of_rows = if catalog.needs_version_5() { 5 } else { 4 };
    let definitions = catalog.definitions().indexes.into_values();
    Ok(definitions.map(|it| it.format_version().max(of_rows)).max())
}

/// Lists the files under `directory/prefix` with their checksums, and syncs the directories.
fn collect(directory: &Path, prefix: &str, files: &mut Vec<BackupFile>) -> Result<()> {
    let here = directory.join(prefix);
    let names = RealFileSystem.list(&here).map_err(|error| failed("list", &here, error))?;
    for name in names {
        let relative = if prefix.is_empty() { name } else { format!("{prefix}/{name}") };
        let path = directory.join(&relative);
        if path.is_dir() {
            collect(directory, &relative, files)?;
        } else {
            let (bytes, crc32c) = checksum(&path).map_err(|error| failed("read", &path, error))?;
            files.push(BackupFile { path: relative, bytes, crc32c });
        }
    }
    RealFileSystem.sync_dir(&here).map_err(|error| failed("sync", &here, error))
}

/// Reads the manifest of the backup in `path`, checks every file against it, and verifies the
/// checkpoints. Performs blocking I/O.
///
/// # Errors
///
/// CORRUPTION, naming the file, if a file is missing, corrupt or unlisted. FAILED_PRECONDITION if
/// `path` has no backup in a format that this release supports, or if the backup is encrypted.
pub fn verify(path: &Path) -> Result<Manifest> {
    check_plaintext(path).map_err(|cause| Error::new(Reason::FailedPrecondition, cause))?;
    verify_copy(&plain_file_system(), path)
}

/// Like [`verify`], but reads through `fs`, which must have the backup's key.
pub fn verify_copy(fs: &Arc<dyn FileSystem>, path: &Path) -> Result<Manifest> {
    let manifest = read_manifest(&**fs, path)?;
    check_paths(&manifest).map_err(|detail| damaged(&path.join(MANIFEST), detail))?;
    let mut found = BTreeSet::new();
    list_plain_files(path, "", &mut found)?;
    found.remove(MANIFEST);
    for file in &manifest.files {
        check_file(&path.join(&file.path), found.remove(&file.path), file)?;
    }
    if let Some(stray) = found.first() {
        return Err(damaged(&path.join(stray), "the file is not listed in the backup's manifest"));
    }

    check_shards(fs, path, &manifest)?;
    Ok(manifest)
}

/// Validates the manifest's file list without accessing the disk.
fn check_paths(manifest: &Manifest) -> Result<(), String> {
    let mut listed = BTreeSet::new();
    let mut shards = BTreeSet::new();
    for BackupFile { path, .. } in &manifest.files {
        let plain = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
        let Some((directory, _)) = path.split_once('/').filter(|_| plain) else {
            return Err(format!("the path {path:?} is outside the backup's shard directories"));
        };
        if !listed.insert(path) {
            return Err(format!("the path {path:?} is listed twice"));
        }
        shards.insert(directory);
    }

    // Compare the counts first, so that a huge shard count cannot cause a long loop.
    let all = shards.len() == manifest.shards as usize
        && (0..manifest.shards).all(|shard| shards.contains(shard_directory(shard).as_str()));
    if all {
        return Ok(());
    }

    let found: Vec<_> = shards.into_iter().collect();
    Err(format!(
        "the manifest lists files in directories {}, which do not match its {} shards",
        found.join(", "),
        manifest.shards
    ))
}

/// Finds the files below `directory/prefix`. Refuses links and other special files, which may lead
/// out of the backup.
fn list_plain_files(directory: &Path, prefix: &str, found: &mut BTreeSet<String>) -> Result<()> {
    let here = directory.join(prefix);
    let names = RealFileSystem.list(&here).map_err(|error| failed("list", &here, error))?;
    for name in names {
        let relative = if prefix.is_empty() { name } else { format!("{prefix}/{name}") };
        let path = directory.join(&relative);
        let kind = fs::symlink_metadata(&path).map_err(|error| failed("read", &path, error))?;
        if kind.is_dir() {
            list_plain_files(directory, &relative, found)?;
        } else if kind.is_file() {
            found.insert(relative);
        } else {
            return Err(damaged(&path, "the path is neither a file nor a directory"));
        }
    }
    Ok(())
}

fn check_file(path: &Path, is_there: bool, listed: &BackupFile) -> Result<()> {
    if !is_there {
        return Err(damaged(path, "the file is missing"));
    }
    let (bytes, crc32c) = checksum(path).map_err(|error| failed("read", path, error))?;
    if (bytes, crc32c) == (listed.bytes, listed.crc32c) {
        return Ok(());
    }
    let detail = format!(
        "the file has {bytes} bytes and checksum {crc32c:08x}; the backup was made with {} bytes and checksum {:08x}",
        listed.bytes, listed.crc32c
    );
    Err(damaged(path, detail))
}

fn read_manifest(fs: &dyn FileSystem, path: &Path) -> Result<Manifest> {
    let file = path.join(MANIFEST);
    let content = read_file(fs, &file, MANIFEST_BYTES_MAX).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            let message = format!("{} is not a backup: it has no {MANIFEST}", path.display());
            Error::new(Reason::FailedPrecondition, message)
        }
        _ => failed("read", &file, error),
    })?;

    let json = unseal(&content).map_err(|damage| damaged(&file, damage))?;
    let manifest: Manifest = serde_json::from_slice(json).map_err(|error| {
        Error::new(
            Reason::FailedPrecondition,
            format!("{} has an unsupported format: {error}", file.display()),
        )
    })?;

    if manifest.magic != MAGIC || manifest.version != VERSION {
        let message = format!(
            "backup manifest {} has version {}; this release reads version {VERSION}",
            file.display(),
            manifest.version
        );
        return Err(Error::new(Reason::FailedPrecondition, message));
    }
    Ok(manifest)
}

fn checksum(path: &Path) -> io::Result<(u64, u32)> {
    let mut file = fs::File::open(path)?;
    let mut buffer = vec![0; READ_BYTES];
    let (mut bytes, mut crc) = (0, 0);
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            return Ok((bytes, crc));
        }
        bytes += read as u64;
        crc = crc32c::crc32c_append(crc, &buffer[..read]);
    }
}

fn failed(operation: &'static str, path: &Path, error: io::Error) -> Error {
    engine::Error::io(operation, path, error).into()
}

fn damaged(file: &Path, detail: impl Into<String>) -> Error {
    engine::Error::corruption(file, 0, detail).into()
}
