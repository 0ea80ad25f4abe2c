//! Wakes many calls of a serving thread with one system call.
//!
//! A commit or a read round answers dozens of calls from another thread. tokio writes to an eventfd
//! for each of them. Here they gather in a list instead, and a task on their own thread wakes them.
//! Their answers then share one write to the socket, too.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The calls that other threads have woken. Each wait of a call adds it once.
#[derive(Default)]
struct Relay {
    woken: Mutex<Vec<Waker>>,
    arrived: Notify,
}

thread_local! {
    static RELAY: OnceCell<Arc<Relay>> = const { OnceCell::new() };
}

/// Wakes the calls of this thread, for as long as it is polled. The runtime has no other thread.
pub(super) async fn run() {
    let relay = RELAY.with(|relay| Arc::clone(relay.get_or_init(Arc::default)));
    let mut woken = Vec::new();
    loop {
        relay.arrived.notified().await;
        std::mem::swap(&mut woken, &mut relay.woken.lock());
        woken.drain(..).for_each(Waker::wake);
    }
}

/// Runs `call` as the whole of its task. Other threads wake it by the relay, if there is one.
pub(super) async fn relayed<F: Future>(mut call: Pin<Box<F>>) -> F::Output {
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
        self.relay.arrived.notify_one();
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
