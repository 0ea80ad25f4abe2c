"""Checks the package for Debian: tests/system/run deploy/debian [ARCHIVE]

scripts/debian makes it of ARCHIVE, by default the newest of scripts/release. lintian has to find
nothing, where it is installed. Then the package is installed, used, removed and purged. That happens
on a layer over the files of this machine, which takes all changes and ends with this check. It needs
root and a kernel that has overlayfs.
"""

import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

from tests.system.harness import ROOT, wait_until

START_SECONDS = 20
DATA = "/var/lib/kvstore"
INSIDE = "--inside"


def lintian_finds_nothing(package: pathlib.Path) -> None:
    if not shutil.which("lintian"):
        print("lintian is not installed: the form of the package is not checked")
        return
    command = ["lintian", "--allow-root", "--fail-on=error,warning", "--tag-display-limit=0", str(package)]
    subprocess.run(command, check=True)


class Machine:
    """A layer over the files of this machine."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.root = directory / "root"
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", directory], check=True)
        upper, work = directory / "upper", directory / "work"
        for folder in (self.root, upper, work):
            folder.mkdir()
        layers = f"lowerdir=/,upperdir={upper},workdir={work}"
        subprocess.run(["mount", "-t", "overlay", "overlay", "-o", layers, self.root], check=True)
        for path in ("dev", "proc"):
            subprocess.run(["mount", "--rbind", f"/{path}", self.root / path], check=True)
        for path in ("run", "tmp"):
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", self.root / path], check=True)

    def run(self, *command: str, fed: str = "") -> str:
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C.UTF-8"}
        done = subprocess.run(
            ["chroot", self.root, *command], env=environment, input=fed, text=True, check=False,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )
        assert done.returncode == 0, f"{' '.join(command)}: {done.returncode}\n{done.stdout}"
        return done.stdout.strip()

    def dpkg(self, *words: str) -> None:
        # Triggers of other packages, such as the index of manual pages, take long and prove nothing.
        self.run("dpkg", "--no-triggers", *words)

    def has(self, path: str) -> bool:
        return os.path.lexists(f"{self.root}{path}")


def a_node_runs(machine: Machine) -> None:
    """Runs the command of the unit as its user, with its environment."""
    unit = dict(
        line.split("=", 1) for line in machine.run("cat", "/lib/systemd/system/kvstore.service").splitlines()
        if "=" in line and not line.startswith("#")
    )
    machine.run("install", "-d", "-o", unit["User"], "-m", unit["StateDirectoryMode"], DATA)
    command = f"cd /etc/kvstore && exec env {unit['Environment']} {unit['ExecStart']} --port 0 --grpc-port 0"
    log = machine.root / "tmp/log"
    with open(log, "w", encoding="utf-8") as file:
        node = subprocess.Popen(
            ["chroot", machine.root, "setpriv", f"--reuid={unit['User']}", f"--regid={unit['User']}", "--clear-groups", "sh", "-c", command],
            stdout=file, stderr=file,
        )
    wait_until(lambda: f"the node is ready:\n{log.read_text()}", lambda: " ready " in log.read_text() or node.poll() is not None, START_SECONDS, 0.05)
    assert node.poll() is None, log.read_text()
    node.send_signal(signal.SIGTERM)
    assert node.wait(START_SECONDS) == 0, log.read_text()


def purge_with_data(machine: Machine) -> None:
    machine.dpkg("--install", "/tmp/kvstore.deb")
    machine.run("debconf-set-selections", fed="kvstore kvstore/remove-data boolean true\n")
    machine.dpkg("--purge", "kvstore")


def purge_keeps_other_files(machine: Machine) -> None:
    machine.dpkg("--install", "/tmp/kvstore.deb")
    a_node_runs(machine)
    others = [f"{DATA}/{path}" for path in ("notes.txt", "data/export.ndjson", "backups/postgres/dump.sql")]
    for path in others:
        machine.run("install", "-D", "/dev/null", path)
    purge_with_data(machine)
    left = machine.run("find", DATA, "-type", "f").split()
    assert sorted(left) == sorted(others), f"expected {others} after the purge, found {left}"


def inside(package: pathlib.Path, directory: pathlib.Path) -> None:
    machine = Machine(directory)
    shutil.copy(package, machine.root / "tmp/kvstore.deb")
    machine.dpkg("--install", "/tmp/kvstore.deb")
    assert machine.run("stat", "-c", "%U:%G %a", "/etc/kvstore") == "root:kvstore 750"
    a_node_runs(machine)
    machine.dpkg("--remove", "kvstore")
    assert machine.has(f"{DATA}/data") and machine.has("/etc/kvstore/application.yml")
    assert not machine.has("/usr/bin/kvstore")
    machine.dpkg("--purge", "kvstore")
    assert machine.has(f"{DATA}/data"), "a purge removes data only when it is told to"
    assert not machine.has("/etc/kvstore/application.yml")
    purge_with_data(machine)
    assert not machine.has(DATA), f"the purge left files that postrm does not list: {machine.run('find', DATA)}"
    purge_keeps_other_files(machine)


def main() -> None:
    if sys.argv[1:2] == [INSIDE]:
        inside(pathlib.Path(sys.argv[2]), pathlib.Path(sys.argv[3]))
        return
    made = subprocess.run([ROOT / "scripts/debian", *sys.argv[1:]], stdout=subprocess.PIPE, text=True, check=True).stdout
    package = pathlib.Path(made.partition(": ")[0])
    lintian_finds_nothing(package)
    print("passed: lintian_finds_nothing")
    own = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([*own, sys.executable, ROOT / "tests/system/run", "deploy/debian", INSIDE, package, directory], check=True)
    print("passed: installed, used, removed and purged")


if __name__ == "__main__":
    main()
