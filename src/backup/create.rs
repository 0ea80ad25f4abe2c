//! Creates an incremental cluster backup: the nodes checkpoint all shards, and only the files that
//! the target lacks are transferred.
//!
//! The target's file listing is the only state reused from earlier runs. The manifest is written
//! last, and the SSTables are then listed again in case a concurrent prune deleted some.
//!
//! An interrupted run leaves its SSTables behind, and the next run reuses them. `scrub` verifies
//! reused SSTables, and `name_fence` separates concurrent runs that have the same name.
//!
//! If a node fails or has a corrupt SSTable, the backup starts over from a new cut, which uses other
//! replicas. Replacing only that shard's checkpoint would make the backup inconsistent.

mod name_fence;
mod scrub;

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join;
use futures::stream::StreamExt as _;
use kvstore_core::error::{Error, Reason};
use kvstore_core::types::ShardId;
use kvstore_db::node::RESTORE;
use kvstore_db::tasks::spawn_blocking;
use kvstore_encryption::scratch_file_system;
use kvstore_net::Client;
use kvstore_storage::engine::{self, Checkpoint, check_table, checkpoint_files};
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use tokio::task::JoinError;
use tokio::time::sleep;
use uuid::Uuid;

use self::name_fence::NameFence;
use self::scrub::scrub;
use super::agent::FileVerdict;
use super::claim::{Claim, ClaimKind};
use super::manifest::{BackupManifest, ManifestFile, path_of};
use super::ownership::{is_checkpoint_file, is_checkpoint_path};
use super::source::{Source, StartedBackup};
use super::target::{BackupTarget, StoredFile, check_name, free_name, io_reason};
use super::{BackupError, Progress};

/// Maximum concurrent file transfers.
const FILES_MAX: usize = 4;

/// The number of bytes written to a backup file between fsyncs. Syncing more at once would stall
/// the write-ahead log of a node that uses the same disk.
const UNSYNCED_BYTES_MAX: usize = 2 << 20;

/// Maximum number of cuts that one backup tries to transfer.
const ATTEMPTS_MAX: u32 = 4;

/// The delay before a backup starts over, during which leaders can move.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether a backup must be consistent across shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// The backup fails without a consistent cut.
    Required,
    /// The backup may capture each shard at a different time if no consistent cut succeeds.
    Preferred,
}

/// The reason why one cut was not stored.
enum AttemptError {
    /// A file could not be read from its node. A new cut may succeed.
    Unreadable(BackupError),
    /// A file failed verification. A new cut may succeed.
    Corrupt(BackupError),
    /// A new cut would not help.
    Fatal(BackupError),
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        Self::Fatal(error.into())
    }
}

/// A finished backup.
#[derive(Debug)]
pub struct BackupSummary {
    /// The name of the backup.
    pub name: String,
    /// The manifest of the backup.
    pub contents: BackupManifest,
    /// The number of files that were transferred.
    pub new_files: u64,
    /// The total size of the transferred files.
    pub new_bytes: u64,
}

/// A file that the target does not have yet.
struct MissingFile {
    shard: u32,
    node: String,
    file: ManifestFile,
    path: String,
}

/// Creates a consistent backup in the target `place`. The backup is called `name`, or is named
/// after the current time if no name is given.
///
/// # Errors
///
/// Any error from the cluster or the target. No backup is created in that case.
pub async fn create(
    client: &Client,
    place: &BackupTarget,
    name: Option<String>,
    progress: &dyn Progress,
) -> Result<BackupSummary, BackupError> {
    create_with(client, place, name, Consistency::Required, progress).await
}

/// Like [`create`], with a choice of `consistency`.
pub async fn create_with(
    client: &Client,
    place: &BackupTarget,
    name: Option<String>,
    consistency: Consistency,
    progress: &dyn Progress,
) -> Result<BackupSummary, BackupError> {
    create_from(&Source::Client(client), place, name, consistency, progress).await
}

/// Creates a backup of the cluster behind `source`.
pub(super) async fn create_from(
    source: &Source<'_>,
    place: &BackupTarget,
    name: Option<String>,
    consistency: Consistency,
    progress: &dyn Progress,
) -> Result<BackupSummary, BackupError> {
    name.as_deref().map_or(Ok(()), check_name)?;
    let made = SystemClock.now();
    // Check that the target is writable before the cluster does any work.
    drop(place.staging_dir()?);

    let claim = Claim::new(place, ClaimKind::Create).await?;
    let create = async {
        let name = choose_name(place, &claim, name, made).await?;
        claim.wait_for_prune(place).await?;
        cut_and_store(source, place, name, consistency, progress).await
    };
    let created = claim.keep(place, Box::pin(create)).await;
    claim.end(place).await;
    created
}

