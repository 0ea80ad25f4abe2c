//! Sessions, which send the ordinary request builders in order over one stream.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;

use self::sealed::Sealed;
use super::builders::{BatchGet, BatchPut, Delete, Get, Patch, Put, Touch};
use super::request::awaitable;
use super::{Client, Entry, Error, ErrorKind, Result};
use crate::proto::{Method, v1 as pb};
use crate::raw;

impl Client {
    /// Opens a session, whose operations on a key keep their order without waiting for each other.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// let session = client.session().await?;
    /// let put = session.send(client.put("pipelined", &1)).await?;
    /// let get = session.send(client.get("pipelined")).await?;
    /// assert_eq!(get.await?.expect("the put came first").version(), put.await?);
    /// session.close().await?;
    /// # Ok(()) });
    /// ```
    pub fn session(&self) -> OpenSession {
        OpenSession { client: self.clone(), window: 512 }
    }
}

/// The builder of [`Client::session`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct OpenSession {
    client: Client,
    window: u16,
}

awaitable!(OpenSession => Session);

impl OpenSession {
    /// Limits the number of operations in flight. The default is 512.
    pub fn window(self, window: u16) -> Self {
        Self { window, ..self }
    }

    async fn send(self) -> Result<Session> {
        if self.window == 0 {
            return Err(Error::invalid("INVALID_LIMIT", "the window must be at least 1"));
        }
        Ok(Session(raw::Session::open(self.client.raw, self.window).await?))
    }
}

/// A stream of pipelined operations. Operations on the same key take effect in the order they were
/// sent.
///
/// Nothing is retried, because retries would break that order. If the stream breaks, pending writes
/// fail with [`ErrorKind::OutcomeUnknown`], and pending reads and later operations with
/// [`ErrorKind::Unavailable`].
#[derive(Debug)]
pub struct Session(raw::Session);

impl Session {
    /// Queues a request, waiting while the window is full, and returns its future result. The
    /// request's timeout applies separately to each of these two waits.
    ///
    /// The request uses the session's connection, credential and headers, regardless of which client
    /// created the builder.
    pub async fn send<R: SessionRequest>(&self, request: R) -> Result<Pending<R::Output>> {
        let (method, message, timeout) = request.encode()?;
        let response = self.0.send(method, message, timeout).await?;
        Ok(Pending(Box::pin(async move { R::decode(response.await.map_err(Error::from)) })))
    }

    /// Waits for the outstanding responses, for at most the client's timeout, and closes the stream.
    pub async fn close(self) -> Result<()> {
        Ok(self.0.close().await?)
    }
}

/// The future result of an operation in a [`Session`]. Dropping it does not cancel the operation.
#[must_use = "await the result to learn whether the operation succeeded"]
pub struct Pending<T>(BoxFuture<'static, T>);

impl<T> Future for Pending<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.0.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

/// A request that can be sent in a [`Session`]. This trait is sealed.
pub trait SessionRequest: Sealed {}

mod sealed {
    use super::{Bytes, Result};

    pub trait Sealed: IntoFuture + 'static {
        /// Returns the method's name, the encoded request and the timeout.
        fn encode(self) -> Result<(&'static str, Vec<u8>, std::time::Duration)>;
        fn decode(response: Result<Bytes>) -> Self::Output;
    }
}

fn method_of<M: Method>(_: &M) -> &'static str {
    M::NAME
}

fn decode<A: Message + Default>(response: Bytes) -> Result<A> {
    A::decode(response).map_err(|_| Error::unexpected("session response"))
}

/// Implements [`SessionRequest`] for a builder, given the match arms that convert its response.
macro_rules! session_request {
    ($builder:ident -> $type:ident: $($response:pat $(if $guard:expr)? => $output:expr),+) => {
        impl SessionRequest for $builder {}

        impl Sealed for $builder {
            fn encode(self) -> Result<(&'static str, Vec<u8>, std::time::Duration)> {
                let timeout = self.call.client()?.timeout();
                Ok((method_of(&self.message), self.message.encode_to_vec(), timeout))
            }

            fn decode(response: Result<Bytes>) -> Self::Output {
                match response.and_then(decode::<pb::$type>) {
                    $($response $(if $guard)? => Ok($output),)+
                    Err(error) => Err(error),
                }
            }
        }
    };
}

session_request!(Get -> GetResponse:
    Ok(get) => Some(Entry::from_get(get)),
    Err(error) if error.kind() == ErrorKind::KeyNotFound => None
);
session_request!(Put -> PutResponse: Ok(put) => put.version);
session_request!(Delete -> DeleteResponse: Ok(delete) => delete.deleted);
session_request!(Touch -> TouchResponse: Ok(touch) => touch.version);
session_request!(Patch -> PatchResponse: Ok(patch) => patch.version);
session_request!(BatchPut -> BatchPutResponse: Ok(batch) => batch.count);
session_request!(BatchGet -> BatchGetResponse:
    Ok(batch) => batch.items.into_iter().map(Entry::new).collect()
);
