//! Tests of the proposal queue. The key property is that a client never gets "not applied" for a
//! command that may have been applied, or may still be.

mod admission;
mod order;

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use kvstore_core::command::{Change, Outcome, Prepare, Txn, TxnId, TxnStep};
use kvstore_core::types::{Key, RequestId, ShardId, Value, Version};
use tokio::time::{advance, timeout};

use super::*;
use crate::node::route::forwarding::into_messages;
use crate::node::route::window::WriteWindows;
use crate::raft::message::Rejection;
use crate::raft::queued::{COMMAND_OVERHEAD_BYTES, RETRY_AFTER};
use crate::raft::types::GroupId;

const PATIENCE: Duration = Duration::from_secs(4);

/// One millisecond less than the retry timeout.
const ALMOST: Duration = Duration::from_millis(3_999);

/// How long a test waits for an expected event.
const DEADLINE: Duration = Duration::from_secs(20);

impl CommandQueue {
    fn push(&self, command: Command) -> Result<Ticket> {
        self.push_until(command, None, None)
    }

    /// Takes a batch as the meta group does, which never waits for admission.
    fn take(&self, leads: bool) -> Vec<QueuedCommands> {
        self.take_within(
            WriteWindows::default().allowance(GroupId::META),
            &IndexCatalog::default(),
            leads,
        )
    }
}

fn queue() -> CommandQueue {
    CommandQueue::new(Budget::new(64 << 20), PATIENCE)
}

fn put(name: &str) -> Command {
    put_bytes(name, 1)
}

fn put_bytes(name: &str, value_bytes: usize) -> Command {
    let key = Key::new(name.to_owned()).expect("a short name");
    let value = Value::Raw(Bytes::from(vec![7; value_bytes]));
    let change = Change::Put { key, value, ttl: None, if_version: None };
    Command::from(change)
}

fn repeatable(name: &str) -> Command {
    Command { request_id: RequestId::new(name), ..put(name) }
}

fn delete(name: &str) -> Command {
    let key = Key::new(name.to_owned()).expect("a short name");
    Command::from(Change::Delete { key, if_version: None })
}

/// Returns a command that counts as `bytes` bytes against the queue's size limits.
fn of_bytes(bytes: usize) -> Command {
    let command = put_bytes("k", bytes - COMMAND_OVERHEAD_BYTES - 1);
    assert_eq!(size_bytes(&command), bytes);
    command
}

fn stored(version: u64) -> Outcome {
    Outcome::Put { version: Version(version) }
}

/// Returns the keys of the commands that were batched into `entry`, in order.
fn keys(entry: &[QueuedCommands]) -> Vec<&str> {
    let key = |command| match command {
        &Command {
            change: Change::Put { ref key, .. } | Change::Delete { ref key, .. }, ..
        } => key.as_str(),
        other => panic!("{other:?} has no key"),
    };
    entry.iter().flat_map(QueuedCommands::commands).map(key).collect()
}

/// Polls a future once, and returns its output if it is ready.
fn now<F: Future>(future: F) -> Option<F::Output> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

fn waits(ticket: &mut Ticket) -> bool {
    now(ticket).is_none()
}

fn refused(ticket: &mut Ticket) -> Reason {
    now(ticket).expect("it was answered").expect_err("it was refused").reason()
}

fn reply(answer: &mut oneshot::Receiver<Reply>) -> Reply {
    answer.try_recv().expect("the node was answered")
}

fn no_leader() -> Error {
    Error::new(Reason::NoLeader, "shard 1 has no leader now")
}

fn no_quorum() -> Error {
    Error::new(Reason::NoQuorum, "nobody answers")
}

#[test]
fn command_that_no_peer_message_can_carry_is_rejected() {
    let queue = CommandQueue::new(Budget::new(128 << 20), PATIENCE);
    let mut too_large = queue.push(put_bytes("large", PROPOSAL_BYTES_MAX)).expect("queued");
    let mut fitting = queue.push(put_bytes("fits", PROPOSAL_BYTES_MAX - 100)).expect("queued");
    let entry = queue.take(true);
    assert_eq!(keys(&entry), ["fits"]);
    assert_eq!(refused(&mut too_large), Reason::LimitExceeded);
    assert!(waits(&mut fitting));
}