/// Checks the requested `name`, or generates a name that no other backup has or will generate.
async fn choose_name(
    place: &BackupTarget,
    claim: &Claim,
    name: Option<String>,
    made: Timestamp,
) -> Result<String, BackupError> {
    // Read the claims first. A backup that has no claim now has either written its manifest, or
    // will see our claim.
    let is_concurrent = claim.sees(place, ClaimKind::Create).await?;
    let lists = place.list("backups").await?;
    let is_taken = |name: &str| lists.contains_key(&path_of(name));
    if let Some(name) = name.as_deref().filter(|name| is_taken(name)) {
        let message = format!("there is a backup {name:?} already");
        return Err(Error::new(Reason::FailedPrecondition, message).into());
    }

    let name = match name {
        Some(name) => name,
        // Schedules are aligned, so clusters that share a target start within the same second.
        None if is_concurrent => {
            format!("{}-{:08x}", free_name(made, is_taken), Uuid::new_v4().as_fields().0)
        }
        None => free_name(made, is_taken),
    };

    // Leftovers of an interrupted backup are overwritten, but files of other programs must not be.
    let own_directory = format!("backups/{name}/");
    for path in lists.keys().filter(|path| path.starts_with(&own_directory)) {
        if is_checkpoint_path(path) && !is_checkpoint_file(place, path).await? {
            let message = format!(
                "the backup could overwrite {}, which kvstore did not write; choose another name",
                place.show(path)
            );
            return Err(Error::new(Reason::FailedPrecondition, message).into());
        }
    }
    Ok(name)
}

/// Checkpoints all shards and stores their files in the target.
async fn cut_and_store(
    source: &Source<'_>,
    place: &BackupTarget,
    name: String,
    consistency: Consistency,
    progress: &dyn Progress,
) -> Result<BackupSummary, BackupError> {
    let mut attempt = 1;
    loop {
        // Each attempt has its own time, because a restore counts TTLs from that time.
        let StartedBackup { run, contents } = source.begin(SystemClock.now().as_millis()).await?;
        let nodes = contents.shards.iter().map(|shard| shard.node.clone()).collect();
        let stored = if contents.consistent || consistency == Consistency::Preferred {
            reserve_and_store(source, place, name.clone(), run, contents, progress).await
        } else {
            let message = "cannot take a consistent backup, because a shard leader was unreachable, slow or replaced in every attempt (the node's log has the cause); try again, or run `kvstore backup create` with --allow-inconsistent";
            Err(Error::new(Reason::FailedPrecondition, message).into())
        };
        source.end(run, nodes).await;

        let error = match stored {
            Ok(summary) => return Ok(summary),
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Unreadable(error) | AttemptError::Corrupt(error)) => error,
        };
        if attempt == ATTEMPTS_MAX {
            return Err(error);
        }

        progress.warn(&format!("restarting the backup: {error}"));
        attempt += 1;
        sleep(RETRY_DELAY).await;
    }
}

async fn reserve_and_store(
    source: &Source<'_>,
    place: &BackupTarget,
    name: String,
    run: Uuid,
    contents: BackupManifest,
    progress: &dyn Progress,
) -> Result<BackupSummary, AttemptError> {
    let claim = Claim::reserve_name(place, &name, contents.cluster).await?;

    let shards = contents.shards.clone();
    let transfer = Box::pin(async {
        let fence = NameFence::acquire(place, &name, run).await?;
        let stored = store(source, place, &fence, contents, progress).await;
        fence.release().await;
        stored
    });
    let stored = tokio::select! {
        biased;
        stored = claim.keep(place, transfer) => stored,
        never = source.keep_alive(run, &shards) => match never {},
    };

    claim.end(place).await;
    stored
}

