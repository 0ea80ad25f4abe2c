//! Delays commit-only AppendEntries requests, so that the commit index can piggyback on new
//! entries.
//!
//! openraft notifies a follower of a new commit index immediately, with an empty request if it has
//! no entries to send. Under load, entries follow soon afterwards, and half of all requests would
//! carry only the commit index. Only follower reads depend on these requests, so they can be
//! delayed by [`COMMIT_DELAY`], plus the expected time until the next entry.
//!
//! # Guarantees
//!
//! Requests with entries, and the first request of a stream, are sent immediately and in order. A
//! commit-only request is sent after that delay, or as soon as a read needs it, and is
//! dropped if a later request supersedes it. Dropping is safe because openraft tracks
//! acknowledgements by log id and not by request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::types::{AppendRequest, LogId};

/// The base delay of an AppendEntries request that carries only a new commit index.
pub(super) const COMMIT_DELAY: Duration = Duration::from_millis(5);

/// Determines how soon a leader's followers need the commit index.
#[derive(Debug, Default)]
pub(super) struct CommitDemand {
    /// Counts the reads, so that a stream also notices a read that preceded its delay.
    reads: AtomicU64,
    read_arrived: Notify,
    entry_interval: Mutex<Duration>,
}

impl CommitDemand {
    /// Ends the delay on all streams, because a follower's read waits for the commit index.
    pub(super) fn note_read(&self) {
        self.reads.fetch_add(1, Ordering::SeqCst);
        self.read_arrived.notify_waiters();
    }

    pub(super) fn set_entry_interval(&self, interval: Duration) {
        *self.entry_interval.lock() = interval;
    }

    async fn wait_for_read(&self, reads_served: u64) {
        let arrived = self.read_arrived.notified();
        if self.reads.load(Ordering::SeqCst) == reads_served {
            arrived.await;
        }
    }
}

struct DelayedCommits<S> {
    /// The input stream. It is fused because it may be polled again after its end, which happens if
    /// it ends while a request is being delayed.
    requests: stream::Fuse<S>,
    /// The last log id sent on this stream.
    sent: Option<LogId>,
    /// The number of reads that had arrived when the last request was sent.
    reads_served: u64,
    wanted: Arc<CommitDemand>,
}

/// Wraps the stream of `requests` to one follower, delaying and coalescing commit-only requests.
/// `wanted` is notified when a read is waiting for the commit index.
pub(super) fn delay_commit_only<S>(
    requests: S,
    wanted: Arc<CommitDemand>,
) -> impl Stream<Item = AppendRequest> + Send + 'static
where
    S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
{
    let held = DelayedCommits { requests: requests.fuse(), sent: None, reads_served: 0, wanted };
    stream::unfold(held, |mut held| async move {
        let mut request = held.requests.next().await?;
        let deadline = Instant::now() + COMMIT_DELAY + *held.wanted.entry_interval.lock();

        while held.is_commit_only(&request) {
            let later = tokio::select! {
                biased;
                later = held.requests.next() => later,
                () = held.wanted.wait_for_read(held.reads_served) => None,
                () = sleep_until(deadline) => None,
            };
            let Some(later) = later else { break };
            request = later;
        }

        held.sent = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        held.reads_served = held.wanted.reads.load(Ordering::SeqCst);
        Some((request, held))
    })
}

