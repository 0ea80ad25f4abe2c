//! Detects stalled requests to an object store, and retries them as hedged requests.
//!
//! A fixed timeout cannot distinguish an unanswered upload from a slow one, so a request counts as
//! stalled only while none of its bytes move. The first attempt keeps running beside the retry,
//! because socket buffers and proxies can hide minutes of progress on a narrow link.
//!
//! Every request may be repeated, because backups use no conditional writes.

#[cfg(test)]
mod tests;

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt as _};
use http::Method;
use http::header::ETAG;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService, ReqwestConnector,
};
use object_store::{ClientOptions, PutPayload};
use tokio::sync::Notify;
use tokio::time::timeout;

/// The time without progress after which a request is retried.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum retries of a stalled request. Each retry replaces the previous retry.
const RETRIES_MAX: u32 = 5;

/// Maximum attempts of a request whose connection times out. `object_store` counts only retries, so
/// it would wait for several minutes.
const TIMEOUTS_MAX: u32 = 6;

/// The lowest expected throughput of a connection, in bytes per second. It is half of each
/// connection's share when a backup's parts and their retries compete for 1 Mbit/s.
const THROUGHPUT_MIN: u64 = 4 << 10;

/// The interval at which the progress of an upload is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The granularity of upload progress.
const CHUNK_BYTES: usize = 32 << 10;

/// Maximum bytes of a response that are buffered, which is enough for a page of a listing.
const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// Creates HTTP clients that retry stalled requests.
#[derive(Debug)]
pub(super) struct WatchdogConnector;

impl HttpConnector for WatchdogConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Watchdog(client)))
    }
}

#[derive(Debug)]
struct Watchdog(HttpClient);

impl HttpService for Watchdog {
    fn call<'this: 'future, 'future>(
        &'this self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>> {
        Box::pin(async move {
            let mut attempts = 1;
            loop {
                match self.respond(request.clone()).await {
                    Err(error)
                        if error.kind() == HttpErrorKind::Timeout && attempts < TIMEOUTS_MAX =>
                    {
                        attempts += 1;
                    }
                    result => return result.map_err(reclassify),
                }
            }
        })
    }
}

impl Watchdog {
    async fn respond(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let progress = Notify::new();
        tokio::select! {
            biased;
            result = self.attempt(request.clone(), &progress) => result,
            result = self.retry_when_stalled(&request, &progress) => result,
        }
    }

    /// Sends `request` again whenever all of its attempts have stalled.
    async fn retry_when_stalled(
        &self,
        request: &HttpRequest,
        progress: &Notify,
    ) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        let final_timeout = STALL_TIMEOUT + Duration::from_secs(bytes / THROUGHPUT_MIN);
        wait_for_stall(progress, STALL_TIMEOUT).await;

        for retry in 1..=RETRIES_MAX {
            // Omit the query, because it may contain credentials.
            let path = request.uri().path();
            tracing::warn!(path, retry, "retrying a stalled request to the backup target");

            // A failed retry is ignored, because the first attempt may still succeed.
            let limit = if retry == RETRIES_MAX { final_timeout } else { STALL_TIMEOUT };
            tokio::select! {
                biased;
                Ok(response) = self.attempt(request.clone(), progress) => return Ok(response),
                () = wait_for_stall(progress, limit) => {}
            }
        }