async fn store(
    source: &Source<'_>,
    place: &BackupTarget,
    fence: &NameFence<'_>,
    contents: BackupManifest,
    progress: &dyn Progress,
) -> Result<BackupSummary, AttemptError> {
    let name = fence.name.to_owned();
    let staging = place.staging_dir()?;
    let mut there = place.list("tables").await?;

    let (seed, _) = fence.run.as_u64_pair();
    scrub(place, &contents, &mut there, seed, progress).await?;

    let wanted = missing(&name, &contents, &there);
    let new_bytes = wanted.iter().map(|wanted| wanted.file.bytes).sum();
    let new_files = wanted.len() as u64;
    progress.begin(new_bytes);

    let engine = &contents.engine.clone();
    let bring = |(number, wanted): (usize, MissingFile)| {
        let to = staging.path().join(number.to_string());
        async move { transfer_file(source, place, fence, engine, wanted, &to, progress).await }
    };
    let brought = futures::stream::iter(wanted.into_iter().enumerate()).map(bring);
    let (mut transfers, mut corruption) = (pin!(brought.buffer_unordered(FILES_MAX)), Ok(()));
    while let Some(result) = transfers.next().await {
        match result {
            // Continue, so that one attempt finds all corrupt replicas of its cut.
            Err(AttemptError::Corrupt(_)) => corruption = result,
            result => result?,
        }
    }
    corruption?;

    fence.commit(&contents.encode()).await?;
    let gone = missing(&name, &contents, &place.list("tables").await?);
    if let Some(gone) = gone.into_iter().find(|wanted| wanted.file.uid.is_some()) {
        place.remove([&path_of(&name)]).await?;
        let message = format!(
            "{} was removed during the backup; start the backup again",
            place.show(&gone.path)
        );
        return Err(Error::new(Reason::FailedPrecondition, message).into());
    }
    Ok(BackupSummary { name, contents, new_files, new_bytes })
}

/// Returns the backup's files that the target does not have yet, without duplicates. `there` lists
/// the files that the target already has.
fn missing(
    name: &str,
    contents: &BackupManifest,
    there: &BTreeMap<String, StoredFile>,
) -> Vec<MissingFile> {
    let mut wanted = BTreeMap::new();
    for shard in &contents.shards {
        for file in &shard.files {
            let path = file.path(name, shard.shard);
            if there.get(&path).map(|stored| stored.bytes) != Some(file.bytes) {
                let (node, file) = (shard.node.clone(), file.clone());
                let missing = MissingFile { shard: shard.shard, node, file, path: path.clone() };
                wanted.insert(path, missing);
            }
        }
    }
    wanted.into_values().collect()
}

/// Downloads a file from its node, verifies it, and stores it in the target.
async fn transfer_file(
    source: &Source<'_>,
    place: &BackupTarget,
    fence: &NameFence<'_>,
    engine: &str,
    wanted: MissingFile,
    to: &Path,
    progress: &dyn Progress,
) -> Result<(), AttemptError> {
    let MissingFile { shard, node, file, path } = wanted;

    // The engines read a checkpoint file or a dump only under its own name.
    let own_directory = is_checkpoint_path(&path).then(|| place.staging_dir()).transpose()?;
    let own_path = own_directory.as_ref().map(|directory| directory.path().join(&file.name));
    let to = own_path.as_deref().unwrap_or(to);
    let broken = |error: std::io::Error| {
        let message = format!("cannot write {}: {error}", to.display());
        Error::new(io_reason(&error), message)
    };

    let written = place.create_staged(to).map_err(broken)?;
    let mut read = source.read(fence.run, node.clone(), shard, file.name.clone(), 0);
    let panicked = |error: JoinError| Error::new(Reason::Internal, error.to_string());
    let (mut bytes, mut unsynced) = (0, 0);
    while let Some(part) = read.next().await.map_err(AttemptError::Unreadable)? {
        place.check_staging_space(to, part.len() as u64)?;
        written.write_at(&part, bytes).map_err(broken)?;
        bytes += part.len() as u64;
        progress.advance(part.len() as u64);
        unsynced += part.len();
        if unsynced >= UNSYNCED_BYTES_MAX {
            unsynced = 0;
            let written = Arc::clone(&written);
            spawn_blocking(move || written.sync_data()).await.map_err(panicked)?.map_err(broken)?;
        }
    }

    if bytes != file.bytes {
        let message = format!(
            "backup file {} was received with {bytes} bytes, expected {}",
            file.name, file.bytes
        );
        return Err(Error::new(Reason::Corruption, message).into());
    }

    // Verify now, so that corruption is not first found during a restore. This runs on blocking
    // threads so that other transfers continue.
    let staged = to.to_owned();
    let engine = engine.to_owned();
    let uid = file.uid;
    let check = move || check_download(&staged, &engine, uid);
    let both = try_join(spawn_blocking(move || written.sync_data()), spawn_blocking(check)).await;
    let (synced, checked) = both.map_err(panicked)?;
    synced.map_err(broken)?;

    if let Err(error) = checked {
        // If this fails, the file is removed later with the staging directory.
        let _ = std::fs::remove_file(to);
        let what = format!("file {} of {}", file.name, ShardId(shard));
        if uid.is_none() {
            // The node writes this file again for the next cut, so its replica is not at fault.
            let message = format!("{what} from {node} is corrupt: {error}");
            return Err(AttemptError::Corrupt(Error::new(Reason::Corruption, message).into()));
        }

        let verdict = source.verify(fence.run, node.clone(), shard, file.name).await;
        return Err(corruption_error(&what, &node, &error.to_string(), verdict));
    }

    if uid.is_none() {
        fence.check().await?;
    }
    Ok(place.store(&path, to).await?)
}

