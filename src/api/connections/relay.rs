//! Batches cross-thread wakeups, so that many calls on a worker thread cost one system call.
//!
//! A commit or a ReadIndex round completes dozens of calls from another thread, and tokio would
//! write to an eventfd for each of them. Instead, their wakers are collected in a list, and a task
//! on the worker thread wakes them together. Their responses then also share one socket write.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use kvstore_db::raft::wakeups;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Wakers that other threads have queued. A call's waker is queued once for each time that the call
/// waits.
#[derive(Default)]
struct Relay {
    woken: Mutex<Vec<Waker>>,
    arrived: Arc<Notify>,
}

thread_local! {
    static RELAY: OnceCell<Arc<Relay>> = const { OnceCell::new() };
}

/// Runs this thread's relay, which wakes the queued calls. Requires a single-threaded runtime.
pub(super) async fn run() {
    let relay = RELAY.with(|relay| Arc::clone(relay.get_or_init(Arc::default)));
    let mut woken = Vec::new();
    loop {
        relay.arrived.notified().await;
        std::mem::swap(&mut woken, &mut relay.woken.lock());
        woken.drain(..).for_each(Waker::wake);
    }
}

/// Runs `call`, which must be the only future of its task. Wakeups from other threads go through
/// this thread's relay, if it has one.
pub(crate) async fn relayed<F: Future>(mut call: Pin<Box<F>>) -> F::Output {
    let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let waker = match RELAY.with(|relay| relay.get().cloned()) {
        Some(relay) => Arc::new(RelayedCall { task, relay }).into(),
        None => task,
    };
    poll_fn(|_| call.as_mut().poll(&mut Context::from_waker(&waker))).await
}

struct RelayedCall {
    task: Waker,
    relay: Arc<Relay>,
}

impl Wake for RelayedCall {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let is_own = |own: &OnceCell<_>| own.get().is_some_and(|own| Arc::ptr_eq(own, &self.relay));
        if RELAY.try_with(is_own) == Ok(true) {
            return self.task.wake_by_ref();
        }
        self.relay.woken.lock().push(self.task.clone());
        wakeups::notify(&self.relay.arrived);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::try_join_all;
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_answered_by_another_thread_wake_together() {
        tokio::spawn(run());
        let call = |_| {
            let (answer, answered) = oneshot::channel();
            (answer, tokio::spawn(relayed(Box::pin(answered))))
        };
        let (answers, calls): (Vec<_>, Vec<_>) = (0..8).map(call).unzip();
        yield_now().await;
        let answer = || answers.into_iter().try_for_each(|answer| answer.send(7));
        std::thread::spawn(answer).join().expect("it ends").expect("the calls wait");
        let gathered = RELAY.with(|relay| relay.get().expect("it runs").woken.lock().len());
        assert_eq!(gathered, 8);
        let ended = tokio::time::timeout(std::time::Duration::from_secs(1), try_join_all(calls));
        assert_eq!(ended.await.expect("they wake").expect("none panics"), vec![Ok(7); 8]);
    }
}
