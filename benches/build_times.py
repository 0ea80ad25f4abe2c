"""Measures first builds and the edit-test cycle, in a fresh clone of HEAD or of --revision. Downloads of crates do not count.

    release  `cargo build --release` with an empty target directory
    dist     `cargo build --profile dist` with an empty target directory
    test     `cargo test` with an empty target directory: the build, and then the tests
    edit     the time from an edit of a router function to the result of its unit test, with incremental compilation
    ci       .ci/run with an empty build cache; installed tools are kept

The default is release, test and edit. Peak memory is the resident size of the largest process. Parallel compilers add to it.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.system.harness import ROOT

EDITED_FILE = "src/db/router/cover.rs"
EDIT_TEST = "env CARGO_INCREMENTAL=1 cargo test --package kvstore-db --lib router::cover::"
EDITS = 3
COMMANDS = {
    "release": ["cargo build --release"],
    "dist": ["cargo build --profile dist"],
    "test": ["cargo test --no-run", "cargo test"],
    "edit": [EDIT_TEST],
    "ci": [".ci/run"],
}
BUILD_VARIABLES = ("CARGO_PROFILE_", "CARGO_TARGET_DIR", "CARGO_BUILD_BUILD_DIR", "CARGO_INCREMENTAL", "KVSTORE")


def measure(clone: Path, command: str, label: str = "") -> None:
    """Runs a command and prints its row. Exits if the command fails."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(BUILD_VARIABLES)}
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        started = time.monotonic()
        process = subprocess.Popen(command.split(), cwd=clone, env=environment, stdout=log, stderr=log)
        _, status, usage = os.wait4(process.pid, 0)
        seconds = time.monotonic() - started
        if status != 0:
            log.seek(0)
            sys.exit("".join(log.readlines()[-60:]) + f"error: {command} failed")

    cpu_minutes = (usage.ru_utime + usage.ru_stime) / 60
    print(f"{seconds:8.0f} {cpu_minutes:12.1f} {usage.ru_maxrss / 2**20:9.1f}  {label or command}", flush=True)


def measure_edits(clone: Path) -> None:
    """Adds a statement to the file's first function, because a comment would need no code generation."""
    file = clone / EDITED_FILE
    for number in range(1, EDITS + 1):
        edited, count = re.subn(r"\bfn \w+[^{;]*\{\n", rf"\g<0>std::hint::black_box({number});\n", file.read_text(), count=1)
        assert count == 1, f"{EDITED_FILE} has no function"
        file.write_text(edited)
        measure(clone, EDIT_TEST, f"the same after edit {number}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", default=["release", "test", "edit"])
    parser.add_argument("--revision", default="HEAD", help="the commit to measure, such as that of the last release")
    arguments = parser.parse_args()
    parts = arguments.parts
    if unknown := set(parts) - COMMANDS.keys():
        parser.error(f"there is no part {', '.join(sorted(unknown))}; choose from {', '.join(COMMANDS)}")

    print(" seconds  CPU minutes  peak GiB  command", flush=True)
    with tempfile.TemporaryDirectory() as directory:
        for part in (name for name in COMMANDS if name in parts):
            # An edit follows the first test run in the same clone, as it does for a developer.
            clone = Path(directory, "test" if part == "edit" else part)
            if not clone.exists():
                subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
                subprocess.run(["git", "checkout", "--quiet", arguments.revision], cwd=clone, check=True)
                subprocess.run(["cargo", "fetch", "--quiet", "--locked"], cwd=clone, check=True)
                # Without this directory, .ci/run would use the shared cache.
                (clone / "target").mkdir()

            for command in COMMANDS[part]:
                measure(clone, command)
            if part == "edit":
                measure_edits(clone)


if __name__ == "__main__":
    main()
