"""The call hook. See "Tracing" in clients/SPECIFICATION.md."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from types import TracebackType

from kvstore import _arguments as arguments

#: Receives a method's name, such as "Put", and returns a context manager that surrounds the call with all its attempts.
#: Entering it may return a mapping with the call's `traceparent` and `tracestate`. It cannot suppress the call's error.
CallHook = Callable[[str], AbstractContextManager[Mapping[str, str] | None]]

#: A call's `traceparent` and `tracestate` headers.
type Trace = tuple[tuple[str, str | bytes], ...]

TRACE_HEADERS = ("traceparent", "tracestate")


def checked_hook(given: CallHook | None) -> CallHook | None:
    """Validates and returns the option `call_hook`."""
    if given is not None and not callable(given):
        raise arguments.wrong_type("call_hook", "a function that returns a context manager", given)
    return given


class HookScope:
    """Runs a hook around one call."""

    def __init__(self, hook: CallHook, method: str) -> None:
        self._manager = hook(method)

    def __enter__(self) -> Trace:
        given = self._manager.__enter__()
        try:
            headers = () if given is None else arguments.mapping("the value of call_hook", given)
            return arguments.headers({name: value for name, value in headers if name in TRACE_HEADERS})
        except BaseException as error:
            self.__exit__(type(error), error, error.__traceback__)
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._manager.__exit__(kind, error, traceback)