        // `object_store` would repeat all of the retries for the kind `Timeout`.
        let message = format!("the object store did not respond after {RETRIES_MAX} retries");
        Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other(message)))
    }

    /// Sends `request` once, and notifies `progress` whenever bytes move.
    async fn attempt(
        &self,
        request: HttpRequest,
        progress: &Notify,
    ) -> Result<HttpResponse, HttpError> {
        let is_get = request.method() == Method::GET;
        let (head, mut body) = self.send(request, progress).await?.into_parts();
        progress.notify_one();

        // `object_store` resumes a download whose body fails. Other bodies, such as listings, are
        // read as part of the attempt, so that a stall in them causes a retry too.
        let is_download = is_get && head.headers.contains_key(ETAG);
        let mut buffered = Vec::new();
        while !is_download && buffered.len() < BUFFERED_BYTES_MAX {
            let Some(frame) = body.frame().await else {
                return Ok(HttpResponse::from_parts(head, buffered.into()));
            };
            buffered.extend_from_slice(&frame?.into_data().unwrap_or_default());
            progress.notify_one();
        }

        let buffered = stream::iter([Ok(Frame::data(Bytes::from(buffered)))]);
        let frames = buffered.chain(stream::try_unfold(body, next_frame));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(StreamBody::new(frames))))
    }

    /// Uploads the body of `request`, and waits for the response headers.
    async fn send(
        &self,
        mut request: HttpRequest,
        progress: &Notify,
    ) -> Result<HttpResponse, HttpError> {
        let upload = UploadTracker::attach(&mut request).await?;
        let mut response = pin!(self.0.execute(request));
        let mut last_position = None;
        loop {
            if let Ok(result) = timeout(SAMPLE_INTERVAL, &mut response).await {
                return result;
            }

            let position = upload.position();
            if position != last_position {
                last_position = position;
                progress.notify_one();
            }
        }
    }
}

/// Gives `error` the kind for which `object_store` retries it (`Request`), or does not (`Unknown`).
fn reclassify(error: HttpError) -> HttpError {
    let kind = match error.kind() {
        HttpErrorKind::Connect
            if kvstore_net::root(&error).contains("invalid peer certificate") =>
        {
            HttpErrorKind::Unknown
        }
        HttpErrorKind::Timeout => HttpErrorKind::Unknown,
        // The connection broke, possibly within the response.
        HttpErrorKind::Interrupted | HttpErrorKind::Decode => HttpErrorKind::Request,
        _ => return error,
    };
    HttpError::new(kind, error)
}

/// Returns once there has been no `progress` for the time `limit`.
async fn wait_for_stall(progress: &Notify, limit: Duration) {
    while timeout(limit, progress.notified()).await.is_ok() {}
}

/// Reads the next frame of a download, or fails if the download stalls.
async fn next_frame(
    mut body: HttpResponseBody,
) -> Result<Option<(Frame<Bytes>, HttpResponseBody)>, HttpError> {
    let frame = timeout(STALL_TIMEOUT, body.frame()).await;
    let frame = frame.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?;
    Ok(frame.transpose()?.map(|frame| (frame, body)))
}

/// Observes how much of an upload has been written to the socket.
///
/// `object_store` has no progress callback, and accepts only a list of buffers as a body. The first
/// byte of each chunk therefore gets its own allocation, whose reference count shows whether the
/// chunk is in the connection's write queue.
struct UploadTracker(PutPayload);

impl UploadTracker {
    /// Replaces the body of `request` with a tracked body of the same contents.
    async fn attach(request: &mut HttpRequest) -> Result<Self, HttpError> {
        // Only small control requests have a contiguous body. It determines their `Content-Length`.
        if request.body().as_bytes().is_some() {
            return Ok(Self(PutPayload::new()));
        }

        let bytes = request.body().content_length();
        let mut buffers = Vec::new();
        while let Some(frame) = request.body_mut().frame().await {
            let data = frame?.into_data().unwrap_or_default();
            for chunk in data.chunks(CHUNK_BYTES) {
                buffers.extend([Bytes::copy_from_slice(&chunk[..1]), data.slice_ref(&chunk[1..])]);
            }
        }

        let payload = PutPayload::from_iter(buffers);
        assert_eq!(payload.content_length(), bytes, "tracking preserves the body");
        *request.body_mut() = payload.clone().into();
        Ok(Self(payload))
    }

    /// Returns the index of the first chunk that waits for the socket, if there is one.
    fn position(&self) -> Option<usize> {
        self.0.iter().step_by(2).position(|marker| !marker.is_unique())
    }
}
