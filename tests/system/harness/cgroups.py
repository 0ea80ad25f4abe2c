"""Limits the memory and disk reads of local nodes with cgroups (v1 or v2). Needs root, or a delegated cgroup."""

import os
import re
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from tests.system.harness import Failure


def counters(path: Path) -> dict[str, int]:
    """Parses a file with one name and one number per line."""
    return {name.rstrip(":"): int(value) for name, value in map(str.split, path.read_text().splitlines())}


def own_cgroup(controller: str) -> Path | None:
    """Returns this process's cgroup in the hierarchy that has the controller, or None if there is no such hierarchy."""
    memberships = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    groups = {name: path for _, names, path in memberships for name in names.split(",")}
    v1_name = "blkio" if controller == "io" else controller

    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        fields = line.split()
        root, mount_point, kind, options = fields[3], Path(fields[4]), fields[-3], fields[-1].split(",")
        if kind == "cgroup" and v1_name in options:
            return mount_point / os.path.relpath(groups[v1_name], root)
        if kind == "cgroup2":
            group = mount_point / os.path.relpath(groups[""], root)
            if controller in (group / "cgroup.controllers").read_text().split():
                return group
    return None


def is_v2(group: Path) -> bool:
    return (group / "cgroup.controllers").exists()


def create_cgroup(parent: Path, name: str, stack: ExitStack) -> Path:
    group = parent / f"kvstore-{os.getpid()}-{name}"
    if not group.exists():
        group.mkdir()
        stack.callback(group.rmdir)
    return group


def enable_controllers(parent: Path, stack: ExitStack) -> None:
    """Enables the memory and I/O controllers for the children of a v2 cgroup, until the stack closes."""
    control = parent / "cgroup.subtree_control"
    available = set((parent / "cgroup.controllers").read_text().split())
    missing = ({"memory", "io"} & available) - set(control.read_text().split())

    # Only a cgroup without processes can enable controllers, so this process moves into a child.
    (create_cgroup(parent, "driver", stack) / "cgroup.procs").write_text("0")
    stack.callback((parent / "cgroup.procs").write_text, "0")

    for controller in missing:
        control.write_text(f"+{controller}")
        stack.callback(control.write_text, f"-{controller}")


def block_device(directory: Path) -> str | None:
    """Returns MAJOR:MINOR of the disk that holds the directory, or None if the file system has no single disk."""
    number = directory.stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if (device / "partition").exists():
        device = device.parent
    return (device / "dev").read_text().strip() if device.exists() else None


@dataclass
class Cgroup:
    """The cgroups of one node. With cgroup v2, both paths are the same."""

    memory: Path
    io: Path | None

    def wrap(self, command: Sequence[str]) -> list[str]:
        """Returns a command that joins the cgroups first, because a node detects its memory limit at startup."""
        for group in {self.memory, self.io or self.memory}:
            command = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs"), *command]
        return list(command)

    def limit_memory(self, limit: int) -> None:
        v2 = is_v2(self.memory)
        (self.memory / ("memory.max" if v2 else "memory.limit_in_bytes")).write_text(str(limit))

        # The v1 file limits the sum of memory and swap.
        swap = self.memory / ("memory.swap.max" if v2 else "memory.memsw.limit_in_bytes")
        if swap.exists():
            swap.write_text("0" if v2 else str(limit))

    def limit_reads(self, device: str, iops: int | None) -> None:
        """Limits the disk reads per second, or removes the limit."""
        assert self.io
        if is_v2(self.io):
            (self.io / "io.max").write_text(f"{device} riops={iops or 'max'}")
        else:
            (self.io / "blkio.throttle.read_iops_device").write_text(f"{device} {iops or 0}")

    def disk_reads(self) -> int:
        """Returns the number of read requests that reached a disk, or 0 if the kernel does not count them."""
        if not self.io:
            return 0
        name, pattern = ("io.stat", r"rios=(\d+)") if is_v2(self.io) else ("blkio.throttle.io_serviced", r"Read (\d+)")
        # A stacked device and its disks each count the same request.
        return max(map(int, re.findall(pattern, (self.io / name).read_text())), default=0)

    def used_bytes(self) -> int:
        return int((self.memory / ("memory.current" if is_v2(self.memory) else "memory.usage_in_bytes")).read_text())

    def anonymous_bytes(self) -> int:
        return counters(self.memory / "memory.stat")["anon" if is_v2(self.memory) else "rss"]

    def oom_kills(self) -> int:
        return counters(self.memory / ("memory.events" if is_v2(self.memory) else "memory.oom_control"))["oom_kill"]


def create_node_cgroups(count: int, limit: int, stack: ExitStack) -> list[Cgroup]:
    """Creates the cgroups below this process's own, so that outer limits still apply."""
    memory, io = own_cgroup("memory"), own_cgroup("io")
    if not memory:
        raise Failure("the memory cgroup controller is not available")

    try:
        if is_v2(memory):
            enable_controllers(memory, stack)
        names = [f"n{index}" for index in range(count)]
        groups = [Cgroup(create_cgroup(memory, name, stack), io and create_cgroup(io, name, stack)) for name in names]
        for group in groups:
            group.limit_memory(limit)
    except OSError as error:
        advice = "run as root, and with cgroup v2 under `systemd-run --scope -p Delegate=yes`"
        raise Failure(f"cannot create cgroups below {memory}: {error}; {advice}") from error
    return groups
