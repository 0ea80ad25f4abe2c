"""A forked child gets its own connections or an explanatory error. Each case runs in a separate process."""

import os
import secrets
import subprocess
import sys
import textwrap

import pytest

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")

#: Begins every case. A child that hangs is ended by its alarm, which its status tells.
BEGINNING = """
import asyncio, os, signal, sys, threading, time
from kvstore import AsyncClient, Client, KvError

endpoints, key = sys.argv[1:]

def forked(work):
    child = os.fork()
    if child == 0:
        signal.alarm(10)
        try:
            work()
        except BaseException as error:
            print(f"{type(error).__name__}: {error}", file=sys.stderr, flush=True)
            os._exit(1)
        os._exit(0)
    return os.waitpid(child, 0)[1]

def use(client):
    client.put(key, 1)
    assert client.get(key).json() == 1
    assert [entry.key for entry in client.scan(prefix=key)] == [key]

def fresh():
    with Client(endpoints) as client:
        use(client)
"""

#: Begins a case that forks while a thread is inside gRPC. gRPC keeps a pointer into that thread's stack. In the child,
#: glibc gives the stack to one of gRPC's new threads, and gRPC then crashes in about one of four runs, before any code
#: of the client runs. A stack that is too small for gRPC's threads is not reused.
SMALL_STACKS = "threading.stack_size(512 * 1024)\n"


