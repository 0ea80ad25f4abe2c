//! The receiving side of a file transfer: requests missing data, verifies it and stages it on disk.
//!
//! File I/O runs on blocking threads. A transfer keeps its slot until that I/O has finished, so
//! that a retry never races with a late write from an earlier attempt.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use kvstore_storage::util::fs::{File, FileSystem};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::{Request, Streaming};
use xxhash_rust::xxh3::Xxh3;

use super::{CHUNK_BYTES_MAX, FILES_MAX, TRANSFERS_MAX, URGENT_HEADER, check_name};
use crate::peers::rejection::{PeerRejection, Reason};
use crate::peers::transport::Receiver;
use crate::proto::raft::{
    Chunk, Complete, Done, FileInfo, FileList, SendFilesRequest, Wanted, send_files_request,
    send_files_response,
};

/// The timeout for the sender's next message.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a new transfer waits for an earlier attempt of the same transfer (same sender and
/// header) to end.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// Sync after this many bytes, because otherwise the final sync of a large file would take too
/// long.
const UNSYNCED_BYTES_MAX: u64 = 32 << 20;

/// The read buffer size for checksumming an existing file.
const READ_BYTES: usize = 1 << 20;

/// Shared state and limits of incoming transfers.
#[derive(Debug)]
pub(crate) struct IncomingTransfers {
    fs: Arc<dyn FileSystem>,
    permits: Arc<Semaphore>,
    urgent_permits: Arc<Semaphore>,
    running: Mutex<HashSet<Key>>,
    ended: Notify,
}

type Key = (NodeName, Bytes);

/// Held by a running transfer. It counts toward `TRANSFERS_MAX`, and blocks other attempts with the
/// same sender and header until it is dropped.
struct TransferSlot {
    receiving: Arc<IncomingTransfers>,
    key: Key,
    _permit: OwnedSemaphorePermit,
}

impl Drop for TransferSlot {
    fn drop(&mut self) {
        self.receiving.running.lock().remove(&self.key);
        self.receiving.ended.notify_waiters();
    }
}

impl IncomingTransfers {
    pub(crate) fn new(fs: Arc<dyn FileSystem>) -> Arc<Self> {
        Arc::new(Self {
            fs,
            permits: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            urgent_permits: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            running: Mutex::default(),
            ended: Notify::new(),
        })
    }

    async fn acquire_slot(
        self: &Arc<Self>,
        key: Key,
        is_urgent: bool,
    ) -> Result<Arc<TransferSlot>, PeerRejection> {
        let busy = |message: String| PeerRejection::new(Reason::Busy, message);
        let turn = async {
            loop {
                let ended = self.ended.notified();
                if self.running.lock().insert(key.clone()) {
                    return;
                }
                ended.await;
            }
        };
        let late =
            |_| busy("an earlier transfer of the same files is still in progress".to_owned());
        timeout(TURN_TIMEOUT, turn).await.map_err(late)?;

        let mut permit = Arc::clone(&self.permits).try_acquire_owned();
        if permit.is_err() && is_urgent {
            permit = Arc::clone(&self.urgent_permits).try_acquire_owned();
        }
        let Ok(permit) = permit else {
            self.running.lock().remove(&key);
            return Err(busy(format!("{TRANSFERS_MAX} file transfers are already in progress")));
        };
        Ok(Arc::new(TransferSlot { receiving: Arc::clone(self), key, _permit: permit }))
    }
}

/// The state machine of one incoming transfer.
pub(crate) struct Transfer {
    receiving: Arc<IncomingTransfers>,
    from: NodeName,
    receiver: Arc<dyn Receiver>,
    steps: Streaming<SendFilesRequest>,
    is_urgent: bool,
    phase: Phase,
}

enum Phase {
    /// Waiting for the file list.
    Begin,
    /// The file at this index of the file list is the next to be received.
    Next(Staging, usize),
    /// Receiving the chunks of a file.
    Chunks(Staging, StagedFile),
    /// All files have arrived.
    Install(Staging),
    End,
}

