"""Runs the commands in a document as a reader would, and checks their output: tests/system/run docs/commands [--walkthrough] FILE...

In `console` blocks, a line that starts with `$ ` is a command, and the lines after it are its expected output. `...` matches any
text, or any number of lines if it is alone on a line. The number after `"ttl":` counts down, so it matches any number. Each `## `
section is one shell session, so an export lasts until the end of the section. The default addresses in commands are replaced with
KVSTORE_ENDPOINTS and KVSTORE_HTTP, which must point to a running node.

In `sh` blocks, these lines start servers. Each runs in its own shell, which does not see the `export` lines of the block:

    NODE_ID=NAME ... KVSTORE_GRPC_PORT=PORT ... kvstore serve
    kvstore serve --node-id NAME ... --grpc-port PORT ...
    kvstore dev ...

At the end of the section, a node receives SIGTERM and `kvstore dev` receives SIGINT (Ctrl-C). Both must exit with 0. Other lines
and blocks are not run, nor are lines with an IPv4 address outside 127.0.0.0/8, because those describe other machines.

A trailing backslash continues a line in both kinds of block. In `console` blocks, the comment `$ # kill NAME: ...` kills a node,
and `$ # start NAME again: ...` restarts a node that was started with `kvstore serve`.

With --walkthrough, the whole page is one session in the current directory. It starts its own nodes, and ends at the first failure.
Every block runs:

- Every command must succeed, also in `sh` blocks. `cargo run` and `kvstore dev` keep their terminal, so later commands need new exports.
- A `python` block is saved as the file that its first line names, such as `# buy.py`.
- `kvstore watch` keeps running, and its output is compared at the end of the page.
"""

# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, no-check-untyped-defs, no-warn-return-any

import argparse
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.system.harness import Failure, require, wait_until

GRPC, HTTP = "127.0.0.1:9090", "127.0.0.1:8080"
PATIENCE_SECONDS = 120
STEP_SECONDS = 0.05
LOG_LINES_SHOWN = 20


def sections(text):
    return re.split(r"^(?=## )", text, flags=re.MULTILINE)


