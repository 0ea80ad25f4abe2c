"""Compares the job queues of one node with PostgreSQL's SKIP LOCKED, and measures a feed. See benches/README.md."""

import argparse
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benches.indexes import PostgreSQL
from tests.system.harness import ROOT, cluster, run


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kvstore", default=str(ROOT / "target/dist/kvstore"), help="the binary")
    parser.add_argument("--postgresql", help="the directory of PostgreSQL's programs; by default they are installed")
    parser.add_argument("--rounds", type=int, default=3)
    parser.set_defaults(callers=16)
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as home, ExitStack() as stack, cluster(options.kvstore) as (node,):
        program = Path(home, "load")
        run("go", "-C", ROOT / "benches/clients/go", "build", "-o", program, "./queues")

        postgresql = PostgreSQL(options, Path(home), stack)
        subprocess.run([program, f"{node.host}:{node.peer_port}", f"127.0.0.1:{postgresql.port}", str(options.rounds)], check=True)


if __name__ == "__main__":
    main()
