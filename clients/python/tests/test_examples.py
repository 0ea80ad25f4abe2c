"""Every example runs unmodified and prints the expected output."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from fake import Fake, refuse

from kvstore import Client

FOLDER = Path(__file__).parents[1] / "examples"
PRINTED = {
    "quickstart": [
        "Ada True",
        "None",
        "expires within a minute: True",
        "visits: 3",
        "2 stored",
        "['examples/b', 'examples/a']",
    ],
    "lock": [
        "the lock is taken: True",
        "the holder writes: True",
        "the next token is greater: True",
        "the former holder writes: False",
    ],
    "election": ["leader: n1", "leader: none", "leader: n2", "leader: none"],
    "documents": [
        'tags: ["admin"]',
        'adult: {"/name":"Ada","/age":36}',
        "people: 2",
        "folders: examples/people/guests/",
    ],
    "indexes": [
        "rejected: ada@example.com is taken",
        "found: examples/users/2",
        "examples/players/eve 310",
        "examples/players/ada 120",
        "rank of 95: 3",
        "tagged: examples/posts/2",
        "tagged: examples/posts/1",
    ],
    "counter": ["visits: 100", "every visit has a number of its own: True"],
    "transfer": ["refused: examples/account/ada has less than 50", "balances: [40, 60]"],
    "cache": ["at first: red", "keys after the delete: 0"],
    "ranges": ["first week: [1, 2, 3, 4, 5, 6, 7]", "newest: [31, 30, 29]", "found: examples/day/15", "days: 31"],
    "with_asyncio": ["total: 45", "removed: 10"],
    "sessions": ["stored: 1000", "refused: True", "last: 999", "removed: 1000"],
}


@pytest.mark.parametrize("name", sorted(path.stem for path in FOLDER.glob("*.py")))
def test_example_prints_what_it_should(name: str, endpoints: str) -> None:
    done = subprocess.run(
        [sys.executable, FOLDER / f"{name}.py"],
        env={**os.environ, "KVSTORE_ENDPOINTS": endpoints},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.splitlines() == PRINTED[name]


class Candidate(subprocess.Popen[str]):
    """An example that competes for a key until it is killed."""

    def __init__(self, endpoints: str, example: str, *arguments: str) -> None:
        command = [sys.executable, str(FOLDER / f"{example}.py"), *arguments]
        environment = {**os.environ, "KVSTORE_ENDPOINTS": endpoints}
        super().__init__(command, env=environment, stdout=subprocess.PIPE, text=True)
        self.deadline = time.monotonic() + 60
        #: The spans of time in which it has claimed to be the only one.
        self.terms: list[tuple[float, float]] = []

    def read(self) -> bool:
        """Reads the outcome of one round. Returns false when the process has ended."""
        assert self.stdout
        assert time.monotonic() < self.deadline, "the candidate does not win"
        line = self.stdout.readline()
        if term := re.search(r" from (\S+) until (\S+)$", line):
            self.terms.append((float(term[1]), float(term[2])))
        return bool(line)

    def wins_after(self, moment: float) -> None:
        while not any(moment < start < end for start, end in self.terms):
            assert self.read(), "the candidate has ended"

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.communicate()


@pytest.mark.parametrize("example", ["election", "lock"])
def test_winner_killed_another_follows_without_overlap(example: str, endpoints: str) -> None:
    key, *ttl = {"election": ["examples/leader", "1"], "lock": ["examples/lock", "1"]}[example]
    with Candidate(endpoints, example, "n1", *ttl) as first:
        first.wins_after(0)
        with Candidate(endpoints, example, "n2", *ttl) as second:
            assert second.read()
            first.kill()
            while first.read():
                pass
            assert first.wait() == -signal.SIGKILL
            second.wins_after(time.time())
    with Client(endpoints.split(",")) as kv:
        kv.delete(key)
    for one in first.terms:
        for other in second.terms:
            assert max(one[0], other[0]) >= min(one[1], other[1]), "two have won at once"


def test_election_survives_an_unavailable_cluster(serve: Callable[..., Fake]) -> None:
    server = serve(refuse("UNAVAILABLE", "NO_QUORUM"))
    with Candidate(server.endpoint, "election", "n1", "1") as candidate:
        assert candidate.stdout
        assert candidate.stdout.readline().startswith("n1 will retry")
