//! Type-erased forms of tokio's spawn functions, which keep build times down.
//!
//! tokio compiles its task code again for each closure and future type. Boxing lets all call sites share
//! one copy, at the cost of an allocation or two. Call tokio directly for a task that every request starts.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

/// The result of a function whose type is erased.
pub type ErasedResult = Box<dyn Any + Send>;

/// A blocking function with any result type.
pub(crate) type ErasedWork = Box<dyn FnOnce() -> ErasedResult + Send>;

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    BlockingTask { handle: Handle::current().spawn_blocking(erase(work)), result: PhantomData }
}

pub(crate) fn erase<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> ErasedWork {
    Box::new(move || Box::new(work()))
}

/// Restores the result type of an erased function.
pub fn downcast<T: 'static>(result: ErasedResult) -> T {
    *result.downcast().expect("the result has the type of the erased function")
}

/// The result of [`spawn_blocking`]. The work continues if this is dropped.
pub struct BlockingTask<T> {
    handle: JoinHandle<ErasedResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.handle.poll_unpin(context).map_ok(downcast)
    }
}
