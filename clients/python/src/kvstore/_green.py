"""Detects gevent and eventlet, which replace threads with greenlets.

gRPC waits in native code, so a greenlet that waits for an idle stream stops all other greenlets. gRPC's `init_gevent`
moves those waits to gevent's thread pool. The client does not call it, because it affects every user of gRPC in the
process and must precede their first channel. eventlet has no equivalent.
"""

import logging
import sys
from weakref import WeakSet

#: The threads of gevent's pool that streams leave for unary calls and DNS. This is the pool's default size.
SPARE_THREADS = 10

_REMEDIES = {
    "gevent": "call grpc.experimental.gevent.init_gevent() after monkey-patching and before the first gRPC call",
    "eventlet": "use eventlet.monkey_patch(thread=False) and wait in a native thread, or switch to gevent",
}
_stream_channels: WeakSet[object] = WeakSet()


def library() -> str | None:
    """Returns the name of the library that has patched threads, if any."""
    if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"):
        return "gevent"
    if (patcher := sys.modules.get("eventlet.patcher")) and patcher.is_monkey_patched("thread"):
        return "eventlet"
    return None


def is_cooperative() -> bool:
    """True if threads are greenlets, and gRPC yields while it waits."""
    # gRPC has no public query for this. If the flag disappears, assume that importing the module implies the call.
    imported = "grpc.experimental.gevent" in sys.modules
    return library() == "gevent" and bool(getattr(sys.modules["grpc._cython.cygrpc"], "g_gevent_activated", imported))


def streams_block() -> bool:
    """True if waiting for a stream would stop all other greenlets."""
    return library() is not None and not is_cooperative()


def check_background_stream(feature: str) -> None:
    """Raises if `feature`, which reads a stream in its own thread, would freeze the process."""
    if streams_block():
        raise RuntimeError(_explain(feature))


def check_watch() -> None:
    """Rejects a blocking watch in a spawned greenlet. Elsewhere it only warns, because there may be no other work."""
    if not streams_block():
        return

    current = sys.modules["greenlet"].getcurrent()
    gevent = sys.modules["gevent"] if library() == "gevent" else None
    spawned = isinstance(current, gevent.Greenlet) if gevent else current.parent is not None
    if spawned:
        raise RuntimeError(_explain("a watch"))
    logging.getLogger("kvstore").warning(_explain("a watch"))


def reserve_thread(channel: object) -> None:
    """Grows gevent's pool for a stream channel, which occupies a thread. With a full pool, every call would hang."""
    _stream_channels.add(channel)
    pool = sys.modules["gevent"].get_hub().threadpool
    pool.maxsize = max(pool.maxsize, len(_stream_channels) + SPARE_THREADS)


def _explain(feature: str) -> str:
    name = library()
    assert name is not None
    return f"under {name}, {feature} blocks all other greenlets; {_REMEDIES[name]}"