#[test]
fn waiting_commands_become_one_entry_in_order() {
    let queue = queue();
    let mut a = queue.push(put("a")).expect("queued");
    let mut b = queue.push_forwarded(vec![put("b1"), put("b2")]).expect("queued");
    let mut c = queue.push(put("c")).expect("queued");
    let entry = queue.take(true);
    assert_eq!(keys(&entry), ["a", "b1", "b2", "c"]);
    assert!(queue.take(true).is_empty(), "nothing is taken twice");

    let mut outcomes = (1..).map(stored);
    for queued in entry {
        queued.answer(&mut outcomes, None, None);
    }
    assert_eq!(now(&mut a).expect("answered").expect("applied"), stored(1));
    assert_eq!(reply(&mut b), Reply::Applied(vec![stored(2), stored(3)], None, None));
    assert_eq!(now(&mut c).expect("answered").expect("applied"), stored(4));
}

#[test]
fn missing_outcome_is_answered_as_unknown() {
    let queue = queue();
    let mut a = queue.push(put("a")).expect("queued");
    for queued in queue.take(true) {
        queued.answer(&mut std::iter::empty(), None, None);
    }
    assert_eq!(refused(&mut a), Reason::OutcomeUnknown);
}

#[test]
fn entry_is_limited_by_bytes_and_large_command_goes_alone() {
    let queue = queue();
    let half = ENTRY_BYTES_MAX / 2;
    let sizes = [half, half, half, half + 1, 3 * ENTRY_BYTES_MAX, 1000];
    let _tickets: Vec<_> =
        sizes.iter().map(|bytes| queue.push(of_bytes(*bytes)).expect("queued")).collect();
    let mut entries = Vec::new();
    loop {
        let entry = queue.take(true);
        if entry.is_empty() {
            break;
        }
        entries.push(
            entry.iter().flat_map(QueuedCommands::commands).map(size_bytes).collect::<Vec<_>>(),
        );
    }
    let expected: [&[usize]; 5] =
        [&[half, half], &[half], &[half + 1], &[3 * ENTRY_BYTES_MAX], &[1000]];
    assert_eq!(entries, expected);
}

#[test]
fn forwarded_commands_stay_together_in_a_shared_entry() {
    let queue = queue();
    let half = || vec![of_bytes(ENTRY_BYTES_MAX / 4); 2];
    let _answers = [half(), vec![put("small")], half(), [half(), half(), half()].concat()]
        .map(|commands| queue.push_forwarded(commands).expect("queued"));
    let _own = queue.push(put("own")).expect("queued");
    let counts = || -> Vec<usize> {
        queue.take(true).iter().map(|queued| queued.commands().len()).collect()
    };
    assert_eq!([counts(), counts(), counts(), counts()], [vec![2, 1], vec![2], vec![6], vec![1]]);
}

#[test]
fn exhausted_budget_rejects_commands() {
    let budget = Budget::new(4096);
    let queue = CommandQueue::new(budget.clone(), PATIENCE);
    let other_group = CommandQueue::new(budget, PATIENCE);
    // The memory budget counts whole KiB, so a command of 2 KiB and a command of just over 1 KiB
    // each reserve 2 KiB.
    let mut first = queue.push(of_bytes(2048)).expect("queued");
    let mut passed_on =
        other_group.push_forwarded(vec![put("n1"), of_bytes(1000)]).expect("queued");

    let error = queue.push(put("late")).expect_err("the budget is spent");
    assert_eq!((error.reason(), error.retry_after()), (Reason::Overloaded, Some(RETRY_AFTER)));
    let fact = |name| error.metadata().iter().find(|(known, _)| *known == name).map(|(_, v)| &**v);
    let facts = ["limit", "max", "got", "unit"].map(|name| fact(name).expect("a fact"));
    assert_eq!(facts, ["writes in flight", "4096", "4096", "bytes"]);
    let error = other_group
        .push_forwarded(vec![put("late")])
        .expect_err("forwarded commands are rejected too");
    assert_eq!(error.reason(), Reason::Overloaded);

    // In-flight commands count against the budget too.
    let (entry, others) = (queue.take(true), other_group.take(true));
    assert_eq!((keys(&entry), keys(&others)), (vec!["k"], vec!["n1", "k"]));
    assert!(queue.push(put("late")).is_err());
    for queued in entry {
        queued.answer(&mut std::iter::once(stored(1)), None, None);
    }
    assert!(now(&mut first).expect("answered").is_ok());
    queue.push(of_bytes(2048)).expect("the budget is free again");
    assert!(passed_on.try_recv().is_err(), "it is still in flight");
}

