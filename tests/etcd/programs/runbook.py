"""Runs the shell blocks of a page of the manual on simulated machines, in the order of the page."""

import re
import shutil
from collections import deque
from collections.abc import Sequence
from pathlib import Path

from tests.etcd.programs.kubeadm import Machine
from tests.etcd.programs.testbed import Program, execute, expect
from tests.system.harness import require


class Runbook:
    """The first block after the heading sets variables. Every later block starts with a comment that says where it runs."""

    def __init__(self, page: Path, heading: str, machines: Sequence[Machine]) -> None:
        _, found, text = page.read_text().partition(f"\n{heading}\n")
        require(found, f"{page} has no heading {heading!r}")

        self.blocks: deque[str] = deque(re.findall(r"^```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL))
        self.variables = self.blocks.popleft()
        self.machines = machines
        # The machine for the blocks that run only once.
        self.current = machines[0]

    def run(self, keyword: str) -> str:
        """Runs the next block, which must contain the keyword, and returns its output."""
        script, machines = self.take(keyword)
        printed = ""
        for machine in machines:
            result = execute(self.shell(machine, script))
            require(result.returncode == 0, f"{script}failed on {machine.name}: {result.stdout[-2000:]}{result.stderr[-2000:]}")
            printed += result.stdout
        return printed

    def start(self, keyword: str) -> dict[Machine, Program]:
        """Starts the next block, which must be a single command, in the background."""
        script, machines = self.take(keyword)
        expect(script.replace("\\\n", "").count("\n"), 1, f"the number of commands in {script}")
        return {machine: machine.start(keyword, self.shell(machine, f"exec {script}")) for machine in machines}

    def distribute(self, file: str) -> None:
        """Copies a file from the current machine to all other machines."""
        for machine in self.machines:
            if machine is not self.current:
                shutil.copy(self.current.root / file, machine.root)

    def finish(self) -> None:
        expect(list(self.blocks), [], "the blocks that have not run")

    def take(self, keyword: str) -> tuple[str, Sequence[Machine]]:
        require(self.blocks, f"the page has no block left for {keyword!r}")
        comment, _, script = self.blocks.popleft().partition("\n")
        require(keyword in script, f"the next block should contain {keyword!r}, but is {script}")

        targets = {"# On one machine": [self.current], "# On every machine": self.machines}
        require(comment in targets, f"a block starts with {comment!r} instead of one of {list(targets)}")
        return script, targets[comment]

    def shell(self, machine: Machine, script: str) -> list[str]:
        # etcdctl's default timeouts are too short for a busy machine.
        environment = [f"NAME={machine.name}", f"IP={machine.ip}", "ETCDCTL_DIAL_TIMEOUT=30s", "ETCDCTL_COMMAND_TIMEOUT=60s"]
        return machine.command(*environment, "bash", "-euo", "pipefail", "-c", machine.localize(self.variables + script))