/// The files of a transfer, and their directory.
struct Staging {
    place: Arc<TransferSlot>,
    header: Bytes,
    directory: PathBuf,
    files: Arc<Vec<FileInfo>>,
}

/// The file that is being received.
struct StagedFile {
    /// The file's index in the transfer's file list.
    position: usize,
    file: Arc<dyn File>,
    /// The running checksum of the bytes that the file contains so far.
    hasher: Box<Xxh3>,
    /// The number of bytes that the file contains so far.
    offset: u64,
    unsynced: u64,
}

impl Transfer {
    pub(crate) fn new(
        receiving: Arc<IncomingTransfers>,
        from: NodeName,
        receiver: Arc<dyn Receiver>,
        request: Request<Streaming<SendFilesRequest>>,
    ) -> Self {
        let is_urgent = request.metadata().contains_key(URGENT_HEADER);
        Self {
            receiving,
            from,
            receiver,
            steps: request.into_inner(),
            is_urgent,
            phase: Phase::Begin,
        }
    }

    /// Advances the transfer and returns the next message for the sender; `None` when it is
    /// finished.
    pub(crate) async fn step(
        &mut self,
    ) -> Result<Option<send_files_response::Step>, PeerRejection> {
        use send_files_response::Step;
        loop {
            match std::mem::replace(&mut self.phase, Phase::End) {
                Phase::Begin => {
                    let send_files_request::Step::List(list) = self.next().await? else {
                        return Err(PeerRejection::malformed("a file transfer message"));
                    };
                    if let Some(reply) = self.begin(list).await? {
                        return Ok(Some(Step::Done(Done { reply })));
                    }
                }
                Phase::Next(staging, position) if position == staging.files.len() => {
                    staging.blocking(sync_directory).await?;
                    self.phase = Phase::Install(staging);
                    return Ok(Some(Step::Complete(Complete {})));
                }
                Phase::Next(staging, position) => {
                    let stage = move |fs: &dyn FileSystem, s: &Work| stage(fs, s, position);
                    let Some(staged) = staging.blocking(stage).await? else {
                        self.phase = Phase::Next(staging, position + 1);
                        continue;
                    };
                    let file = u32::try_from(position).expect("the file count is limited");
                    let wanted = Wanted { file, offset: staged.offset };
                    self.phase = Phase::Chunks(staging, staged);
                    return Ok(Some(Step::Wanted(wanted)));
                }
                Phase::Chunks(staging, mut staged) => {
                    let position = staged.position;
                    while staged.offset < staging.files[position].size {
                        let send_files_request::Step::Chunk(chunk) = self.next().await? else {
                            return Err(PeerRejection::malformed("a file transfer message"));
                        };
                        check_chunk(&staging.files[position], staged.offset, &chunk)?;
                        let write = move |_: &dyn FileSystem, s: &Work| write(s, staged, &chunk);
                        staged = staging.blocking(write).await?;
                    }
                    staging.blocking(move |fs, work| finish(fs, work, staged)).await?;
                    self.phase = Phase::Next(staging, position + 1);
                }
                Phase::Install(Staging { place, header, directory, .. }) => {
                    let reply = self.receiver.received_files(&self.from, header, directory).await;
                    drop(place);
                    return Ok(Some(Step::Done(Done { reply })));
                }
                Phase::End => return Ok(None),
            }
        }
    }

    /// Waits for the sender's next message.
    async fn next(&mut self) -> Result<send_files_request::Step, PeerRejection> {
        let late = |_| {
            PeerRejection::new(Reason::Busy, format!("no file data received for {STEP_TIMEOUT:?}"))
        };
        let step = timeout(STEP_TIMEOUT, self.steps.message()).await.map_err(late)?;
        let step = step.ok().flatten().and_then(|request| request.step);
        step.ok_or_else(|| PeerRejection::malformed("a file transfer message"))
    }

