"""The clients under gevent and eventlet. Each test has its own process, because monkey-patching is permanent."""

import subprocess
import sys

import pytest

GEVENT = "import gevent.monkey; gevent.monkey.patch_all()\n"
INIT_GEVENT = "import grpc.experimental.gevent; grpc.experimental.gevent.init_gevent()\n"
EVENTLET = "import eventlet; eventlet.monkey_patch()\n"

ALWAYS_WORKS = """
import asyncio, queue, sys, time, uuid
from concurrent.futures import ThreadPoolExecutor
from kvstore import AsyncClient, Client

kv = Client(sys.argv[1], timeout=30)
key = str(uuid.uuid4())
pool = ThreadPoolExecutor(30)

kv.put(key, 1)
assert [entry.key for entry in kv.scan(prefix=key)] == [key]
assert next(kv.watch(keys=[key], state=True)).key == key

with kv.lock(f"lock/{key}") as first:
    waiter = pool.submit(kv.lock, first.name)
    # Long enough for the holder's and the waiter's watches to start.
    assert not first.lease.wait_lost(0.3)
    assert not waiter.done()
waiter.result().release()

with kv.lease(3) as lease:
    granted = lease._sent
    while lease._sent == granted:
        assert not lease.wait_lost(0.05)
"""

STREAMS_WORK = """
# More streams, and more clients, than gevent's pool has threads.
changes = queue.Queue()
clients = [kv] * 12 + [Client(sys.argv[1], timeout=30) for _ in range(12)]
caches = [each.cache(key, on_change=lambda key, old, new: changes.put(new.json())) for each in clients]

watch = kv.watch(keys=[key], progress=True)
next(watch)
watched = pool.submit(next, (change for change in watch if change.entry))
with kv.session() as session:
    session.put(key, 2).result()

assert [changes.get() for _ in caches] == [2] * len(caches)
assert watched.result().entry.json() == 2
watch.close()
for each in caches + clients:
    each.close()
"""

STREAMS_FAIL = """
for call in (
    lambda: kv.cache(key),
    kv.session,
    lambda: next(kv.watch(keys=[key])),
    lambda: next(kv.election(key).observe()),
    lambda: asyncio.run(AsyncClient(sys.argv[1]).get(key)),
):
    print(pool.submit(call).exception())
"""


def run(program, endpoints):
    command = [sys.executable, "-c", program + "pool.shutdown()", endpoints]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
    return done


@pytest.mark.parametrize(
    "setup",
    [GEVENT + INIT_GEVENT, "import kvstore\n" + GEVENT + INIT_GEVENT, EVENTLET.replace("()", "(thread=False)")],
    ids=["gevent", "gevent after the import", "eventlet"],
)
def test_everything_works_with_the_remedy(setup, endpoints):
    assert "greenlets" not in run(setup + ALWAYS_WORKS + STREAMS_WORK, endpoints).stderr


@pytest.mark.parametrize(
    ("setup", "remedy"),
    [(GEVENT + "import grpc.experimental.gevent\n", "init_gevent()"), (EVENTLET, "thread=False")],
    ids=["gevent", "eventlet"],
)
def test_streams_name_the_remedy_instead_of_freezing(setup, remedy, endpoints):
    done = run(setup + ALWAYS_WORKS + STREAMS_FAIL, endpoints)

    *streams, async_client = done.stdout.splitlines()
    assert [remedy in error for error in streams] == [True] * 4
    assert async_client.endswith("use Client")
    assert remedy in done.stderr, "the watch in the main greenlet logs a warning"
