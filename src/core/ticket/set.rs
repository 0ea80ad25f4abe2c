//! Waits for many tickets with one waker and one timer.
//!
//! A log entry completes many pipelined writes together. Checking all tickets after a wake-up is
//! therefore much cheaper than `FuturesUnordered` with a task and a timer for each write.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

use super::{Answer, Ticket, node_stopped};

/// The size of a full set, which bounds the work per wake-up.
const TICKETS_MAX: usize = 1_024;

/// Tickets in flight, each with a deadline and a tag that identifies it to the owner.
pub struct TicketSet<T> {
    /// Boxed, because an idle set keeps its capacity and tags are large.
    waiting: Vec<Box<Member<T>>>,
    completed: VecDeque<Box<Member<T>>>,
    signal: Arc<Signal>,
    /// Raises `signal`. All tickets and the timer use this waker.
    waker: Waker,
    /// Fires no later than the earliest deadline in `waiting`.
    timer: Pin<Box<Sleep>>,
}

struct Member<T> {
    ticket: Ticket,
    deadline: Instant,
    answer: Option<Answer>,
    tag: T,
}

/// Records that a ticket may have completed or timed out, and wakes the owner of the set.
struct Signal {
    is_raised: AtomicBool,
    owner: Mutex<Waker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_raised.swap(true, Ordering::AcqRel) {
            let owner = self.owner.lock().clone();
            owner.wake();
        }
    }
}

impl<T> Default for TicketSet<T> {
    fn default() -> Self {
        let owner = Mutex::new(Waker::noop().clone());
        let signal = Arc::new(Signal { is_raised: AtomicBool::new(false), owner });
        Self {
            waiting: Vec::new(),
            completed: VecDeque::new(),
            waker: Arc::clone(&signal).into(),
            signal,
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }
}

impl<T> TicketSet<T> {
    /// Returns the number of tickets that [`Self::poll_next`] has yet to return.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.completed.len()
    }

    /// True if all tickets have been returned.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// True if no ticket may be added.
    pub fn is_full(&self) -> bool {
        self.len() >= TICKETS_MAX
    }

    /// Adds a ticket, which fails with the error of [`Ticket::give_up`] at `deadline`. The owner
    /// must call [`Self::poll_next`] before it waits again.
    pub fn push(&mut self, ticket: Ticket, deadline: Instant, tag: T) {
        debug_assert!(!self.is_full(), "the owner checks the size first");

        let mut member = Box::new(Member { ticket, deadline, answer: None, tag });
        if member.receive(&self.waker) {
            // Go through `collect`, so that this ticket does not overtake earlier completions.
            self.signal.is_raised.swap(true, Ordering::AcqRel);
        }

        if self.waiting.is_empty() || deadline < self.timer.deadline() {
            self.set_timer(deadline);
        }
        self.waiting.push(member);
    }

    /// Returns the tag and the answer of a ticket that has completed or timed out. An empty set is
    /// always pending.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<(T, Answer)> {
        if self.completed.is_empty() {
            // Register first, so that a signal after the check wakes the current owner.
            self.signal.owner.lock().clone_from(context.waker());
            if self.signal.is_raised.swap(false, Ordering::AcqRel) {
                self.collect();
            }
        }

        let Some(member) = self.completed.pop_front() else { return Poll::Pending };
        Poll::Ready((member.tag, member.answer.expect("a completed member has an answer")))
    }

    /// Moves the tickets that have completed or timed out to `completed`.
    fn collect(&mut self) {
        // Newest first, so that answers that arrive in order during the loop stay in order.
        let now = Instant::now();
        for member in self.waiting.iter_mut().rev() {
            if !member.receive(&self.waker) && member.deadline <= now {
                member.answer = Some((Err(member.ticket.give_up()), None));
            }
        }
        self.completed.extend(self.waiting.extract_if(.., |member| member.answer.is_some()));

        if let Some(earliest) = self.waiting.iter().map(|member| member.deadline).min() {
            self.set_timer(earliest);
        }
    }

    fn set_timer(&mut self, deadline: Instant) {
        self.timer.as_mut().reset(deadline);
        if self.timer.as_mut().poll(&mut Context::from_waker(&self.waker)).is_ready() {
            self.waker.wake_by_ref();
        }
    }
}