    /// Validates the file list and prepares the staging directory. If the local `Receiver` rejects
    /// the transfer, returns the reply to send back to the sender.
    async fn begin(&mut self, list: FileList) -> Result<Option<Bytes>, PeerRejection> {
        check_list(&list.files)?;
        let key = (self.from.clone(), list.header.clone());
        let place = self.receiving.acquire_slot(key, self.is_urgent).await?;
        let directory = match self.receiver.staging(&self.from, &list.header) {
            Ok(directory) => directory,
            Err(reply) => return Ok(Some(reply)),
        };
        let bytes = list.files.iter().map(|file| file.size).fold(0, u64::saturating_add);
        if let Err(reply) = self.receiver.admit_files(&list.header, &directory, bytes) {
            return Ok(Some(reply));
        }

        let files = Arc::new(list.files);
        let staging = Staging { place, header: list.header, directory, files };
        staging.blocking(prepare_directory).await?;
        self.phase = Phase::Next(staging, 0);
        Ok(None)
    }
}

/// The staging directory and the file list, cloned for file I/O that runs on a blocking thread.
struct Work {
    directory: PathBuf,
    files: Arc<Vec<FileInfo>>,
}

impl Work {
    fn path(&self, position: usize) -> PathBuf {
        self.directory.join(&self.files[position].name)
    }
}

impl Staging {
    /// Runs `work` on a blocking thread. The work completes even if this future is dropped, and
    /// holds the transfer's slot until then.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn FileSystem, &Work) -> Result<T, PeerRejection> + Send + 'static,
    ) -> Result<T, PeerRejection> {
        let place = Arc::clone(&self.place);
        let on = Work { directory: self.directory.clone(), files: Arc::clone(&self.files) };
        tokio::task::spawn_blocking(move || work(&*place.receiving.fs, &on))
            .await
            .unwrap_or_else(|error| Err(PeerRejection::new(Reason::Disk, error)))
    }
}

fn failed<'a>(what: &'static str, path: &'a Path) -> impl Fn(io::Error) -> PeerRejection + 'a {
    move |error| {
        PeerRejection::new(Reason::Disk, format!("cannot {what} {}: {error}", path.display()))
    }
}

fn check_list(files: &[FileInfo]) -> Result<(), PeerRejection> {
    let bad = |message: String| Err(PeerRejection::new(Reason::BadFile, message));
    if files.len() > FILES_MAX {
        return bad(format!(
            "the transfer has {} files; at most {FILES_MAX} are allowed",
            files.len()
        ));
    }
    let mut names = HashSet::new();
    for file in files {
        check_name(&file.name)?;
        if !names.insert(file.name.as_str()) {
            return bad(format!("file {} is in the list twice", file.name));
        }
    }
    Ok(())
}

/// Creates the staging directory, removes files that are not on the list, and checks that there is
/// enough free space for the missing data.
fn prepare_directory(fs: &dyn FileSystem, work: &Work) -> Result<(), PeerRejection> {
    let directory = &work.directory;
    fs.create_dir_all(directory).map_err(failed("create", directory))?;
    let names: HashSet<&str> = work.files.iter().map(|file| file.name.as_str()).collect();
    let found = fs.list(directory).map_err(failed("list", directory))?;
    for name in found.iter().filter(|name| !names.contains(name.as_str())) {
        let path = directory.join(name);
        fs.remove(&path).map_err(failed("remove", &path))?;
    }
    let mut missing = 0u64;
    for (position, file) in work.files.iter().enumerate() {
        let path = work.path(position);
        let there = fs.exists(&path).map_err(failed("find", &path))?;
        let size = if there { fs.open(&path).and_then(|file| file.size()) } else { Ok(0) };
        let size = size.map_err(failed("open", &path))?;
        missing = missing.saturating_add(file.size.saturating_sub(size));
    }
    let space = fs.space(directory).map_err(failed("measure", directory))?;
    if missing > space.available {
        let (directory, available) = (directory.display(), space.available);
        let message = format!(
            "{missing} bytes remain to be received, but {directory} has only {available} free"
        );
        return Err(PeerRejection::new(Reason::Disk, message));
    }
    Ok(())
}

