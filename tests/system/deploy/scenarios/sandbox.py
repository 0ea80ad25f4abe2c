"""Isolates a test in its own Linux namespaces and cgroups.

The sandbox has no route to other machines. All of its processes and mounts end with its first process.
"""

import os
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from tests.system.deploy.scenarios.commands import shell

CGROUPS = Path("/sys/fs/cgroup")
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--fork", "--kill-child", "--mount-proc"]
# Bash is the first process, because it reaps orphans.
INIT = ["bash", "-c", '"$@"; exit $?', "init"]
KERNEL_PROBE = """
    ip link add bridge0 type bridge; ip link add veth0 type veth peer name veth1
    nft 'add table ip probe; add chain ip probe out { type nat hook output priority 0; }'
    grep -qw overlay /proc/filesystems
"""


@dataclass
class Hierarchy:
    """A cgroup hierarchy, and this process's group in it."""

    controllers: str
    group: str

    @property
    def mount_point(self) -> Path:
        return CGROUPS / (self.controllers.removeprefix("name=") or "unified")


def hierarchies() -> list[Hierarchy]:
    rows = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return [Hierarchy(controllers, group.lstrip("/")) for _, controllers, group in rows]


def why_unsupported() -> str | None:
    """Returns the reason why this machine cannot run the sandbox, if it cannot."""
    if os.geteuid() != 0:
        return "they need root"
    if (CGROUPS / "cgroup.controllers").exists():
        return "they need cgroup v1, and this machine has only v2"

    try:
        has_features = run(["bash", "-ec", KERNEL_PROBE], dict(os.environ)) == 0
    except (OSError, subprocess.SubprocessError) as error:
        return f"they need their own cgroups and namespaces: {error}"
    return None if has_features else "they need namespaces, bridges, nftables and overlayfs"


def run(command: list[str], environment: dict[str, str]) -> int:
    """Runs `command` in a new sandbox, within the caller's resource limits. Returns its exit code."""
    groups = [hierarchy.mount_point / hierarchy.group / f"kvstore-test-{os.getpid()}" for hierarchy in hierarchies()]

    def enter_groups() -> None:
        for group in groups:
            (group / "cgroup.procs").write_text("0")

    try:
        for group in groups:
            create_group(group)
        return subprocess.call([*UNSHARE, *INIT, *command], env=environment, preexec_fn=enter_groups)
    finally:
        for group in groups:
            remove_group(group)


def create_group(group: Path) -> None:
    group.mkdir()
    # By default, all processes of the sandbox together would get as much CPU time as one thread outside it.
    if (group / "cpu.shares").exists():
        (group / "cpu.shares").write_text("10240")
    for name in ("cpuset.cpus", "cpuset.mems"):
        if (group / name).exists():
            (group / name).write_text((group.parent / name).read_text())


def remove_group(group: Path) -> None:
    """Removes a group and its descendants, once the kernel has released their processes."""
    for _ in range(100):
        try:
            for directory, _children, _files in os.walk(group, topdown=False):
                os.rmdir(directory)
            return
        except OSError:
            time.sleep(0.1)
    print(f"warning: cannot remove {group}")


def prepare() -> None:
    """Hides the machine's sockets, state and cgroups. Call this first inside the sandbox."""
    assert os.getppid() == 1 and not shell("ip route"), "this process is not in a sandbox"
    shell(f"""
        mount -t sysfs none /sys
        for directory in /run /var/lib /var/log {CGROUPS}; do mount -t tmpfs -o mode=755 none $directory; done
        ip link set lo up
    """)

    for hierarchy in hierarchies():
        options = hierarchy.controllers.replace("name=", "none,name=")
        kind = f"cgroup -o {options}" if options else "cgroup2"
        shell(f"mkdir {hierarchy.mount_point}; mount -t {kind} none {hierarchy.mount_point}")
