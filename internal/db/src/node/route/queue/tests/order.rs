//! Tests of the order of commands while a shard closes, reopens or is retired.

use super::*;
use crate::command::Split;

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
