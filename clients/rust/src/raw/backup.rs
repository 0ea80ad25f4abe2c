//! Reads a backup file from a node as a single stream, resuming on a new connection if needed.

use std::pin::pin;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::call::{Backoff, CallPolicy};
use super::{Client, Failure, Stream, admin};
use crate::proto::admin::{ReadBackupRequest, ReadBackupResponse};

/// A backup file that is read sequentially.
pub struct BackupFile<'a> {
    client: &'a Client,
    /// The request for the rest of the file.
    request: ReadBackupRequest,
    stream: Option<Stream<ReadBackupResponse>>,
    waits: Backoff,
}

impl<'a> BackupFile<'a> {
    pub(super) fn new(client: &'a Client, request: ReadBackupRequest) -> Self {
        Self { client, request, stream: None, waits: Backoff::default() }
    }

    /// Returns the next chunk after verifying its checksum, or `None` at the end of the file.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        loop {
            match self.step().await {
                Ok(Some(part)) if part.data.is_empty() => {}
                Ok(Some(part)) => {
                    self.waits = Backoff::default();
                    self.request.offset += part.data.len() as u64;
                    return Ok(Some(part.data));
                }
                Ok(None) => return Ok(None),
                Err(failure) => {
                    self.stream = None;
                    let wait = self.waits.next(&failure).filter(|_| failure.is_transient());
                    let Some(wait) = wait else { return Err(failure) };
                    sleep(wait).await;
                }
            }
        }
    }

    async fn step(&mut self) -> Result<Option<ReadBackupResponse>, Failure> {
        let client = self.client;
        if self.stream.is_none() {
            let calling = CallPolicy::stream(client.timeout);
            let read = async |channel, request| admin(channel).read_backup(request).await;
            self.stream = Some(client.stream(calling, &self.request, read).await?);
        }
        let stream = self.stream.as_mut().expect("the stream was opened above");
        // Use a longer timeout, because the remote node's disk may be busy.
        let mut deadline = Instant::now() + client.timeout.max(Client::TIMEOUT) * 6;
        let received = client.until_stalled(&mut deadline, pin!(stream.message())).await;
        match received {
            Some(Ok(Some(part))) if crc32c::crc32c(&part.data) != part.crc32c => {
                let ReadBackupRequest { node, file, .. } = &self.request;
                let message =
                    format!("checksum mismatch in a chunk of {file} received from {node}");
                Err(Failure::new(Code::DataLoss, "CORRUPTION", message, false))
            }
            Some(part) => part,
            None => {
                stream.fail_over();
                Err(Failure::timed_out(stream.endpoint(), client.timeout, false))
            }
        }
    }
}