impl<S: Stream> DelayedCommits<S> {
    /// Returns true if the only new information in `request` is the commit index.
    fn is_commit_only(&self, request: &AppendRequest) -> bool {
        request.entries.is_empty() && self.sent.is_some() && request.prev_log_id == self.sent
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::raft::log::tests::entry;
    use crate::raft::types::Vote;

    /// Returns the sender for input requests, the read notifier, and the stream of output requests.
    fn held() -> (mpsc::Sender<AppendRequest>, Arc<CommitDemand>, impl Stream<Item = AppendRequest>)
    {
        let (sender, mut receiver) = mpsc::channel(16);
        let requests = stream::poll_fn(move |context| receiver.poll_recv(context));
        let wanted = Arc::<CommitDemand>::default();
        (sender, Arc::clone(&wanted), delay_commit_only(requests, wanted).boxed())
    }

    /// Builds an AppendEntries request. If the `with` flag is set, the request carries the log
    /// entry at `index`. Otherwise it carries only the commit index.
    fn request(index: u64, with: bool, commit: u64) -> AppendRequest {
        let log_id = |index| entry(1, index, 0).log_id;
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(if with { index - 1 } else { index })),
            entries: if with { vec![entry(1, index, 10)] } else { Vec::new() },
            leader_commit: Some(log_id(commit)),
        }
    }

    fn commit(request: &AppendRequest) -> u64 {
        request.leader_commit.map_or(0, |log_id| log_id.index)
    }

    #[tokio::test(start_paused = true)]
    async fn entries_carry_the_last_commit() {
        let (sender, _, mut sent) = held();
        for request in [request(5, true, 3), request(5, false, 4), request(5, false, 5)] {
            sender.send(request).await.expect("the channel is open");
        }
        sender.send(request(6, true, 5)).await.expect("the channel is open");
        let first = sent.next().await.expect("the first");
        assert_eq!((first.entries.len(), commit(&first)), (1, 3));
        let second = sent.next().await.expect("the one with the entry");
        assert_eq!((second.entries.len(), commit(&second)), (1, 5));
    }

    #[tokio::test(start_paused = true)]
    async fn commit_without_entries_is_sent_in_time_or_on_request() {
        let (sender, wanted, mut sent) = held();
        sender.send(request(5, true, 3)).await.expect("the channel is open");
        sent.next().await.expect("the first");
        let begun = Instant::now();
        sender.send(request(5, false, 5)).await.expect("the channel is open");
        assert_eq!(commit(&sent.next().await.expect("the commit index is sent")), 5);
        assert_eq!(begun.elapsed(), COMMIT_DELAY);
        // A read is waiting for the commit index, so the request is sent immediately.
        sender.send(request(5, false, 6)).await.expect("the channel is open");
        let asks = async {
            tokio::task::yield_now().await;
            wanted.note_read();
        };
        let (told, ()) = tokio::join!(sent.next(), asks);
        assert_eq!(
            (commit(&told.expect("the commit index is sent")), begun.elapsed()),
            (6, COMMIT_DELAY)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_commits_do_not_extend_the_delay() {
        let (sender, _, mut sent) = held();
        sender.send(request(5, true, 3)).await.expect("the channel is open");
        sent.next().await.expect("the first");
        let begun = Instant::now();
        let commits = async {
            for commit in 4..40 {
                sender.send(request(5, false, commit)).await.expect("the channel is open");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let told = async {
            sent.next().await.expect("the commit index is sent");
            begun.elapsed()
        };
        tokio::select! {
            elapsed = told => assert_eq!(elapsed, COMMIT_DELAY),
            () = commits => panic!("the commit index was never sent"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn earlier_read_cancels_only_the_next_delay() {
        let (sender, wanted, mut sent) = held();
        let interval = Duration::from_millis(20);
        wanted.set_entry_interval(interval);
        sender.send(request(5, true, 3)).await.expect("the channel is open");
        sent.next().await.expect("the first");
        wanted.note_read();
        let begun = Instant::now();
        for (index, delay) in [(4, Duration::ZERO), (5, COMMIT_DELAY + interval)] {
            sender.send(request(5, false, index)).await.expect("the channel is open");
            assert_eq!(commit(&sent.next().await.expect("the commit index is sent")), index);
            assert_eq!(begun.elapsed(), delay);
        }
    }

    /// openraft's streams must not be polled after they end.
    #[tokio::test(start_paused = true)]
    async fn ending_stream_sends_the_held_request() {
        let requests = [request(5, true, 3), request(5, false, 4)];
        let requests = stream::unfold(requests.into_iter(), |mut rest| async move {
            rest.next().map(|request| (request, rest))
        });
        let sent: Vec<_> = delay_commit_only(requests.boxed(), Arc::default()).collect().await;
        assert_eq!(sent.iter().map(commit).collect::<Vec<_>>(), [3, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn first_request_and_probe_are_sent_at_once() {
        let (sender, _, mut sent) = held();
        let begun = Instant::now();
        sender.send(request(5, false, 3)).await.expect("the channel is open");
        sender.send(request(2, false, 3)).await.expect("the channel is open");
        sent.next().await.expect("the first");
        let probe = sent.next().await.expect("the probe");
        assert_eq!(
            (probe.prev_log_id.map(|log_id| log_id.index), begun.elapsed()),
            (Some(2), Duration::ZERO)
        );
        drop(sender);
        assert!(sent.next().await.is_none());
    }
}