/// Opens the file at index `position` of the file list, so that receiving continues after the bytes
/// that are already on disk. If the file is already complete, syncs it and returns `None`.
fn stage(
    fs: &dyn FileSystem,
    work: &Work,
    position: usize,
) -> Result<Option<StagedFile>, PeerRejection> {
    let (path, info) = (work.path(position), &work.files[position]);
    let there = fs.exists(&path).map_err(failed("find", &path))?;
    let file = if there { fs.open_write(&path) } else { fs.create(&path) };
    let file = file.map_err(failed("open", &path))?;
    let mut staged = StagedFile { position, file, hasher: Box::default(), offset: 0, unsynced: 0 };
    let size = staged.file.size().map_err(failed("open", &path))?;
    if size <= info.size {
        staged.hash_to(size).map_err(failed("read", &path))?;
    }
    if size == info.size && staged.hasher.digest() == info.checksum {
        staged.file.sync_data().map_err(failed("sync", &path))?;
        return Ok(None);
    }
    if size >= info.size {
        staged.file = recreate(fs, &path)?;
        (staged.hasher, staged.offset) = (Box::default(), 0);
    }
    if info.size == 0 {
        return Err(wrong_checksum(info));
    }
    // Data from an earlier attempt may not have been synced.
    staged.unsynced = staged.offset;
    Ok(Some(staged))
}

/// Replaces a file with an empty one. Truncating an encrypted file would reuse its keystream.
fn recreate(fs: &dyn FileSystem, path: &Path) -> Result<Arc<dyn File>, PeerRejection> {
    fs.remove(path).map_err(failed("remove", path))?;
    fs.create(path).map_err(failed("create", path))
}

fn check_chunk(info: &FileInfo, offset: u64, chunk: &Chunk) -> Result<(), PeerRejection> {
    let bad = |what: &str| {
        let message = format!("file {} at offset {offset}: {what}", info.name);
        Err(PeerRejection::new(Reason::BadFile, message))
    };
    let bytes = chunk.data.len();
    if chunk.offset != offset {
        return bad("unexpected chunk offset");
    }
    if bytes == 0 || bytes > CHUNK_BYTES_MAX || bytes as u64 > info.size - offset {
        return bad("invalid chunk size");
    }
    if crc32c::crc32c(&chunk.data) != chunk.checksum {
        return bad("chunk checksum mismatch");
    }
    Ok(())
}

fn write(work: &Work, mut staged: StagedFile, chunk: &Chunk) -> Result<StagedFile, PeerRejection> {
    let path = work.path(staged.position);
    staged.file.write_at(&chunk.data, staged.offset).map_err(failed("write", &path))?;
    staged.hasher.update(&chunk.data);
    staged.offset += chunk.data.len() as u64;
    staged.unsynced += chunk.data.len() as u64;
    if staged.unsynced >= UNSYNCED_BYTES_MAX {
        staged.file.sync_data().map_err(failed("sync", &path))?;
        staged.unsynced = 0;
    }
    Ok(staged)
}

fn finish(fs: &dyn FileSystem, work: &Work, staged: StagedFile) -> Result<(), PeerRejection> {
    let (path, info) = (work.path(staged.position), &work.files[staged.position]);
    if staged.hasher.digest() != info.checksum {
        recreate(fs, &path)?;
        return Err(wrong_checksum(info));
    }
    staged.file.sync_data().map_err(failed("sync", &path))
}

fn wrong_checksum(info: &FileInfo) -> PeerRejection {
    let message = format!(
        "file {} does not match its announced checksum; the next attempt resends the entire file",
        info.name
    );
    PeerRejection::new(Reason::BadFile, message)
}

fn sync_directory(fs: &dyn FileSystem, work: &Work) -> Result<(), PeerRejection> {
    fs.sync_dir(&work.directory).map_err(failed("sync", &work.directory))
}

impl StagedFile {
    /// Reads the file from disk up to offset `size`, and adds those bytes to the running checksum.
    fn hash_to(&mut self, size: u64) -> io::Result<()> {
        let mut buffer = vec![0; READ_BYTES];
        while self.offset < size {
            let count =
                usize::try_from(size - self.offset).map_or(READ_BYTES, |n| n.min(READ_BYTES));
            self.file.read_exact_at(&mut buffer[..count], self.offset)?;
            self.hasher.update(&buffer[..count]);
            self.offset += count as u64;
        }
        Ok(())
    }
}
