"""Runs shell commands, and waits for conditions."""

import subprocess
from collections.abc import Callable

from tests.system import harness

COMMAND_SECONDS_MAX = 900
WAIT_SECONDS_MAX = 300


class CommandError(Exception):
    """A command exited with an error."""


def shell(script: str, stdin: str = "") -> str:
    """Runs a Bash script that stops at its first error, and returns its standard output."""
    command = ["timeout", str(COMMAND_SECONDS_MAX), "bash", "-eo", "pipefail", "-c", script]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise CommandError(f"{script}\nexited with {result.returncode}:\n{result.stdout[-3000:]}{result.stderr[-3000:]}")
    return result.stdout.strip()


def expect_failure(command: str, message: str) -> None:
    """Checks that a command fails, and that its output contains `message`."""
    output = shell(f"! {command} 2>&1")
    assert message in output, f"{command} did not print {message!r}:\n{output}"


def wait_until[T](what: str, probe: Callable[[], T]) -> T:
    """Returns the first true result of `probe`. Failed commands and connections count as false."""
    return harness.wait_until(what, probe, WAIT_SECONDS_MAX, 2, retry_on=(CommandError, OSError))