def blocks(section):
    return re.findall(r"^```(console|sh)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)


def steps(block: str) -> list[list[Any]]:
    """Pairs of a command and the lines it is said to print."""
    found: list[list[Any]] = []
    continued = False
    for line in block.splitlines():
        if continued:
            found[-1][0] += "\n" + line
            continued = line.endswith("\\")
        elif line.startswith("$ "):
            found.append([line[2:], []])
            continued = line.endswith("\\")
        elif found:
            found[-1][1].append(line)
    return found


def pattern(lines: list[str]) -> re.Pattern[str]:
    parts = []
    for line in lines:
        if line == "...":
            parts.append(r"(?:[^\n]*\n)*?")
        else:
            parts.append(".*?".join(map(re.escape, line.split("..."))) + r"\n")
    return re.compile(re.sub(r'"ttl":\d+', r'"ttl":\\d+', "".join(parts)))


def server(line, directory, environment):
    """Starts the node or local cluster on a line of an `sh` block. Returns None for any other line."""
    joined = line.replace("\\\n", "")
    command = re.match(r"\s*(?:\w+=\S*\s+)*kvstore\s+(serve|dev)(?!\S)", joined)
    if not command:
        return None
    words = " ".join(shlex.split(joined, comments=True))
    if re.search(r"\b(?!127\.)\d+\.\d+\.\d+\.\d+\b", words):
        return None
    if command[1] == "dev":
        return DevCluster(line, directory, environment)
    name = re.search(r"(?:\bNODE_ID=|--node-id[ =])(\S+)", words)
    port = re.search(r"(?:\bKVSTORE_GRPC_PORT=|--grpc-port[ =])(\d+)", words)
    return Node(name[1], f"http://127.0.0.1:{port[1]}", line, directory, environment) if name and port else None


class Node:
    """A line that starts a node, and its process."""

    stop_signal = signal.SIGTERM

    def __init__(self, name, endpoint, line, directory, environment):
        self.name = name
        self.endpoint = endpoint
        self.command = line
        self.directory = directory
        # Its shell is a new one, in which nobody has said where a client finds the other node.
        self.environment = {name: value for name, value in environment.items() if not name.startswith("KVSTORE_")}
        self.process = None
        self.start()

    def start(self):
        self.log = tempfile.TemporaryFile()
        self.process = subprocess.Popen(
            ["bash", "-c", self.command], cwd=self.directory, env=self.environment,
            stdin=subprocess.DEVNULL, stdout=self.log, stderr=subprocess.STDOUT, start_new_session=True,
        )

    def lines(self):
        # Not `seek`, which would move where the node writes.
        return os.pread(self.log.fileno(), 1 << 24, 0).decode(errors="replace").splitlines()

    def wait_while_running(self, condition: Callable[[], object]) -> bool:
        """Returns False if the process exits or the time runs out before the condition holds."""

        def holds() -> bool:
            has_exited = self.process.poll() is not None
            if condition():
                return True
            require(not has_exited, f"{self.name} exited")
            return False

        try:
            return wait_until(f"{self.name} is ready", holds, PATIENCE_SECONDS, STEP_SECONDS)
        except Failure:
            return False

    def wait_for_output(self, condition: Callable[[str], object]) -> bool:
        return self.wait_while_running(lambda: condition("".join(f"{line}\n" for line in self.lines())))

    def ready(self):
        """Waits until it serves every shard, as its reader has by the time the next command is typed."""
        health = ["kvstore", "health", "--endpoint", self.endpoint]
        is_ready = self.wait_while_running(lambda: subprocess.run(health, env=self.environment, capture_output=True).returncode == 0)
        return None if is_ready else self.failure("does not become ready")

    def signal(self, number):
        if self.process.poll() is None:
            os.killpg(self.process.pid, number)

    def kill(self):
        self.signal(signal.SIGKILL)
        self.process.wait()

    def stopped(self):
        try:
            if self.process.wait(PATIENCE_SECONDS) == 0:
                return None
        except subprocess.TimeoutExpired:
            self.kill()
        return self.failure("does not stop cleanly")

    def failure(self, what):
        return "\n".join([f"{self.name} {what}:", *self.lines()[-LOG_LINES_SHOWN:]])


class DevCluster(Node):
    """A `kvstore dev` process, which runs its nodes as child processes."""

    stop_signal = signal.SIGINT

    def __init__(self, line, directory, environment):
        super().__init__("kvstore dev", None, line, directory, environment)
        self.pids = {}

    def ready(self):
        """Waits for the export line, and reads the process ids from the table above it."""
        if not self.wait_for_output(lambda output: "export KVSTORE_ENDPOINTS=" in output):
            return self.failure("does not become ready")
        rows = (re.match(r"\s*(\w+) +https?://\S+ +https?://\S+ +(\d+) ", line) for line in self.lines())
        self.pids = {row[1]: int(row[2]) for row in rows if row}
        return None if self.pids else self.failure("does not list its nodes")

    def kill_node(self, name):
        try:
            os.kill(self.pids.pop(name), signal.SIGKILL)
        except ProcessLookupError:
            return self.failure(f"has already lost node {name}")
        return None

    def stopped(self):
        failure = super().stopped()
        # kill_node succeeds only if the node was still running.
        orphans = [name for name in list(self.pids) if self.kill_node(name) is None]
        return failure or (self.failure(f"leaves {', '.join(orphans)} running") if orphans else None)


class CargoRun(Node):
    """The node that `cargo run` starts with the default settings."""

    stop_signal = signal.SIGINT

    def ready(self) -> str | None:
        # A health check could reach another node that already has the default port.
        if not self.wait_for_output(lambda output: " ready " in output):
            return self.failure("does not become ready")
        return None if Path(self.directory, "data").is_dir() else self.failure("keeps no data in ./data")

    def stopped(self) -> str | None:
        if failure := super().stopped():
            return failure
        return None if any("stopped" in line for line in self.lines()) else self.failure("does not log that it stopped")


class Watch(Node):
    """A `kvstore watch` process, which prints the changes that later commands make."""

    def __init__(self, script: str, expected: list[str], directory: str, environment: dict[str, str]) -> None:
        super().__init__("kvstore watch", None, script, directory, environment)
        self.expected = expected

    def ready(self) -> str | None:
        return None if self.wait_for_output(bool) else self.failure("prints nothing")

    def compare(self) -> str | None:
        self.wait_for_output(lambda output: output.count("\n") >= len(self.expected))
        if pattern(self.expected).fullmatch("\n".join([*self.lines(), ""])):
            return None
        return self.failure("\n".join(["should print:", *self.expected, "printed"]))


class Section:
    """One shell, and the nodes that were started beside it."""

    requires_success = False

    def __init__(self, file, environment, directory):
        self.file = file
        self.environment = environment
        self.directory = directory
        self.exports = []
        self.nodes = {}
        self.servers = []
        self.passed = self.failed = 0

    def walk(self, text, own):
        try:
            for kind, block in blocks(text):
                if kind == "console":
                    for command, expected in steps(block):
                        self.type(command, expected, own)
                else:
                    self.start_nodes(block)
        finally:
            self.stop_nodes()

    def count(self, failure):
        if failure is None:
            self.passed += 1
        else:
            self.failed += 1
            print(f"{self.file}: {failure}", file=sys.stderr)

    def type(self, command, expected, own):
        if done := re.fullmatch(r"# (kill|start) (\w+)\b.*", command):
            return self.count(self.do(*done.groups()))
        if command.startswith("export "):
            self.exports.append(command)
        typed = command
        for default, address in own.items():
            typed = typed.replace(default.replace("127.0.0.1", "localhost"), address)
            typed = typed.replace(default, address)
        output = self.run(typed)
        for default, address in own.items():
            output = output.replace(address, default)
        if pattern(expected).fullmatch(output):
            return self.count(None)
        expected = "\n".join(expected)
        return self.count(f"$ {command}\nexpected:\n{expected}\nprinted:\n{output}")

    def run(self, command):
        done = subprocess.run(
            ["bash", "-c", "\n".join(["set -o pipefail", *self.exports, command])],
            cwd=self.directory, env=self.environment,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=PATIENCE_SECONDS,
        )
        output = done.stdout.decode()
        if self.requires_success and done.returncode != 0:
            output += f"(exit code {done.returncode})"
        return output if not output or output.endswith("\n") else output + "\n"

    def start_nodes(self, block):
        started = []
        for line in re.split(r"(?<!\\)\n", block):
            if node := server(line, self.directory, self.environment):
                self.servers.append(node)
                self.nodes[node.name] = node
                started.append(node)
        for node in started:
            self.count(node.ready())

    def do(self, what, name):
        for cluster in self.servers:
            if what == "kill" and isinstance(cluster, DevCluster) and name in cluster.pids:
                return cluster.kill_node(name)
        node = self.nodes.get(name)
        if node is None:
            return f"there is no node {name} to {what}"
        if what == "kill":
            return node.kill()
        if node.process.poll() is None:
            return f"node {name} runs already"
        node.start()
        return node.ready()

    def stop_nodes(self):
        running = [node for node in self.servers if isinstance(node, (CargoRun, DevCluster)) or node.process.poll() is None]
        for node in running:
            node.signal(node.stop_signal)
        for node in running:
            self.count(node.stopped())


class WalkthroughFailed(Exception):
    """A step failed, and the remaining steps depend on it."""


class Walkthrough(Section):
    """A page that a reader follows from top to bottom."""

    requires_success = True

    def __init__(self, file: str, environment: dict[str, str]) -> None:
        super().__init__(file, environment, os.getcwd())
        self.watches: list[Watch] = []

    def follow(self) -> None:
        text = Path(self.file).read_text(encoding="utf-8")
        try:
            for kind, block in re.findall(r"^ *```([^\n]*)\n(.*?)^ *```$", text, re.MULTILINE | re.DOTALL):
                self.run_block(kind, block)
            if not self.failed:
                for watch in self.watches:
                    self.count(watch.compare())
        except WalkthroughFailed:
            assert self.failed
        finally:
            for watch in self.watches:
                watch.kill()
            self.stop_nodes()

    def run_block(self, kind: str, block: str) -> None:
        if kind == "console" and block.startswith("$ "):
            for command, expected in steps(block):
                self.run_command(command, expected)
        elif kind == "sh":
            for command in re.split(r"(?<!\\)\n", block.strip()):
                self.run_command(command, [])
        elif kind == "python" and (name := re.match(r"# (\w+\.py)\n", block)):
            Path(name[1]).write_text(block, encoding="utf-8")
        else:
            self.count(f"cannot run this block; use sh, console, or python with a file name:\n{block}")

    def run_command(self, command: str, expected: list[str]) -> None:
        if self.failed:
            raise WalkthroughFailed

        script = "\n".join([*self.exports, f"exec {command}"])
        if command.startswith("cargo run"):
            self.add_server(CargoRun("cargo run", None, script, self.directory, self.environment))
        elif command.startswith("kvstore dev"):
            self.add_server(DevCluster(script, self.directory, self.environment))
        elif command.startswith("kvstore watch"):
            watch = Watch(script, expected, self.directory, self.environment)
            self.watches.append(watch)
            self.count(watch.ready())
        else:
            self.type(command, expected, {})

    def add_server(self, node: Node) -> None:
        self.servers.append(node)
        self.exports.clear()
        self.count(node.ready())


def walk_through(files: list[str], environment: dict[str, str]) -> tuple[int, int]:
    pages = [Walkthrough(file, environment) for file in files]
    for page in pages:
        page.follow()
    return sum(page.passed for page in pages), sum(page.failed for page in pages)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--walkthrough", action="store_true")
    parser.add_argument("files", nargs="+", metavar="FILE")
    arguments = parser.parse_args()
    run = walk_through if arguments.walkthrough else check

    with tempfile.TemporaryDirectory() as home:
        # curl shows its progress unless it writes to a terminal, as it does for the reader.
        with open(os.path.join(home, ".curlrc"), "w") as settings:
            settings.write("silent\nshow-error\n")
        passed, failed = run(arguments.files, {**os.environ, "CURL_HOME": home})
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed or not passed else 0)


def check(files, environment):
    own = {
        GRPC: environment["KVSTORE_ENDPOINTS"].removeprefix("http://"),
        HTTP: environment["KVSTORE_HTTP"].removeprefix("http://"),
    }
    passed = failed = 0
    for file in files:
        with open(file, encoding="utf-8") as stream:
            text = stream.read()
        for section_text in sections(text):
            with tempfile.TemporaryDirectory() as directory:
                section = Section(file, environment, directory)
                section.walk(section_text, own)
            passed += section.passed
            failed += section.failed
    return passed, failed


if __name__ == "__main__":
    main()
