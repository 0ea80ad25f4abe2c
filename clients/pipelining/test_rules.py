"""The rules of "Pipelining" and "Request ids" in clients/SPECIFICATION.md, against a scripted node."""

import itertools
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest
from grpc import StatusCode
from tests.system.harness import wait_until

from caller import LANGUAGE, WAIT_SECONDS, Call, Caller, caller
from scripted import Attempt, EndStream, Outcome, Request, ScriptedNode, Signal, Stream, error, response

BURST_CALLS = 40
#: The age limit of a stream and of a slot, and the pause after a rejected stream.
LIMIT_SECONDS = 10
NUMBERS = itertools.count(1)
#: The scripted node does not speak gRPC-Web.
pytestmark = pytest.mark.parametrize("variant", [it for it in LANGUAGE.variants if it != "grpc-web"])


class Node(ScriptedNode):
    """The first segment of a key selects the behavior. A response has the key's number as its version."""

    def is_delayed(self, request: Request) -> bool:
        return request.key.startswith("slow/")

    def outcome(self, attempt: Attempt) -> Outcome:
        kind, number = attempt.request.key.split("/")
        match kind.split("+"):
            case ["missing"]:
                return error(StatusCode.NOT_FOUND, "KEY_NOT_FOUND")
            case ["invalid"]:
                return error(StatusCode.INVALID_ARGUMENT, "INVALID_JSON")
            case ["declined"] if attempt.stream:
                return Signal.DECLINED
            case ["broken", *_] if len(self.attempts_of(attempt.request)) == 1:
                return EndStream(error(StatusCode.UNAVAILABLE))
            case ["drained", *_] if attempt.stream:
                return EndStream(error(StatusCode.UNAVAILABLE, "NOT_SERVING"))
            case [_, "denied"]:
                return error(StatusCode.PERMISSION_DENIED, "NOT_ALLOWED")
        return response(attempt.request, int(number))

    def attempts_of(self, call: Call | Request) -> list[Attempt]:
        return [attempt for attempt in self.attempts if attempt.request.key == call.key]

    def stream_of(self, call: Call) -> Stream | None:
        return self.attempts_of(call)[0].stream

    def slot_of(self, call: Call) -> tuple[str, int] | None:
        """Returns the slot and the number of a sequenced request id."""
        request_id = self.attempts_of(call)[0].request.request_id
        assert request_id
        if not request_id.startswith("kvseq."):
            return None
        slot, number = re.fullmatch(r"kvseq\.([0-9a-f]{32})\.([1-9][0-9]*)", request_id).groups()
        return slot, int(number)


@contextmanager
def connected(node: Node, variant: str, mode: str = "on") -> Iterator[Caller]:
    with node.serving() as url, caller(url, mode, variant) as client:
        yield client


@contextmanager
def streaming(variant: str, offers_sequences: bool = False) -> Iterator[tuple[Node, Caller]]:
    """Yields a client that has received the response headers of its first stream."""
    node = Node()
    node.offers_sequences = offers_sequences
    with connected(node, variant) as client:
        next_stream(node, client)
        yield node, client


def call(method: str, kind: str = "plain", **options: Any) -> Call:
    return Call(method, f"{kind}/{next(NUMBERS)}", **options)


def lone(client: Caller, method: str = "put") -> Call:
    (plain,) = client.start([call(method)])
    assert plain.wait() == "ok"
    return plain


def next_stream(node: Node, client: Caller, previous: Stream | None = None) -> Stream:
    """Makes lone calls until one uses a stream other than `previous`."""

    def attempt() -> Stream | None:
        stream = node.stream_of(lone(client, "get"))
        return stream if stream is not previous else None

    return wait_until("a call uses a new stream", attempt, 2 * LIMIT_SECONDS, interval=0.05)