#[test]
fn command_above_the_budget_is_taken_when_queue_is_empty() {
    let queue = CommandQueue::new(Budget::new(4096), PATIENCE);
    let small = queue.push(put("small")).expect("queued");
    assert_eq!(refusal_of(queue.push(of_bytes(5000))), Reason::Overloaded);
    drop((small, queue.take(true)));
    let _large = queue.push(of_bytes(5000)).expect("it takes the entire budget");
    assert_eq!(refusal_of(queue.push(put("small"))), Reason::Overloaded);
}

fn refusal_of(pushed: Result<Ticket>) -> Reason {
    pushed.expect_err("it was refused").reason()
}

#[test]
fn abandoned_command_is_dropped_and_returns_its_bytes() {
    let queue = CommandQueue::new(Budget::new(4096), PATIENCE);
    let left = queue.push(put("left")).expect("queued");
    let given_up = queue.push(put("given up")).expect("queued");
    let gone = queue.push_forwarded(vec![put("gone")]).expect("queued");
    let _here = queue.push(put("here")).expect("queued");
    drop((left, gone));
    assert_eq!(given_up.give_up().reason(), Reason::Overloaded);
    let entry = queue.take(true);
    assert_eq!(keys(&entry), ["here"]);
    for _ in 0..3 {
        std::mem::forget(queue.push(put("k")).expect("cancelled commands freed their budget"));
    }
}

#[test]
fn forwarded_command_is_rejected_if_another_node_leads() {
    let queue = queue();
    let mut passed_on = queue.push_forwarded(vec![repeatable("theirs")]).expect("queued");
    let _own = queue.push(put("own")).expect("queued");
    assert_eq!(keys(&queue.take(false)), ["own"]);
    assert_eq!(reply(&mut passed_on), Reply::Refused(Rejection::NotLeader(None)));
}

#[test]
fn commands_put_back_stay_in_front_in_order() {
    let queue = queue();
    let tickets = ["a", "b", "c"].map(|name| queue.push(put(name)).expect("queued"));
    let entry = queue.take(true);
    let _d = queue.push(put("d")).expect("queued");
    let later = queue.take(true);
    let _e = queue.push(put("e")).expect("queued");
    // Requeue the two failed batches in the reverse of the order in which they were taken.
    queue.put_back(later, &no_quorum());
    queue.put_back(entry, &no_quorum());
    assert!(now(pin!(queue.wait())).expect("there is something to propose"));
    assert_eq!(tickets[1].give_up().reason(), Reason::Overloaded, "certainly not applied");
    assert_eq!(keys(&queue.take(true)), ["a", "c", "d", "e"]);
    assert_eq!(tickets[0].give_up().reason(), Reason::OutcomeUnknown, "it is in flight");
}

#[tokio::test(start_paused = true)]
async fn command_is_retried_until_the_timeout() {
    let queue = queue();
    let mut early = queue.push(put("early")).expect("queued");
    advance(Duration::from_millis(1)).await;
    let mut late = queue.push(put("late")).expect("queued");
    advance(ALMOST).await;
    queue.put_back(queue.take(true), &no_quorum());
    assert_eq!(refused(&mut early), Reason::NoQuorum);
    assert!(waits(&mut late));
    assert_eq!(keys(&queue.take(true)), ["late"]);
}

#[test]
fn forwarded_command_is_refused_at_once_after_a_failure() {
    let queue = queue();
    let mut passed_on = queue.push_forwarded(vec![repeatable("theirs")]).expect("queued");
    queue.put_back(queue.take(true), &no_quorum());
    assert_eq!(reply(&mut passed_on), Reply::Refused(Rejection::NotLeader(None)));
    assert!(queue.take(true).is_empty());
}

