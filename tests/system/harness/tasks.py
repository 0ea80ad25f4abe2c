"""Helpers for the threads and processes that run beside a measurement."""

import select
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager

from tests.system.harness import Failure, require, sleep, wait_until


@contextmanager
def background(task: Callable[[threading.Event], None]) -> Iterator[None]:
    """Runs a task in a thread. When the block ends, sets the task's event and raises the task's error, if any."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(task, stop)
        try:
            yield
        finally:
            stop.set()
        result.result()


def first_line(process: subprocess.Popen[str], failure: str) -> str:
    output = process.stdout
    assert output
    wait_until("a command responds", lambda: select.select([output], [], [], 0.2)[0])
    line = output.readline().strip()
    require(line, failure)
    return line


def repeated(task: Callable[[], None], interval: float) -> AbstractContextManager[None]:
    """Repeats a task in a thread until the block ends."""

    def repeat(stop: threading.Event) -> None:
        task()
        while not stop.wait(interval):
            task()

    return background(repeat)


def time_until(condition: Callable[[], object], timeout: float) -> float | None:
    """Returns the seconds until the condition holds, or None after the timeout."""
    start = time.monotonic()
    while not condition():
        if time.monotonic() - start > timeout:
            return None
        sleep(0.2)
    return time.monotonic() - start


def describe(error: BaseException) -> str:
    return str(error) if isinstance(error, Failure) else repr(error)
