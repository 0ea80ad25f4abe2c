"""The consumer loop of both clients, for what the conformance cases do not show."""

import threading

import pytest
from running import Running, wait_until

from kvstore import AsyncClient, Client, FeedNotFound, Unavailable

pytestmark = pytest.mark.parametrize("kind", [Client, AsyncClient])


@pytest.fixture
def kv(endpoints, key):
    """A client, and a feed named `key` that has one change."""
    with Client(endpoints) as client:
        client.create_feed(key, prefix=key)
        client.put(key, 1)
        yield client
        client.delete_feed(key)


def feed(kv, name):
    return next(each for each in kv.list_feeds() if each.name == name)


def test_consumer_starts_again_after_its_lease_is_revoked(kind, kv, endpoints, key):
    deliveries, revoked = [], threading.Event()

    def script(client, batch):
        deliveries.append((feed(kv, key).lease, [change.key for change in batch.changes]))
        if len(deliveries) == 1:
            # Only the cancellation ends an asyncio handler's wait.
            yield lambda: kind is Client and revoked.is_set()
        else:
            consumer.stop.set()

    consumer = Running(kind, endpoints, "consume", key, script, ttl=3)
    with consumer:
        wait_until(lambda: deliveries)
        assert kv.revoke_lease(deliveries[0][0])
        revoked.set()
        consumer.result()

    (first_lease, first_keys), (second_lease, second_keys) = deliveries
    assert first_lease != second_lease
    assert first_keys == second_keys == [key]
    assert consumer.cancelled.is_set() == (kind is AsyncClient)
    assert (feed(kv, key).lease, feed(kv, key).lag_bytes) == (None, 0)


def test_error_of_the_handler_leaves_the_batch_unacknowledged(kind, kv, endpoints, key):
    # The loop would retry this error if it came from one of its own calls.
    error = Unavailable("the handler's own call failed", "UNAVAILABLE")

    def script(client, batch):
        raise error

    with Running(kind, endpoints, "consume", key, script) as consumer, pytest.raises(Unavailable) as raised:
        consumer.result()

    assert raised.value is error
    assert feed(kv, key).lease is None
    with kv.lease(10) as lease:
        assert [change.entry.json() for change in kv.read_feed(key, lease.id, wait=10).changes] == [1]


def test_missing_feed_ends_the_loop(kind, endpoints, key):
    with Running(kind, endpoints, "consume", key, lambda *_: None) as consumer, pytest.raises(FeedNotFound):
        consumer.result()
