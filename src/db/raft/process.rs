//! Groups the tasks of a simulated node, so that a simulation can pause them as SIGSTOP does.
//!
//! All simulated nodes share one runtime. A task belongs to the process in which it was
//! [spawned](super::types::spawn). While that process is paused the task is not polled, and its
//! timers keep running.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use futures::future::BoxFuture;
use parking_lot::Mutex;

tokio::task_local! {
    static CURRENT: Process;
}

/// The tasks of one simulated node. Clones refer to the same process.
#[derive(Clone, Default)]
pub struct Process {
    /// The tasks to wake on resume; `None` while the process runs.
    paused: Arc<Mutex<Option<Vec<Waker>>>>,
}

impl Process {
    pub fn pause(&self) {
        self.paused.lock().get_or_insert_default();
    }

    pub fn resume(&self) {
        let wakers = self.paused.lock().take();
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    pub fn is_paused(&self) -> bool {
        self.paused.lock().is_some()
    }

    /// Runs `work` now. The tasks that it spawns belong to this process.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), work)
    }

    /// Runs `work` in this simulated process. `work` is not polled while the process is paused.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let process = self.clone();
        let mut work = Box::pin(work);
        poll_fn(move |context| {
            if let Some(wakers) = &mut *process.paused.lock() {
                wakers.push(context.waker().clone());
                return Poll::Pending;
            }
            process.enter(|| work.as_mut().poll(context))
        })
    }
}

/// Assigns a new task to the same simulated process as its parent task, if the parent belongs to
/// one.
pub(super) fn inherit<T: 'static>(task: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    match CURRENT.try_with(Process::clone) {
        Ok(process) => Box::pin(process.run(task)),
        Err(_) => task,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;
    use crate::raft::types::spawn;

    #[tokio::test(start_paused = true)]
    async fn pause_stops_nested_tasks_until_resume() {
        let process = Process::default();
        let parent = process.enter(|| spawn(async { [spawn(sleep(Duration::from_secs(1)))] }));
        let [child] = parent.await.expect("it does not panic");
        process.pause();
        sleep(Duration::from_secs(2)).await;
        assert!(!child.is_finished());
        process.resume();
        child.await.expect("it does not panic");
    }
}