#[test]
fn only_commands_with_request_id_are_sent_again_when_unknown() {
    let queue = queue();
    let mut once = queue.push(put("once")).expect("queued");
    let mut again = queue.push(repeatable("again")).expect("queued");
    let mut theirs = queue.push_forwarded(vec![repeatable("theirs")]).expect("queued");
    let entry = queue.take(true);
    let _next = queue.push(put("next")).expect("queued");
    queue.lost(entry, "the connection broke");
    assert_eq!(refused(&mut once), Reason::OutcomeUnknown);
    let unknown = Rejection::Unknown("the connection broke".to_owned());
    assert_eq!(reply(&mut theirs), Reply::Refused(unknown));
    assert!(waits(&mut again));
    let entry = queue.take(true);
    assert_eq!(keys(&entry), ["again", "next"]);
    for queued in entry {
        queued.answer(&mut std::iter::repeat(stored(8)), None, None);
    }
    assert_eq!(now(&mut again).expect("answered").expect("applied"), stored(8));
}

#[tokio::test(start_paused = true)]
async fn maybe_applied_command_is_never_answered_as_not_applied() {
    let queue = queue();
    let lost = |name| {
        let ticket = queue.push(repeatable(name)).expect("queued");
        queue.lost(queue.take(true), "the connection broke");
        ticket
    };
    // The client cancels while the command awaits its retry. It is retried until the ticket is dropped.
    let gave_up = lost("gave up");
    queue.without_leader(&no_leader());
    assert_eq!(gave_up.give_up().reason(), Reason::OutcomeUnknown);
    let entry = queue.take(true);
    assert_eq!(keys(&entry), ["gave up"]);
    // The second attempt definitely did not apply the command, but the first attempt may have.
    queue.put_back(entry, &no_quorum());
    assert_eq!(gave_up.give_up().reason(), Reason::OutcomeUnknown);
    queue.take(true);

    let mut refused_later = lost("refused later");
    for queued in queue.take(true) {
        queued.refuse(no_quorum());
    }
    assert_eq!(refused(&mut refused_later), Reason::OutcomeUnknown);

    let mut leaderless = lost("leaderless");
    advance(PATIENCE).await;
    queue.without_leader(&no_leader());
    assert_eq!(refused(&mut leaderless), Reason::OutcomeUnknown);

    let mut lost_late = queue.push(repeatable("lost late")).expect("queued");
    advance(PATIENCE).await;
    queue.lost(queue.take(true), "the connection broke");
    assert_eq!(refused(&mut lost_late), Reason::OutcomeUnknown);

    let mut closed = lost("closed");
    queue.close();
    assert_eq!(refused(&mut closed), Reason::OutcomeUnknown);
}

#[tokio::test(start_paused = true)]
async fn only_local_callers_wait_without_a_leader() {
    let queue = queue();
    let mut early = queue.push(put("early")).expect("queued");
    let left = queue.push(put("left")).expect("queued");
    advance(Duration::from_millis(1)).await;
    let mut late = queue.push(put("late")).expect("queued");
    let mut theirs = queue.push_forwarded(vec![put("theirs")]).expect("queued");
    drop(left);
    advance(ALMOST).await;

    queue.without_leader(&no_leader());
    let error = now(&mut early).expect("answered").expect_err("no leader came");
    assert_eq!(error.reason(), Reason::NoLeader);
    assert_eq!(error.message(), "shard 1 has no leader now; the write was not applied");
    assert_eq!(reply(&mut theirs), Reply::Refused(Rejection::NotLeader(None)));
    assert!(waits(&mut late));
    assert_eq!(keys(&queue.take(true)), ["late"]);
}

#[test]
fn timeout_error_distinguishes_no_leader_from_overload() {
    let queue = queue();
    let tickets = ["a", "b", "c"].map(|name| queue.push(put(name)).expect("queued"));
    queue.without_leader(&no_leader());
    assert_eq!(tickets[0].give_up().reason(), Reason::NoLeader);
    queue.with_leader();
    assert_eq!(tickets[1].give_up().reason(), Reason::Overloaded);
    let entry = queue.take(true);
    assert_eq!(keys(&entry), ["c"]);
    // The leader was lost before the entry was written.
    queue.put_back(entry, &no_leader());
    assert_eq!(tickets[2].give_up().reason(), Reason::NoLeader);
}

