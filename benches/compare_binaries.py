"""Compares two programs of kvstore in turns: benches/run compare-binaries BEFORE AFTER [ROUNDS [DURATION]]

Each row runs `kvstore bench --self` of both programs again and again. They take turns at going first.
It prints the medians of the rates and their ratio, AFTER to BEFORE, with a 90 % confidence interval.
Rounds of a shared machine differ by a third. Many short rounds tell more than a few long ones.
The last row is the time from the start of `kvstore serve` in an empty directory until it is ready.
"""

import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from statistics import median, quantiles

ROWS = [
    ("unary get", ["--workload", "get"], (1, 64, 512)),
    ("session get", ["--workload", "get", "--transport", "session"], (1, 64, 512)),
    ("synced put", ["--workload", "put"], (1, 64, 512)),
    ("synced put, session", ["--workload", "put", "--transport", "session"], (512,)),
]
COMMON = "--self --set kvstore.storage.engine=lsm --keys 20000 --rounds 1 --warmup 100ms --output json"
ROUNDS = 101
DURATION = "300ms"

Pairs = list[tuple[float, float]]


def rate(program: str, options: list[str]) -> float:
    """Runs a round and returns its operations a second."""
    command = [program, "bench", *COMMON.split(), *options]
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True)
    return float(json.loads(done.stdout)["product"]["rate"]["median"])


def ready_ms(program: str) -> float:
    """Starts a new node and returns the milliseconds until it says that it is ready."""
    command = [program, "serve", "--set", "server.port=0", "--set", "kvstore.grpc.port=0"]
    with tempfile.TemporaryDirectory() as directory:
        began = time.monotonic()
        with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as node:
            is_ready = any(" ready " in line for line in node.stdout or [])
            took = time.monotonic() - began
            node.kill()
    if not is_ready:
        sys.exit(f"{program} serve ended before it was ready")
    return took * 1000


def in_turns(before: str, after: str, rounds: int, measure: Callable[[str], float]) -> Pairs:
    """Measures both programs in each round. Returns pairs of BEFORE and AFTER."""
    pairs = []
    for number in range(rounds):
        if number % 2 == 0:
            old, new = measure(before), measure(after)
        else:
            new, old = measure(after), measure(before)
        pairs.append((old, new))
    return pairs


def medians(pairs: Pairs) -> tuple[float, float]:
    """Returns the medians of BEFORE and of AFTER."""
    return median(old for old, _ in pairs), median(new for _, new in pairs)


def interval(pairs: Pairs) -> tuple[float, float]:
    """Returns the 90 % confidence interval of the ratio of medians, by a bootstrap over the pairs."""
    draws = random.Random(0)
    samples = (medians(draws.choices(pairs, k=len(pairs))) for _ in range(2000))
    cuts = quantiles((new / old for old, new in samples), n=20)
    return cuts[0], cuts[-1]


def main() -> None:
    """Prints a line for each row."""
    if not 3 <= len(sys.argv) <= 5:
        sys.exit(__doc__)
    before, after = (os.path.abspath(shutil.which(program) or program) for program in sys.argv[1:3])
    rounds = int(sys.argv[3]) if len(sys.argv) > 3 else ROUNDS
    duration = sys.argv[4] if len(sys.argv) > 4 else DURATION
    print(f"{'row':<22}{'in flight':>9}{'before/s':>12}{'after/s':>12}{'ratio':>8}   90 % interval")
    for name, workload, loads in ROWS:
        for in_flight in loads:
            options = [*workload, "--in-flight", str(in_flight), "--duration", duration]
            pairs = in_turns(before, after, rounds, lambda program: rate(program, options))
            (old, new), (low, high) = medians(pairs), interval(pairs)
            print(f"{name:<22}{in_flight:>9}{old:>12,.0f}{new:>12,.0f}{new / old:>8.3f}   {low:.2f} to {high:.2f}", flush=True)
    old, new = medians(in_turns(before, after, rounds, ready_ms))
    print(f"{'ready, ms':<31}{old:>12.0f}{new:>12.0f}")


if __name__ == "__main__":
    main()
