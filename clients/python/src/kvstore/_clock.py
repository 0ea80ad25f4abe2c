"""Clocks that keep running while an application's test fakes the time, for example with freezegun or time-machine."""

import sys
import time
from collections.abc import Callable
from functools import partial
from types import BuiltinFunctionType

# freezegun does not fake `clock_gettime`. Where that is missing, `partial` hides the function from freezegun's search.
_HAS_CLOCK_IDS = hasattr(time, "clock_gettime")
monotonic: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_MONOTONIC) if _HAS_CLOCK_IDS else partial(time.monotonic)
)
_realtime: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_REALTIME) if _HAS_CLOCK_IDS else partial(time.time)
)


def wall_time() -> float:
    """Returns the system's seconds since the Unix epoch."""
    # time-machine changes the built-in functions themselves.
    hatch = getattr(sys.modules["time_machine"], "escape_hatch", None) if "time_machine" in sys.modules else None
    if hatch is not None and hatch.is_travelling():
        return float(hatch.time.time())
    return _realtime()


class _AnchoredTimeout(float):
    """A timeout that yields the real deadline when it is added to a faked time."""

    def __radd__(self, _: float) -> float:
        return wall_time() + float(self)


def grpc_timeout(seconds: float) -> float:
    """Returns the `timeout` of an RPC. gRPC adds it to `time.time()`, but compares the sum with the system's clock."""
    is_real = isinstance(time.time, BuiltinFunctionType) and abs(time.time() - wall_time()) < 0.01
    return seconds if is_real else _AnchoredTimeout(seconds)