/// Verifies a downloaded SSTable, which has a `uid`, or a checkpoint file or dump.
fn check_download(file: &Path, engine: &str, uid: Option<u64>) -> engine::Result<()> {
    let fs = scratch_file_system();
    let directory = file.parent().expect("the file is in a staging directory");
    match uid {
        Some(uid) => check_table(&*fs, file, uid),
        None if file.ends_with("checkpoint") => checkpoint_files(&*fs, directory).map(drop),
        None => Checkpoint::open(&fs, engine, directory).map(drop),
    }
}

/// Describes a downloaded `file` that failed verification, given its node's `verdict`.
fn corruption_error(
    file: &str,
    node: &str,
    detail: &str,
    verdict: Result<FileVerdict, BackupError>,
) -> AttemptError {
    let error = |message: String| BackupError::from(Error::new(Reason::Corruption, message));
    match verdict {
        Ok(FileVerdict { corrupt: true, replicated: true }) => AttemptError::Corrupt(error(
            format!("{file} is corrupt on {node}, which has marked its replica for replacement"),
        )),
        Ok(FileVerdict { corrupt: true, replicated: false }) => AttemptError::Fatal(error(
            format!("{file} is corrupt on {node}, and the shard has no other replica; {RESTORE}"),
        )),
        Ok(FileVerdict { corrupt: false, .. }) => AttemptError::Corrupt(error(format!(
            "{file} is intact on {node}, but the downloaded copy is not: {detail}"
        ))),
        Err(failure) => AttemptError::Corrupt(error(format!(
            "{file} from {node} is corrupt ({detail}), and the node did not verify its copy: {failure}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvstore_storage::engine::Environment;
    use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
    use kvstore_storage::engine::memory::MemoryEnvironment;
    use kvstore_storage::util::fs::RealFileSystem;

    use super::*;

    #[test]
    fn corrupt_checkpoint_file_or_dump_fails_verification() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let options = LsmOptions { disk_reserve_bytes: 0, ..LsmOptions::new(1) };
        let lsm =
            LsmEnvironment::open(Arc::new(RealFileSystem), directory.path().join("data"), options)
                .expect("opens");
        let memory = MemoryEnvironment::new();

        for (environment, name) in [(&lsm as &dyn Environment, "checkpoint"), (&memory, "dump")] {
            let kind = environment.kind();
            let staging = directory.path().join(kind);
            environment.open("shard-0").expect("opens").checkpoint(&staging).expect("copies");
            let file = staging.join(name);
            check_download(&file, kind, None).expect("an intact file passes");

            let mut bytes = std::fs::read(&file).expect("reads");
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            std::fs::write(&file, bytes).expect("writes");

            let error = check_download(&file, kind, None).expect_err(name);
            assert!(matches!(error, engine::Error::Corruption { .. }), "{name}: {error}");
        }
    }

    #[tokio::test]
    async fn backups_that_start_in_the_same_second_get_different_names() {
        let target = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");

        let mut names = BTreeSet::new();
        for _ in 0..3 {
            let claim = Claim::new(&target, ClaimKind::Create).await.expect("writes");
            let name = choose_name(&target, &claim, None, Timestamp::BEGINNING).await;
            names.insert(name.expect("a name"));
        }

        assert_eq!(names.len(), 3, "{names:?}");
        assert!(names.contains("1970-01-01T00-00-00Z"));
    }
}