def burst(client: Caller, *special: Call, count: int = BURST_CALLS, value: str = "0") -> list[Call]:
    """Starts `special` amid plain calls, and checks that each plain call gets its own result."""
    plain = [call(("get", "put")[number % 2], value=value) for number in range(count)]
    client.start([*plain[: count * 3 // 4], *special, *plain[count * 3 // 4 :]])
    for each in plain:
        assert (each.wait(), each.version) == ("ok", int(each.key.split("/")[1]))
    return plain


def abandoned(node: Node, client: Caller, **options: int) -> Call:
    """Returns a slow put that reached the node, and that has then timed out or was cancelled."""

    def attempt() -> Call | None:
        put = call("put", "slow", **options)
        burst(client, put)
        put.wait()
        return put if node.attempts_of(put) else None

    put = wait_until("a put is sent before it is abandoned", attempt, interval=0)
    assert put.outcome == "unknown"
    return put


def test_lone_and_concurrent_calls_use_the_stream_within_its_limits(variant: str) -> None:
    with streaming(variant) as (node, client):
        calls = [lone(client, "get"), lone(client, "put"), *burst(client, count=300)]
        below, above = call("put", value="1" * 16_000), call("put", value="1" * 16_500)
        calls += [below, *burst(client, below, above, count=200, value="1" * 3_000)]

        assert (below.wait(), above.wait()) == ("ok", "ok")
        assert node.stream_of(above) is None and all(map(node.stream_of, calls))

        def messages() -> list[Any]:
            return [message for stream in node.streams for message in stream.messages]

        # The scheduler decides which calls share a message.
        wait_until("calls share a message", lambda: burst(client) and any(len(it.calls) > 1 for it in messages()))
        for message in messages():
            assert 1 <= len(message.calls) <= 128 and sum(len(it.request) for it in message.calls) <= 64 << 10


def test_first_burst_of_a_new_client_waits_for_the_stream(variant: str) -> None:
    # On a busy machine, a new process may need more than the second that calls wait for the response headers.
    for _ in range(5):
        node = Node()
        with connected(node, variant) as client:
            if all(map(node.stream_of, burst(client))):
                return
    pytest.fail("the first burst always had unary calls")


def test_slow_calls_delay_no_other_call_and_keep_their_own_deadlines(variant: str) -> None:
    with streaming(variant) as (node, client):
        patient = call("put", "slow")
        burst(client, patient)
        hasty = abandoned(node, client, timeout_ms=300)
        assert not patient.done.is_set()

        node.resume()
        assert patient.wait() == "ok"
        (first,), (second, *_) = node.attempts_of(patient), node.attempts_of(hasty)
        assert first.stream and second.stream
        assert 0 < second.timeout_ms <= 300 and first.timeout_ms > 10_000
        # The late result of the hasty call must not reach another call.
        burst(client)


def test_cancellation_ends_only_its_own_call(variant: str) -> None:
    if variant == "threads":
        pytest.skip("a blocking call cannot be cancelled")

    with streaming(variant) as (node, client):
        patient = call("put", "slow")
        burst(client, patient)
        abandoned(node, client, cancel_ms=200)

        node.resume()
        assert patient.wait() == "ok" and len(node.attempts_of(patient)) == 1


def test_each_call_has_its_own_outcome_and_a_declined_call_is_repeated_as_unary(variant: str) -> None:
    with streaming(variant) as (node, client):
        special = [call("get", "missing"), call("put", "invalid"), call("get", "declined")]
        burst(client, *special)

        assert [it.wait() for it in special] == ["missing", "failed", "ok"]
        on_stream = [[bool(attempt.stream) for attempt in node.attempts_of(it)] for it in special]
        assert on_stream == [[True], [True], [True, False]]


def test_write_on_a_broken_stream_is_retried_with_its_request_id(variant: str) -> None:
    with streaming(variant, offers_sequences=True) as (node, client):
        broken = call("put", "broken")
        burst(client, broken)
        assert broken.wait() == "ok"
        first, second = node.attempts_of(broken)
        assert first.request.request_id and second.request == first.request

        # The first attempt may have been applied, so the rejection of the retry does not settle the outcome.
        next_stream(node, client, first.stream)
        assert client.run([call("put", "broken+denied")]) == ["unknown"]


def test_calls_that_an_ending_stream_did_not_start_are_repeated_as_unary(variant: str) -> None:
    with streaming(variant) as (node, client):

        def drain(kind: str) -> Call:
            (put,) = client.start([call("put", kind)])
            put.wait()
            first, second = node.attempts_of(put)
            assert first.stream and not second.stream and second.request == first.request
            assert node.stream_of(lone(client)), "a stream that had results must cause no pause"
            return put

        assert drain("drained").outcome == "ok"
        assert drain("drained+denied").outcome == "failed"


@pytest.mark.parametrize("code", [StatusCode.UNIMPLEMENTED, StatusCode.PERMISSION_DENIED], ids=["old-node", "proxy"])
def test_rejected_stream_falls_back_to_unary_calls(variant: str, code: StatusCode) -> None:
    node = Node()
    node.rejection = error(code)
    with connected(node, variant) as client:
        for _ in range(3):
            burst(client)

        opened = [stream.opened for stream in node.streams]
        assert opened and all(later - earlier > LIMIT_SECONDS - 1 for earlier, later in itertools.pairwise(opened))
        assert len(node.attempts) == 3 * BURST_CALLS


def test_calls_are_unary_while_a_proxy_withholds_the_response_headers(variant: str) -> None:
    node = Node()
    node.responsive.clear()
    with connected(node, variant) as client:
        burst(client)
        # Only the first calls wait, so later calls have time for their RPC within a second.
        wait_until("a call does not wait", lambda: client.run([call("get", timeout_ms=800)]) == ["ok"], LIMIT_SECONDS)
        assert node.streams and not any(attempt.stream for attempt in node.attempts)

        node.resume()
        next_stream(node, client)


def test_idle_stream_ends_and_the_next_carries_calls_before_its_headers(variant: str) -> None:
    with streaming(variant) as (node, client):
        idle = node.stream_of(lone(client))
        assert idle.half_closed.wait(LIMIT_SECONDS / 2)

        node.responsive.clear()
        (put,) = client.start([call("put")])
        wait_until("the put arrives", lambda: node.attempts_of(put), interval=0.02)
        assert node.stream_of(put) not in (None, idle)
        node.resume()
        assert put.wait() == "ok"


def test_stream_is_cancelled_once_no_call_waits_for_it(variant: str) -> None:
    with streaming(variant) as (node, client):
        # The node keeps the stream open, because it owes a result.
        assert node.stream_of(abandoned(node, client, timeout_ms=300)).ended.wait(2 * LIMIT_SECONDS)


def test_option_makes_every_call_unary(variant: str) -> None:
    node = Node()
    with connected(node, variant, "off") as client:
        for _ in range(3):
            burst(client)
        assert node.streams == []


def test_header_of_the_application_reaches_the_node_with_every_call(variant: str) -> None:
    node = Node()
    with connected(node, variant, "header") as client:
        for _ in range(3):
            burst(client)
        assert {attempt.headers.get("x-caller") for attempt in node.attempts} == {"1"}


def test_ids_are_sequenced_only_if_the_latest_stream_offers_it(variant: str) -> None:
    with streaming(variant) as (node, client):
        assert not any(node.slot_of(it) for it in burst(client) if it.method == "put")

        for offers in (True, False):
            node.offers_sequences = offers
            assert client.run([call("get", "broken")]) == ["ok"]
            next_stream(node, client)
            assert bool(node.slot_of(lone(client))) == offers


def test_slot_has_one_call_at_a_time_and_is_reused_only_after_a_success(variant: str) -> None:
    with streaming(variant, offers_sequences=True) as (node, client):
        (slot, first), second = node.slot_of(lone(client)), node.slot_of(lone(client))
        assert first == 1 and second == (slot, 2)

        (invalid,) = client.start([call("put", "invalid")])
        assert invalid.wait() == "failed" and node.slot_of(invalid) == (slot, 3)
        new_slot, number = node.slot_of(lone(client))
        assert new_slot != slot and number == 1

        unknown = abandoned(node, client, timeout_ms=300)
        slow = client.start([call("put", "slow") for _ in range(BURST_CALLS)])
        wait_until("the slow puts arrive", lambda: all(map(node.attempts_of, slow)), interval=0.02)
        slots = {node.slot_of(it)[0] for it in slow}
        assert len(slots) == len(slow)

        node.resume()
        assert {it.wait() for it in slow} == {"ok"}
        later = [node.slot_of(it) for it in burst(client) if it.method == "put"]
        assert slots & {name for name, _ in later}
        assert not {slot, node.slot_of(unknown)[0]} & (slots | {name for name, _ in later})


def old_stream_is_replaced_but_finishes_its_calls(variant: str) -> None:
    with streaming(variant, offers_sequences=True) as (node, client):
        slot, _ = node.slot_of(lone(client))
        taken = time.monotonic()
        (slow,) = client.start([call("get", "slow")])
        wait_until("the slow get arrives", lambda: node.attempts_of(slow), interval=0.02)

        old = node.stream_of(slow)
        next_stream(node, client, old)
        assert old.half_closed.wait(WAIT_SECONDS)
        node.resume()
        assert slow.wait() == "ok" and len(node.attempts_of(slow)) == 1

        wait_until("the slot is too old", lambda: time.monotonic() > taken + LIMIT_SECONDS + 0.5)
        assert node.slot_of(lone(client))[0] != slot


def pause_after_a_rejection_ends(variant: str) -> None:
    node = Node()
    node.rejection = error(StatusCode.UNIMPLEMENTED)
    with connected(node, variant) as client:
        wait_until("a stream is rejected", lambda: lone(client) and node.streams)
        node.rejection = None
        assert next_stream(node, client).opened > node.streams[0].opened + LIMIT_SECONDS - 1


def test_streams_slots_and_pauses_expire(variant: str) -> None:
    # Each scenario takes ten seconds, so they run together.
    scenarios = (old_stream_is_replaced_but_finishes_its_calls, pause_after_a_rejection_ends)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda scenario: scenario(variant), scenarios))