impl<T> Member<T> {
    /// Returns true if the answer has arrived, and otherwise registers `waker`.
    fn receive(&mut self, waker: &Waker) -> bool {
        // tokio's cooperative budget would hide an answer, and the write could then time out
        // although its outcome is known.
        let mut receiver = unconstrained(&mut self.ticket.answer);
        let mut context = Context::from_waker(waker);

        if self.answer.is_none()
            && let Poll::Ready(answer) = Pin::new(&mut receiver).poll(&mut context)
        {
            self.answer = Some(answer.unwrap_or_else(|_| (Err(node_stopped()), None)));
        }
        self.answer.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::command::Outcome;
    use crate::error::Reason;
    use crate::ticket::{Caller, ticket};

    fn push(set: &mut TicketSet<usize>, tag: usize, seconds: u64) -> Caller {
        let (caller, ticket) = ticket();
        set.push(ticket, Instant::now() + Duration::from_secs(seconds), tag);
        caller
    }

    async fn next(set: &mut TicketSet<usize>) -> (usize, Option<Reason>) {
        let next = timeout(Duration::from_hours(1), poll_fn(|context| set.poll_next(context)));
        let (tag, (outcome, _)) = next.await.expect("a ticket completes");
        (tag, outcome.err().map(|error| error.reason()))
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_ticket_does_not_delay_later_tickets() {
        let mut set = TicketSet::default();
        let blocked = push(&mut set, 0, 5);
        push(&mut set, 1, 5).answer(Ok(Outcome::Done));
        assert_eq!(next(&mut set).await, (1, None));

        let (caller, answered) = ticket();
        caller.answer(Ok(Outcome::Done));
        set.push(answered, Instant::now() + Duration::from_secs(5), 2);
        assert_eq!(next(&mut set).await, (2, None));

        drop(blocked);
        assert_eq!(next(&mut set).await, (0, Some(Reason::OutcomeUnknown)));
        assert!(set.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn each_ticket_times_out_at_its_own_deadline() {
        let started = Instant::now();
        let mut set = TicketSet::default();
        let taken = push(&mut set, 0, 5);
        let queued = push(&mut set, 1, 3);
        assert!(taken.take());

        assert_eq!(next(&mut set).await, (1, Some(Reason::Overloaded)));
        assert_eq!(started.elapsed().as_secs(), 3);
        assert!(!queued.take(), "the command was withdrawn");

        assert_eq!(next(&mut set).await, (0, Some(Reason::OutcomeUnknown)));
        assert_eq!(started.elapsed().as_secs(), 5);

        let _later = push(&mut set, 2, 4);
        assert_eq!(next(&mut set).await, (2, Some(Reason::Overloaded)));
        assert_eq!(started.elapsed().as_secs(), 9);
    }

    #[tokio::test(start_paused = true)]
    async fn answers_share_a_wakeup_and_outlast_their_deadlines() {
        struct Counter(AtomicUsize);
        impl Wake for Counter {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }

        let mut set = TicketSet::default();
        let callers: Vec<_> = (0..TICKETS_MAX).map(|tag| push(&mut set, tag, 5)).collect();
        let wakeups = Arc::new(Counter(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&wakeups));
        assert!(set.is_full());
        assert!(set.poll_next(&mut Context::from_waker(&waker)).is_pending());

        for caller in callers {
            caller.answer(Ok(Outcome::Done));
        }
        assert_eq!(wakeups.0.load(Ordering::Relaxed), 1);

        sleep(Duration::from_secs(10)).await;
        for tag in 0..TICKETS_MAX {
            assert_eq!(next(&mut set).await, (tag, None));
        }
    }
}
