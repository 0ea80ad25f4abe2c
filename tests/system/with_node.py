"""Runs a command beside a fresh standalone node.

The command finds the node in KVSTORE_ENDPOINTS (gRPC) and KVSTORE_HTTP (REST and gRPC-Web), and its binary on PATH. Afterwards the node
must stop cleanly. KVSTORE names the binary (default: target/release/kvstore).
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.system.harness import ROOT, Node, client_tls, logs_on_failure, require, run, serve_command, wait_ready

READY_TIMEOUT = 30


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/with-node", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--secured", action="store_true", help="use TLS; KVSTORE_SECURITY_DIR has a token that may read and write all keys")
    parser.add_argument("--admin", action="store_true", help="with --secured, use an administrator's token, which may also manage indexes")
    parser.add_argument("--set", action="append", default=[], dest="settings", metavar="KEY=VALUE", help="a setting of the node")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="the command and its arguments")
    options = parser.parse_args()

    if not options.command:
        parser.error("name a command")
    if options.admin and not options.secured:
        parser.error("--admin needs --secured")
    return options


def create_token(binary: Path, home: Path, environment: dict[str, str], role: str) -> Path:
    """Creates a user with a role, and returns the directory of its token."""
    as_admin = environment | {"KVSTORE_SECURITY_DIR": str(home / "security/admin"), "KVSTORE_TIMEOUT": "30s"}
    for arguments in (
        ["role", "set", "everything", "--read-all", "--write-all", "--observe"],
        ["user", "set", "tester", "--role", role],
        ["token", "create", "tester", "--out", str(home / "tester")],
    ):
        subprocess.run([binary, *arguments], env=as_admin, stdout=subprocess.DEVNULL, check=True)
    return home / "tester"


def main() -> int:
    options = parse_options()
    binary = Path(os.environ.get("KVSTORE") or ROOT / "target/release/kvstore").resolve()
    # Unwind on SIGTERM, so that the directory is removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    with tempfile.TemporaryDirectory(prefix="kvstore-") as directory, ExitStack() as stack:
        home = Path(directory)
        node = Node("node1", home, home)
        settings = [f"kvstore.backup.dir={home}/backups"]
        if options.secured:
            run(binary, "cert", "create", "--out", home / "security", f"{node.name}={node.host}")
            settings.append(f"kvstore.security.dir={home}/security/{node.name}")
            node.tls = client_tls(home / "security/admin")

        with logs_on_failure([node]):
            # The node inherits the environment, because it may need the credentials of an object store.
            node.start(serve_command(str(binary), node, [node], [*settings, *options.settings]), stack, os.environ)
            wait_ready([node], READY_TIMEOUT)

        path = f"{binary.parent}:{os.environ['PATH']}"
        environment = {**os.environ, "KVSTORE_ENDPOINTS": node.grpc_url, "KVSTORE_HTTP": node.http_url, "PATH": path}
        if options.secured:
            environment["KVSTORE_SECURITY_DIR"] = str(create_token(binary, home, environment, "admin" if options.admin else "everything"))
        status = subprocess.call(options.command, env=environment)

        with logs_on_failure([node]):
            require(node.stop() == 0, "the node did not stop cleanly")
        return status


if __name__ == "__main__":
    sys.exit(main())
