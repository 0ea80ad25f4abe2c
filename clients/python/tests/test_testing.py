"""The test server and its pytest plugin."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from test_cache import until

from kvstore import KvError
from kvstore.testing import Server


def script(directory, body):
    path = directory / "kvstore"
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return path


def has_exited(pid):
    """True for a zombie too, because a container may have no process that reaps orphans."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", pid], capture_output=True, text=True).stdout.strip()
    return state[:1] in ("", "Z")


@pytest.mark.parametrize("kvstore_settings", [{"kvstore.limits.value-size": 1024}])
def test_servers_are_isolated_and_ignore_the_environment(kvstore_server, monkeypatch, tmp_path):
    monkeypatch.setenv("KVSTORE_ENDPOINTS", kvstore_server.endpoint)
    monkeypatch.setenv("KVSTORE_SECURITY_DIR", str(tmp_path / "missing"))

    with Server() as other:
        other.client().put("a", "x" * 2000)
        assert other.log.exists()
        assert kvstore_server.client().get("a") is None
        with pytest.raises(KvError, match="value-size"):
            kvstore_server.client().put("a", "x" * 2000)

    assert not other.log.parent.exists()
    other.close()


def test_start_failures_name_the_cause(tmp_path, monkeypatch):
    with pytest.raises(RuntimeError, match="no-such-setting"):
        Server({"kvstore.no-such-setting": 1})
    with pytest.raises(RuntimeError, match=r"cannot run .*missing.*set KVSTORE"):
        Server(binary=tmp_path / "missing")
    with pytest.raises(RuntimeError, match=r"unrecognized subcommand\nset KVSTORE"):
        Server(binary=script(tmp_path, "echo unrecognized subcommand >&2; exit 2"))

    monkeypatch.setattr("kvstore.testing._START_SECONDS", 0.05)
    monkeypatch.setattr("kvstore.testing._STOP_SECONDS", 0.05)
    with pytest.raises(RuntimeError, match=r"not ready within.*killed"):
        Server(binary=script(tmp_path, "printf {; exec sleep 60"))


def test_crash_of_the_binary_on_the_path_is_reported(tmp_path, monkeypatch):
    script(tmp_path, """echo '{"grpc":"","http":"","log":""}'; echo crashed >&2; exit 3""")
    monkeypatch.delenv("KVSTORE", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path))

    server = Server()
    with pytest.raises(RuntimeError, match="exited with 3: crashed"):
        server.close()


def test_killed_test_leaves_no_process_or_directory():
    program = "from kvstore.testing import Server; s = Server(); print(s._process.pid, s.log, flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as test:
        pid, log = test.stdout.readline().decode().strip().split(" ", 1)
        assert not has_exited(pid)
        os.kill(test.pid, signal.SIGKILL)

    until(lambda: has_exited(pid) and not Path(log).parent.exists())


def test_plugin_is_inert_until_used_and_works_under_xdist(tmp_path):
    (tmp_path / "test_project.py").write_text("""
import sys

def test_unrelated():
    assert not {"grpc", "kvstore"} & sys.modules.keys()

def test_store(kvstore_client):
    kvstore_client.put("a", 1, if_unchanged=None)
    assert "pydantic" not in sys.modules
""")

    command = [sys.executable, "-m", "pytest", "-W", "error", "--dist", "each", "--tx", "2*popen"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert (done.returncode, "4 passed" in done.stdout) == (0, True), done.stdout
