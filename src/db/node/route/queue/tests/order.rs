//! Tests of the order of commands through retries, and while a shard closes, reopens or is retired.

use kvstore_core::command::Split;

use super::*;
use crate::raft::write_order::WriteSequence;

/// A session that pipelines the writes of one sequence. The tests use keys only as labels.
struct Pipeline {
    queue: CommandQueue,
    sequence: WriteSequence,
}

impl Pipeline {
    fn new() -> Self {
        Self { queue: queue(), sequence: WriteSequence::default() }
    }

    fn push(&self, command: Command) -> Ticket {
        self.queue.push_until(command, None, Some(self.sequence.next_turn())).expect("queued")
    }

    fn take(&self) -> Vec<QueuedCommands> {
        self.queue.take(false)
    }
}

#[test]
fn pipelined_write_waits_for_its_predecessor_and_is_retried_with_it() {
    let session = Pipeline::new();
    let _first = session.push(put("first"));
    let in_flight = session.take();

    let _second = session.push(put("second"));
    assert!(session.take().is_empty());
    let _other_client = session.queue.push(put("second"));
    assert_eq!(keys(&session.take()), ["second"], "other clients do not wait");
    assert_eq!(now(session.queue.wait()), None, "a waiting write must not cause a busy loop");

    session.queue.put_back(in_flight, &not_leading());
    assert_eq!(keys(&session.take()), ["first", "second"]);
}

#[test]
fn cancelled_write_does_not_release_its_successor_early() {
    let session = Pipeline::new();
    let _first = session.push(put("first"));
    let mut in_flight = session.take();

    drop(session.push(put("second")));
    let _third = session.push(put("third"));
    assert!(session.take().is_empty());

    in_flight.remove(0).answer(&mut std::iter::once(stored(1)), None, None);
    assert_eq!(keys(&session.take()), ["third"]);
}

/// A node that becomes the leader between two messages rejects the first and commits the second.
#[test]
fn pipelined_writes_share_a_message_whatever_their_size() {
    let session = Pipeline::new();
    let _first = session.push(put("first"));
    let _other_client = session.queue.push(put_bytes("other", 20_000));
    let _second = session.push(put_bytes("second", 20_000));
    let _third = session.push(delete("third"));

    let messages = into_messages(session.take());
    let messages: Vec<_> = messages.iter().map(|message| keys(message)).collect();
    assert_eq!(messages, [&["first", "second", "third"][..], &["other"]]);
}

#[test]
fn deferred_write_fails_if_its_entry_applied_its_successor() {
    let session = Pipeline::new();
    let mut tickets = ["first", "second", "third"].map(|label| session.push(put(label)));

    let mut entry = session.take();
    entry.remove(1).answer(&mut std::iter::once(stored(1)), None, None);
    session.queue.put_back(entry, &not_leading());

    assert_eq!(refused(&mut tickets[0]), Reason::Overloaded);
    assert_eq!(keys(&session.take()), ["third"]);
}

/// The lost entry may have skipped the first write, whose request id would then not be recorded.
#[test]
fn only_the_last_write_of_a_lost_message_is_retried() {
    let session = Pipeline::new();
    let mut tickets = ["first", "second"].map(|label| session.push(repeatable(label)));

    session.queue.lost(session.take(), "the connection broke");

    assert_eq!(refused(&mut tickets[0]), Reason::OutcomeUnknown);
    assert_eq!(keys(&session.take()), ["second"]);
}

#[test]
fn write_with_a_request_id_is_not_retried_after_its_timeout() {
    let queue = queue();
    let ticket = queue.push(repeatable("late"));
    let in_flight = queue.take(false);

    drop(ticket);
    queue.lost(in_flight, "the connection broke");
    assert!(queue.take(false).is_empty());
}

#[test]
fn rejected_batches_return_in_order_behind_the_step_that_reopens_the_shard() {
    let queue = queue();
    let _first = queue.push(put("first"));
    let first = queue.take(true);
    let _second = queue.push(put("second"));
    let second = queue.take(true);
    let _third = queue.push(put("third"));
    let _begin = queue.push(Change::Split(Split::Begin { attempt: 2 }).into());

    queue.put_back(first, &not_leading());
    queue.put_back(second, &not_leading());

    let entry = queue.take(true);
    assert!(entry[0].is_copy_step());
    assert_eq!(keys(&entry[1..]), ["first", "second", "third"]);
}

#[test]
fn handover_holds_only_local_commands_and_restores_their_order() {
    let source = queue();
    let _first = source.push(put("first"));
    let mut in_flight = source.take(true);

    let target = queue();
    target.hold();
    let _second = target.push(put("second"));
    let _forwarded = target.push_forwarded(vec![put("forwarded")]);
    assert_eq!(keys(&target.take(true)), ["forwarded"]);

    in_flight[0].put_back();
    target.inherit(in_flight.remove(0));
    target.release();
    assert_eq!(keys(&target.take(true)), ["first", "second"]);
}

#[test]
fn overtaken_write_is_not_retried_and_keeps_an_unknown_outcome() {
    let queue = queue();
    let mut rejected = queue.push(put("rejected")).expect("queued");
    let first = queue.take(true);
    let mut lost = queue.push(repeatable("lost")).expect("queued");
    let second = queue.take(true);

    queue.reject_overtaken();
    queue.put_back(first, &not_leading());
    queue.lost(second, "the connection broke");

    assert_eq!(refused(&mut rejected), Reason::NoLeader);
    assert_eq!(refused(&mut lost), Reason::OutcomeUnknown);
}
