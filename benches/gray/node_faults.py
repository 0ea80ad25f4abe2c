"""Faults of a node's process or disk. Each fault raises `Failure` if it did not take effect."""

import errno
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from typing import Literal

from tests.system.harness import Node, child, require, run
from tests.system.harness.tasks import background, first_line

SYNC_DELAY_MS = 700
RUN_SECONDS = 0.02
STOP_SECONDS = 0.4
# The images are sparse, so they take only the space that the nodes write.
VOLUME_BYTES = 4 << 30


def mount_volume(node: Node, stack: ExitStack) -> None:
    """Gives the node its own file system. Its log is stored elsewhere, so that faults do not block logging."""
    image = node.directory.with_suffix(".img")
    with image.open("xb") as file:
        file.truncate(VOLUME_BYTES)
    run("mkfs.ext4", "-q", "-m0", "-Elazy_itable_init=1,lazy_journal_init=1", image)
    run("mount", "-o", "loop,noinit_itable", image, node.directory)
    stack.callback(run, "umount", "--lazy", node.directory)


@contextmanager
def killed(node: Node) -> Iterator[None]:
    require(node.stop(signal.SIGKILL) == -signal.SIGKILL, "the node had already exited")
    yield


@contextmanager
def frozen_disk(node: Node) -> Iterator[None]:
    # On an ordinary directory, fsfreeze would freeze the file system that contains the directory.
    assert node.directory.is_mount()

    # The shell thaws the volume when its input closes, which also happens if the benchmark is killed.
    script = """trap '' PIPE; fsfreeze --freeze "$0" || exit; echo frozen; read -r _; fsfreeze --unfreeze "$0" """
    command = ["sh", "-c", script, str(node.directory)]
    with (
        ExitStack() as after_thaw,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True) as shell,
    ):
        first_line(shell, "fsfreeze failed")
        # The probe is a process, because a blocked thread would keep a killed benchmark from closing the shell's input.
        probe = after_thaw.enter_context(child(["touch", str(node.directory / "probe")]))
        yield
        require(probe.poll() is None, "a write to the frozen disk returned")


@contextmanager
def delay_syncs(node: Node, delay_ms: int) -> Iterator[None]:
    """Delays the node's syncs. Afterwards, `was_sync_delayed` returns whether the node made any."""
    trace = node.log.with_suffix(".syncs")
    trace.write_text("")

    calls = "fsync,fdatasync"
    injection = f"--inject={calls}:delay_exit={delay_ms}ms"
    command = ["strace", "-fqq", "--signal=none", f"--trace={calls}", injection, f"-o{trace}", f"-p{node.process.pid}"]
    with child(command) as strace:
        yield
        require(strace.poll() is None or node.process.poll() is not None, "strace exited early")


def was_sync_delayed(node: Node) -> bool:
    return "DELAYED" in node.log.with_suffix(".syncs").read_text()


@contextmanager
def slow_syncs(node: Node, delay_ms: int = SYNC_DELAY_MS) -> Iterator[None]:
    with delay_syncs(node, delay_ms):
        yield
    require(was_sync_delayed(node), "no sync was delayed")


@contextmanager
def starved(node: Node) -> Iterator[None]:
    stopped_seconds = 0.0

    def stop_repeatedly(stop: threading.Event) -> None:
        nonlocal stopped_seconds
        while not stop.wait(RUN_SECONDS):
            with node.frozen():
                stopped_at = time.monotonic()
                stop.wait(STOP_SECONDS)
                stopped_seconds += time.monotonic() - stopped_at

    start = time.monotonic()
    with background(stop_repeatedly):
        yield

    share = stopped_seconds / (time.monotonic() - start)
    require(share > 0.9, f"the node was stopped for only {share:.0%} of the time")


@contextmanager
def full_disk(node: Node) -> Iterator[None]:
    assert node.directory.is_mount()

    with tempfile.TemporaryFile(dir=node.directory) as filler:

        def fill() -> None:
            if free := shutil.disk_usage(node.directory).free:
                try:
                    os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, free)
                except OSError as error:
                    require(error.errno == errno.ENOSPC, f"cannot fill the disk: {error}")

        def keep_full(stop: threading.Event) -> None:
            while not stop.wait(0.1):
                fill()

        fill()
        with background(keep_full):
            yield
        fill()
        require(shutil.disk_usage(node.directory).free < 1 << 20, "the disk is not full")


@dataclass
class Fault:
    description: str
    target: Literal["leader", "follower", "all"]
    inject: Callable[[Node], AbstractContextManager[None]]


FAULTS = {
    "kill": Fault("the leader is killed", "leader", killed),
    "freeze": Fault("the leader's disk hangs", "leader", frozen_disk),
    "slow-sync": Fault(f"the leader's syncs take {SYNC_DELAY_MS} ms", "leader", slow_syncs),
    "starve": Fault("the leader runs for 20 ms in every 420 ms", "leader", starved),
    "full-leader": Fault("another program fills the leader's disk", "leader", full_disk),
    "full-follower": Fault("another program fills a follower's disk", "follower", full_disk),
    "all-slow": Fault("control: all nodes' syncs are slow, so leaders must stay and nodes be ready", "all", slow_syncs),
}