#[test]
fn close_refuses_waiting_commands_but_not_those_in_flight() {
    let queue = queue();
    let mut on_its_way = queue.push(put("on its way")).expect("queued");
    let mut sent_back = queue.push(put("sent back")).expect("queued");
    let mut entry = queue.take(true);
    let mut waiting = queue.push(put("waiting")).expect("queued");
    let left = queue.push(put("left")).expect("queued");
    let mut theirs = queue.push_forwarded(vec![put("theirs")]).expect("queued");
    drop(left);

    queue.close();
    assert_eq!(refused(&mut waiting), Reason::NotServing);
    let Reply::Refused(Rejection::NotHere(why)) = reply(&mut theirs) else {
        panic!("a forwarded command must be rejected with NotHere")
    };
    assert_eq!(why, "the node is stopping");
    assert_eq!(refusal_of(queue.push(put("late"))), Reason::NotServing);
    let late = queue.push_forwarded(vec![put("late")]).expect_err("closed");
    assert_eq!(late.reason(), Reason::NotServing);
    assert_eq!(now(pin!(queue.wait())), Some(false), "the queue is closed and empty");

    let back = entry.pop().into_iter().collect();
    queue.put_back(back, &no_quorum());
    assert_eq!(refused(&mut sent_back), Reason::NoQuorum, "nothing waits in a closed queue");
    for queued in entry {
        queued.answer(&mut std::iter::once(stored(1)), None, None);
    }
    assert!(now(&mut on_its_way).expect("answered").is_ok());
    assert!(queue.take(true).is_empty());
}

#[tokio::test]
async fn proposer_wakes_for_new_and_returned_commands_and_close() {
    let queue = Arc::new(queue());
    let woken = async |by: &mut dyn FnMut()| {
        let waits = Arc::clone(&queue);
        let waiting = tokio::spawn(async move { waits.wait().await });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished(), "there is nothing yet");
        by();
        timeout(DEADLINE, waiting).await.expect("it is woken").expect("no panic")
    };
    let mut tickets = Vec::new();
    assert!(woken(&mut || tickets.push(queue.push(put("a")).expect("queued"))).await);
    let mut entry = queue.take(true);
    assert!(woken(&mut || queue.put_back(std::mem::take(&mut entry), &no_quorum())).await);
    queue.take(true);
    assert!(!woken(&mut || queue.close()).await);
}

#[test]
fn only_deletes_make_room_on_a_full_disk() {
    let queue = queue();
    let _own = [delete("a"), put("b")].map(|command| queue.push(command).expect("queued"));
    let _theirs = [vec![delete("c"), delete("d")], vec![delete("e"), put("f")]]
        .map(|commands| queue.push_forwarded(commands).expect("queued"));
    let entry = queue.take(true);
    let deletes: Vec<_> = entry.iter().map(QueuedCommands::is_delete).collect();
    assert_eq!(deletes, [true, false, true, false]);
}

#[test]
fn each_error_maps_to_a_rejection_for_the_forwarding_node() {
    let why = || "why".to_owned();
    for (reason, expected) in [
        (Reason::NoLeader, Rejection::NotLeader(None)),
        (Reason::NoQuorum, Rejection::NoQuorum(why())),
        (Reason::Overloaded, Rejection::Overloaded(why())),
        (Reason::DiskFull, Rejection::DiskFull(why())),
        (Reason::FailedPrecondition, Rejection::Precondition(why())),
        (Reason::NotServing, Rejection::NotHere(why())),
    ] {
        let queue = queue();
        let mut theirs = queue.push_forwarded(vec![put("theirs")]).expect("queued");
        for queued in queue.take(true) {
            queued.refuse(Error::new(reason, why()));
        }
        assert_eq!(reply(&mut theirs), Reply::Refused(expected), "{reason:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn steps_are_forwarded_in_one_batch_with_a_message_per_lock_request() {
    let step = |step| Command::from(Change::txn_step(step));
    let finish = |id| step(TxnStep::Finish { id: TxnId(id), decided: None });
    let prepare = |id| {
        let part = Txn {
            conditions: Vec::new(),
            operations: Vec::new(),
            otherwise: Vec::new(),
            found_bytes_max: 0,
        };
        let (home, not_after) = (ShardId(0), Timestamp::BEGINNING);
        step(TxnStep::Prepare(Prepare { id: TxnId(id), age: 1, home, not_after, part }))
    };
    let queue = queue();
    let _tickets =
        [put("a"), put("b"), finish(1), finish(2), finish(3), prepare(4), prepare(5), finish(6)]
            .map(|command| queue.push(command).expect("within the budget"));
    let sizes: Vec<_> = into_messages(queue.take(false)).iter().map(Vec::len).collect();
    assert_eq!(sizes, [2, 3, 1, 1, 1]);
}
