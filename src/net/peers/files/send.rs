//! The sending side of a file transfer: announces the files, then streams the ranges that the
//! receiver requests, with an optional rate limit.

use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use kvstore_storage::util::fs::{File, FileSystem};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::metadata::MetadataValue;
use xxhash_rust::xxh3::Xxh3;

use super::{CHUNK_BYTES, TRANSFERS_MAX, URGENT_HEADER};
use crate::peers::dial::{DialError, dial_for_data, with_dial_timeout};
use crate::peers::grpc::SentBytes;
use crate::peers::local::LocalPeer;
use crate::peers::progress::Progress;
use crate::peers::transport::Failure;
use crate::proto::raft::{
    Chunk, FileInfo, FileList, SendFilesRequest, SendFilesResponse, Wanted, send_files_request,
    send_files_response,
};

/// The timeout for the receiver's next message. It is long because the receiver may have to
/// checksum or sync a file first.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);

/// Maximum number of chunks that are read from disk ahead of being sent.
const CHUNKS_AHEAD: usize = 4;

/// Shared state and limits of outgoing transfers.
#[derive(Debug)]
pub(crate) struct OutgoingTransfers {
    fs: Arc<dyn FileSystem>,
    permits: Semaphore,
    urgent_permits: Semaphore,
    /// The rate limit per transfer, in bytes per second.
    rate: Option<NonZeroU64>,
    sent: Arc<SentBytes>,
}

/// The open files of a transfer.
struct Files {
    infos: Vec<FileInfo>,
    files: Vec<Arc<dyn File>>,
}

impl OutgoingTransfers {
    pub(crate) fn new(
        fs: Arc<dyn FileSystem>,
        rate: Option<NonZeroU64>,
        sent: Arc<SentBytes>,
    ) -> Arc<Self> {
        Arc::new(Self {
            fs,
            permits: Semaphore::new(TRANSFERS_MAX),
            urgent_permits: Semaphore::new(TRANSFERS_MAX),
            rate,
            sent,
        })
    }

    /// Waits for a free slot. A transfer may use a reserved slot as soon as it becomes urgent.
    async fn acquire_slot(&self, progress: &Progress) -> SemaphorePermit<'_> {
        let reserved = async {
            loop {
                progress.until_urgent().await;
                let permit = self.urgent_permits.acquire().await;
                if progress.is_urgent() {
                    return permit;
                }
            }
        };

        let permit = tokio::select! {
            biased;
            permit = self.permits.acquire() => permit,
            permit = reserved => permit,
        };
        permit.expect("the semaphores are never closed")
    }

    /// Implements [`Transport::send_files`](crate::peers::transport::Transport::send_files).
    pub(crate) async fn send(
        self: Arc<Self>,
        local: Arc<LocalPeer>,
        node: NodeName,
        header: Bytes,
        directory: PathBuf,
        progress: Arc<Progress>,
    ) -> Result<Bytes, Failure> {
        let unreachable = |why: &str| Failure::Unreachable(format!("node {node}: {why}"));
        let _permit = self.acquire_slot(&progress).await;
        let fs = Arc::clone(&self.fs);
        let opened = tokio::task::spawn_blocking(move || {
            Files::open(&*fs, &directory)
                .map_err(|error| format!("cannot read {}: {error}", directory.display()))
        });
        let files = opened.await.unwrap_or_else(|error| Err(error.to_string()));
        let files = files.map_err(|why| unreachable(&why))?;
        progress.begin(files.infos.iter().map(|info| info.size).sum());
        let Some(endpoint) = local.endpoints_of(&node).into_iter().next() else {
            return Err(unreachable("the peer's address is not known"));
        };
        let dialled = dial_for_data(&local, &node, &endpoint).await;
        let dialled = dialled.map_err(|error| unreachable(&error.to_string()))?;
        let (steps, outgoing) = mpsc::channel(CHUNKS_AHEAD);
        let list = FileList { header, files: files.infos.clone() };
        let mut request = dialled.request(ReceiverStream::new(outgoing));
        if progress.is_urgent() {
            request.metadata_mut().insert(URGENT_HEADER, MetadataValue::from_static("1"));
        }

        let mut client = dialled.client;
        let opened =
            with_dial_timeout(async { Ok(client.send_files(request).await?.into_inner()) }).await;
        let mut answers = opened.map_err(|error| unreachable(&error.to_string()))?;
        let (rate, total) = (self.rate, Arc::clone(&self.sent));
        let steps =
            Steps { outgoing: steps, rate, began: Instant::now(), sent: 0, total, progress };
        let done = run_transfer(list, &files, steps, &mut answers).await;
        done.map_err(|error| Failure::Lost(format!("node {node}: {error}")))
    }
}

