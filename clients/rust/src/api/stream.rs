//! The stream type of ranges, scans and watches.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{self, BoxStream, Fuse, FusedStream};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use super::{Entry, Error, Result};

/// A [`Stream`] of results, which ends after its first error. Dropping it cancels its request.
#[must_use = "a stream does nothing until it is polled"]
pub struct ResultStream<T>(Fuse<BoxStream<'static, Result<T>>>);

impl<T: Send + 'static> ResultStream<T> {
    /// Returns the next item, or `None` at the end. It is cancel safe, so it can be used in `select!`.
    pub async fn try_next(&mut self) -> Result<Option<T>> {
        self.0.try_next().await
    }

    /// Creates a stream that calls `step` for each item, until `step` fails or returns `None`.
    pub(super) fn unfold<S, F>(state: S, step: impl FnMut(S) -> F + Send + 'static) -> Self
    where
        S: Send + 'static,
        F: Future<Output = Result<Option<(T, S)>>> + Send + 'static,
    {
        Self(stream::try_unfold(state, step).boxed().fuse())
    }

    pub(super) fn failed(error: Error) -> Self {
        Self(stream::iter([Err(error)]).boxed().fuse())
    }

    /// Creates a stream of the items of all pages. `fetch` returns a page and the request for the next.
    pub(super) fn paged<R, F>(first: R, fetch: impl Fn(R) -> F + Send + 'static) -> Self
    where
        R: Send + 'static,
        F: Future<Output = Result<(Vec<T>, Option<R>)>> + Send + 'static,
    {
        let pages = ResultStream::unfold(Some(first), move |request| {
            let page = request.map(&fetch);
            async move {
                let Some(page) = page else { return Ok(None) };
                page.await.map(Some)
            }
        });
        Self(pages.map_ok(|items| stream::iter(items).map(Ok)).try_flatten().boxed().fuse())
    }

    /// Fails the stream unless it ends within `timeout`.
    pub(super) fn within(self, timeout: Duration) -> Self {
        let deadline = Instant::now() + timeout;
        Self::unfold(self, move |mut items| async move {
            match timeout_at(deadline, items.0.try_next()).await {
                Ok(item) if Instant::now() < deadline => Ok(item?.map(|item| (item, items))),
                _ => Err(Error::timed_out(format!("the scan did not finish within {timeout:?}"))),
            }
        })
    }
}

impl ResultStream<Entry> {
    /// Deserializes each document, and yields it with its key.
    pub fn json<T: DeserializeOwned + Send + 'static>(self) -> ResultStream<(String, T)> {
        ResultStream::unfold(self, |mut entries| async move {
            let Some(entry) = entries.try_next().await? else { return Ok(None) };
            let document = entry.json()?;
            Ok(Some(((entry.item.key, document), entries)))
        })
    }
}

impl<T> Stream for ResultStream<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        self.0.poll_next_unpin(context)
    }
}

impl<T> FusedStream for ResultStream<T> {
    fn is_terminated(&self) -> bool {
        self.0.is_terminated()
    }
}

impl<T> fmt::Debug for ResultStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResultStream").finish_non_exhaustive()
    }
}
