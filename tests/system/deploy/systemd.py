"""Checks deploy/systemd/kvstore.service against systemd and the program: tests/system/run deploy/systemd [PROGRAM]

systemd-analyze has to find nothing wrong, and little exposure, where it is installed. Then the unit's
own command runs with its environment and the example configuration, in a directory of its own. It
says when it has started and when it stops, a reload leaves it running, a stop ends it in time, and
the exit codes are those that the unit knows. PROGRAM is target/release/kvstore by default.
"""

import os
import pathlib
import shutil
import signal
import socket
import subprocess
import sys
import tempfile

from tests.system.harness import ROOT, wait_until

UNIT = ROOT / "deploy/systemd/kvstore.service"
EXAMPLE = UNIT.with_name("application.yml")
RELEASE = ROOT / "target/release/kvstore"
INSTALLED = "/usr/local/bin/kvstore"
START_SECONDS = 20
FREE_PORTS = ["--port", "0", "--grpc-port", "0"]
# Most exposure, in tenths, as `systemd-analyze security` counts it.
EXPOSURE_MAX = 20
# Exit codes of the program after which no restart helps.
WRONG_USAGE, WRONG_SETTINGS = 2, 4


def options(text: str) -> dict[str, str]:
    """The options of the unit; none of those that are read here is repeated."""
    pairs = [line.split("=", 1) for line in text.splitlines() if "=" in line and not line.startswith("#")]
    return {name: value for name, value in pairs}


def systemd_finds_nothing_wrong(text: str, program: pathlib.Path, directory: pathlib.Path) -> None:
    if not shutil.which("systemd-analyze"):
        print("systemd-analyze is not installed: the unit's syntax is not checked")
        return
    copy = directory / UNIT.name
    copy.write_text(text.replace(INSTALLED, str(program)), encoding="utf-8")

    def analyze(*words: str) -> subprocess.CompletedProcess[str]:
        command = ["systemd-analyze", "--no-pager", *words, str(copy)]
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)

    found = analyze("verify", "--man=no")
    assert found.returncode == 0 and not found.stdout, found.stdout
    found = analyze("security", "--offline=true", f"--threshold={EXPOSURE_MAX}")
    assert found.returncode == 0, found.stdout


def the_program_does_what_the_unit_expects(text: str, program: pathlib.Path, directory: pathlib.Path) -> None:
    unit = options(text)
    command = unit["ExecStart"].replace(INSTALLED, str(program)).split()
    # The unit names directories that systemd makes; here they are below one of this check.
    environment = dict(pair.split("=", 1) for pair in unit["Environment"].replace("/var/lib/kvstore", str(directory / "state")).split())
    shutil.copy(EXAMPLE, directory)
    known = subprocess.run([program, "config"], cwd=directory, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout
    rows = {row[0]: row[1:] for row in map(str.split, known.splitlines())}
    for key, variable in (("kvstore.storage.data-dir", "KVSTORE_STORAGE_DATADIR"), ("kvstore.backup.dir", "KVSTORE_BACKUP_DIR")):
        assert rows[key] == [environment[variable], "environment", variable], rows[key]
    stop_seconds = int(unit["TimeoutStopSec"])
    assert int(rows["kvstore.shutdown.timeout"][0].removesuffix("s")) < stop_seconds, rows["kvstore.shutdown.timeout"]

    # systemd listens there.
    told = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    told.settimeout(START_SECONDS)
    told.bind(str(directory / "notify"))
    environment["NOTIFY_SOCKET"] = str(directory / "notify")
    assert unit["Type"] == "notify", unit["Type"]
    with open(directory / "log", "w+", encoding="utf-8") as log:
        node = subprocess.Popen([*command, *FREE_PORTS], cwd=directory, env=environment, stdout=log, stderr=log)
        try:
            assert told.recv(100) == b"READY=1\n"
            wait_for(log.name, " ready ")
            assert not (directory / "logs").exists(), "a service must log only to standard output"
            assert unit["ExecReload"] == "/bin/kill -HUP $MAINPID", unit["ExecReload"]
            node.send_signal(signal.SIGHUP)
            wait_for(log.name, "SIGHUP")
            node.send_signal(signal.SIGTERM)
            assert told.recv(100) == b"STOPPING=1\n"
            assert node.wait(stop_seconds) == 0, node.returncode
        finally:
            node.kill()
            node.wait()
    final = unit["RestartPreventExitStatus"].split()
    for wrong, code in (("--no-such-option", WRONG_USAGE), ("--set=server.port=many", WRONG_SETTINGS)):
        ended = subprocess.run([*command, wrong], cwd=directory, env=environment, stderr=subprocess.DEVNULL, check=False).returncode
        assert ended == code and str(code) in final, (wrong, ended, final)


def wait_for(log: str, word: str) -> None:
    """Waits until the log holds `word`."""
    path = pathlib.Path(log)
    wait_until(lambda: f"the log holds {word!r}:\n{path.read_text()}", lambda: word in path.read_text(), START_SECONDS, 0.02)


def main() -> None:
    program = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else os.environ.get("KVSTORE", RELEASE)).resolve()
    text = UNIT.read_text(encoding="utf-8")
    for check in (systemd_finds_nothing_wrong, the_program_does_what_the_unit_expects):
        with tempfile.TemporaryDirectory() as directory:
            check(text, program, pathlib.Path(directory))
        print(f"passed: {check.__name__}")


if __name__ == "__main__":
    main()