@pytest.fixture(params=["", "1"], ids=["as gRPC is", "with gRPC's fork support"])
def run(request: pytest.FixtureRequest, endpoints: str) -> object:
    """Runs a case, and returns its output and errors."""

    def run_case(case: str) -> tuple[list[str], str]:
        environment = {name: value for name, value in os.environ.items() if name != "GRPC_ENABLE_FORK_SUPPORT"}
        if request.param:
            environment["GRPC_ENABLE_FORK_SUPPORT"] = request.param
        script = BEGINNING + textwrap.dedent(case)
        done = subprocess.run(
            [sys.executable, "-c", script, endpoints, f"fork/{secrets.token_hex(8)}"],
            env=environment,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines(), done.stderr

    return run_case


def test_a_child_forked_under_calls_has_connections_of_its_own(run) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run("""
        client, failures, calls = Client(endpoints), [], [0]

        def work():
            while True:
                try:
                    client.get(key)
                    calls[0] += 1
                except BaseException as error:
                    failures.append(error)

        for _ in range(8):
            threading.Thread(target=work, daemon=True).start()
        for _ in range(5):
            before = calls[0]
            while calls[0] < before + 20:
                time.sleep(0.001)
            print(forked(lambda: use(client)), forked(fresh))
        print(failures)
        sys.stdout.flush()
        os._exit(0)
    """)
    assert printed == ["0 0"] * 5 + ["[]"], errors


def test_a_child_may_fork_again_and_end_as_any_program(run) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run("""
        with Client(endpoints) as client:
            use(client)
            child = os.fork()
            use(client)
            if child:
                print(os.waitpid(child, 0)[1])
            else:
                assert forked(lambda: use(client)) == 0
    """)
    assert printed == ["0"], errors


def test_a_scan_goes_on_in_parent_and_child(run) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run("""
        with Client(endpoints) as client:
            keys = [f"{key}/{number:04}" for number in range(2_100)]
            client.batch_put(dict.fromkeys(keys, 1))
            scan = client.scan(prefix=key + "/")
            found = [next(scan).key]

            def read_until(end):
                assert found + [next(scan).key for _ in range(1, end)] == keys[:end]

            # The child stops in the second page, because the server releases a snapshot after its last page.
            print(forked(lambda: read_until(1_500)))
            read_until(len(keys))
    """)
    assert printed == ["0"], errors


def test_waiting_watch_goes_on_after_a_fork(run) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run("""
        with Client(endpoints) as client:
            began, found = threading.Event(), []

            def follow():
                for change in client.watch(prefix=key, progress=True):
                    began.set()
                    if change.kind == "put":
                        found.append(change.key)
                        return

            thread = threading.Thread(target=follow)
            thread.start()
            began.wait(10)
            print(forked(fresh))
            thread.join(10)
            print(found == [key])
    """)
    assert printed == ["0", "True"], errors


@pytest.mark.parametrize(
    "inside",
    # These clients do not route. A request for the ring would be in flight, and then gRPC's threads may crash the child.
    [
        # An open session.
        "client = Client(endpoints, route=False); session = client.session(); session.put(key, 1).result()",
        # An open AsyncClient, whose loop runs.
        """
        loop = asyncio.new_event_loop()
        threading.Thread(target=loop.run_forever, daemon=True).start()
        client = AsyncClient(endpoints, route=False)
        asyncio.run_coroutine_threadsafe(client.put(key, 1), loop).result()
        """,
    ],
    ids=["session", "AsyncClient"],
)
def test_a_child_that_cannot_work_says_so(run, inside: str) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run(
        SMALL_STACKS
        + textwrap.dedent(inside)
        + textwrap.dedent("""
        async def wait():
            async with AsyncClient(endpoints) as client:
                await client.get(key)

        # Waiting cannot help here. A fork that waits anyway hangs the case.
        from kvstore import _fork
        _fork.WAIT_SECONDS = 3600
        print(forked(fresh), forked(lambda: asyncio.run(wait())))
        sys.stdout.flush()
        os._exit(0)
    """)
    )
    assert printed == ["256 256"], errors
    assert errors.count("RuntimeError: this process was forked while its parent was inside gRPC") == 2, errors


def test_a_fork_waits_for_slow_calls_only_so_long(run) -> None:  # type: ignore[no-untyped-def]
    case = textwrap.dedent("""
        import socket
        from kvstore import _fork
        _fork.WAIT_SECONDS = 0.2
        timeout = 1.5 if _fork.GRPC_FORK_SUPPORT else 3600
        listener = socket.create_server(("127.0.0.1", 0))
        client = Client(f"127.0.0.1:{listener.getsockname()[1]}", timeout=timeout, route=False)

        def get():
            try:
                client.get(key)
            except KvError:
                pass

        threading.Thread(target=get, daemon=True).start()
        connection = listener.accept()[0]
        # Empty settings of HTTP/2, and nothing more.
        connection.sendall(bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
        while b"KvService" not in connection.recv(4096):
            pass
        print(forked(fresh), _fork.GRPC_FORK_SUPPORT)
        sys.stdout.flush()
        os._exit(0)
    """)
    printed, errors = run(SMALL_STACKS + case)

    # gRPC's fork support hangs in a child forked during a call, so the fork waits for the call to finish.
    assert printed in (["256 False"], ["0 True"]), errors


def test_garbage_of_a_closed_asyncio_client_does_not_break_a_child(run) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run("""
        import gc

        async def work():
            async with AsyncClient(endpoints) as client:
                try:
                    await client.put(key, 1, if_version=7)
                except KvError as error:
                    cycle = error

        gc.disable()
        asyncio.run(work())
        print(forked(lambda: asyncio.run(work())))
    """)
    assert printed == ["0"], errors


@pytest.mark.skipif(not os.path.isdir("/proc/self/task"), reason="this system does not list threads in /proc")
def test_grpc_stays_initialized_after_the_last_client_is_freed(run) -> None:  # type: ignore[no-untyped-def]
    # A fork during gRPC's shutdown hangs only rarely, so this test checks that gRPC's threads are never replaced.
    printed, errors = run("""
        import gc

        def threads_of_a_new_client():
            gc.collect()
            with Client(endpoints, route=False) as client:
                client.get(key)
                return set(os.listdir("/proc/self/task")) - {str(os.getpid())}

        def check():
            print(bool(set.intersection(*(threads_of_a_new_client() for _ in range(10)))), flush=True)

        check()
        print(forked(check))
    """)
    assert printed == ["True", "True", "0"], errors


def test_a_child_of_a_closed_asyncio_client_works(run) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run("""
        async def work():
            async with AsyncClient(endpoints) as client:
                await client.put(key, 1)
                assert [entry.key async for entry in client.scan(prefix=key)] == [key]

        asyncio.run(work())
        print(forked(lambda: asyncio.run(work())), forked(fresh))
    """)
    assert printed == ["0 0"], errors


def test_a_session_of_the_parent_refuses_the_child(run) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run("""
        with Client(endpoints) as client:
            with client.session() as session:
                session.put(key, 1).result()
                print(forked(lambda: session.put(key, 2)))
                session.put(key, 3).result()
            print(client.get(key).json(), forked(lambda: use(client)))
    """)
    assert printed == ["256", "3 0"], errors
    assert "the session belongs to the parent of this forked process" in errors


def test_a_cache_stays_current_in_parent_and_child(run) -> None:  # type: ignore[no-untyped-def]
    printed, errors = run("""
        def follows(value):
            client.put(key, value)
            while cache.get(key).json() != value:
                time.sleep(0.005)

        with Client(endpoints) as client:
            client.put(key, 0)
            with client.cache(key) as cache:
                print(forked(lambda: (follows(1), follows(2))), forked(cache.close))
                follows(3)
    """)
    assert printed == ["0 0"], errors


def test_cache_callback_in_a_child_receives_the_changes_since_the_fork(run):
    printed, _ = run("""
        changed = threading.Event()
        client = Client(endpoints)
        cache = client.cache(key, on_change=lambda *_: changed.set())

        def work():
            client.put(key, 1)
            assert key in cache
            changed.wait()

        print(forked(work))
        client.close()
    """)
    assert printed == ["0"]


def test_child_does_not_use_the_request_id_slots_of_its_parent(run):
    printed, errors = run("""
        with Client(endpoints) as client:
            # The second put releases a slot. If both processes took it, the node would reject the later write.
            client.put(key, 0)
            client.put(key, 1)
            print(forked(lambda: (client.get(key), client.put(key, 2))))
            client.put(key, 3)
            print(client.get(key).json(), len(client._endpoints.request_ids._free))
    """)
    assert printed == ["0", "3 1"], errors