/// Sends the data that the receiver requests until the transfer is complete, and returns the
/// receiver's reply.
async fn run_transfer(
    list: FileList,
    files: &Files,
    mut steps: Steps,
    answers: &mut Streaming<SendFilesResponse>,
) -> Result<Bytes, DialError> {
    use send_files_response::Step;
    let broken = |why: &str| DialError::Unreachable(why.to_owned());
    let mut listening = steps.send_step(send_files_request::Step::List(list)).await;
    let mut complete = false;
    loop {
        // If a send failed, the next response holds the receiver's error.
        let answer = if complete {
            answers.message().await?
        } else {
            let late = |_| broken(&format!("no response from the receiver for {STEP_TIMEOUT:?}"));
            timeout(STEP_TIMEOUT, answers.message()).await.map_err(late)??
        };
        match answer.and_then(|answer| answer.step) {
            Some(Step::Wanted(wanted)) if listening => {
                listening = steps.send_file(files, &wanted).await?;
            }
            Some(Step::Complete(_)) => complete = true,
            Some(Step::Done(done)) => return Ok(done.reply),
            Some(Step::Wanted(_)) | None => {
                return Err(broken("the receiver ended the transfer before it was complete"));
            }
        }
    }
}

/// The outgoing side of a transfer.
struct Steps {
    outgoing: mpsc::Sender<SendFilesRequest>,
    rate: Option<NonZeroU64>,
    /// The start of the current throttled period, during which `sent` bytes were sent.
    began: Instant,
    sent: u64,
    /// Counts the bytes of all transfers.
    total: Arc<SentBytes>,
    /// Counts the bytes of this transfer.
    progress: Arc<Progress>,
}

impl Steps {
    /// Sends the message `step`. Returns false if the receiver has disconnected.
    async fn send_step(&self, step: send_files_request::Step) -> bool {
        let said = self.outgoing.send(SendFilesRequest { step: Some(step) });
        matches!(timeout(STEP_TIMEOUT, said).await, Ok(Ok(())))
    }

    /// Sends a file from the requested offset to its end. Returns false if the receiver has
    /// disconnected.
    async fn send_file(&mut self, files: &Files, wanted: &Wanted) -> Result<bool, DialError> {
        let broken = |why: String| DialError::Unreachable(why);
        let position = usize::try_from(wanted.file).unwrap_or(usize::MAX);
        let (Some(info), Some(file)) = (files.infos.get(position), files.files.get(position))
        else {
            return Err(broken("the receiver requested a file that was not offered".to_owned()));
        };
        let mut offset = wanted.offset;
        let before: u64 = files.infos[..position].iter().map(|info| info.size).sum();
        self.progress.goes_on_at(before + offset.min(info.size));
        while offset < info.size {
            let file = Arc::clone(file);
            let count =
                usize::try_from(info.size - offset).map_or(CHUNK_BYTES, |n| n.min(CHUNK_BYTES));
            let read = tokio::task::spawn_blocking(move || read_chunk(&*file, offset, count));
            let chunk = match read.await {
                Ok(Ok(chunk)) => chunk,
                Ok(Err(error)) => {
                    return Err(broken(format!("cannot read {}: {error}", info.name)));
                }
                Err(error) => return Err(broken(error.to_string())),
            };
            offset += count as u64;
            self.sent += count as u64;
            self.total.count_files(count);
            self.progress.send(count as u64);
            if !self.send_step(send_files_request::Step::Chunk(chunk)).await {
                return Ok(false);
            }
            self.pace().await;
        }
        Ok(true)
    }

    /// Sleeps as long as needed to stay within the rate limit, or until the transfer is urgent.
    async fn pace(&mut self) {
        let Some(rate) = self.rate else { return };
        let due = self.began + Duration::from_millis(self.sent.saturating_mul(1_000) / rate);

        if timeout_at(due, self.progress.until_urgent()).await.is_ok() {
            // Urgent bytes do not count, because the pause to make up for them would exceed the
            // receiver's timeout when the limit applies again.
            self.began = Instant::now();
            self.sent = 0;
        }
    }
}

fn read_chunk(file: &dyn File, offset: u64, count: usize) -> io::Result<Chunk> {
    let mut data = vec![0; count];
    file.read_exact_at(&mut data, offset)?;
    let checksum = crc32c::crc32c(&data);
    Ok(Chunk { offset, data: data.into(), checksum })
}

impl Files {
    fn open(fs: &dyn FileSystem, directory: &Path) -> io::Result<Self> {
        let (mut infos, mut files) = (Vec::new(), Vec::new());
        let mut buffer = vec![0; CHUNK_BYTES];
        for name in fs.list(directory)? {
            let file = fs.open(&directory.join(&name))?;
            let (mut hasher, mut size) = (Xxh3::new(), 0);
            loop {
                let count = file.read_at(&mut buffer, size)?;
                if count == 0 {
                    break;
                }
                hasher.update(&buffer[..count]);
                size += count as u64;
            }
            infos.push(FileInfo { name, size, checksum: hasher.digest() });
            files.push(file);
        }
        Ok(Self { infos, files })
    }
}
