"""Leader election among several processes, with failover when the leader stops.

Needs a server, by default at 127.0.0.1:9090. `election.py NAME [TTL_SECONDS]` runs one candidate.
Start several, and kill the leader.
"""

import sys
import time
from contextlib import closing

from kvstore import Client, DeadlineExceeded, Election, OutcomeUnknown, Overloaded, Unavailable


def run_candidate(election: Election, me: str, ttl: int) -> None:
    """Campaigns until the process ends."""
    while True:
        try:
            if leader := election.leader():
                print(f"{me} follows {leader.json()}", flush=True)
            with election.campaign(me, ttl=ttl) as leadership:
                while not leadership.lease.lost:
                    now = time.time()
                    print(f"{me} leads from {now:.3f} until {now + leadership.lease.time_left:.3f}", flush=True)
                    leadership.lease.wait_lost(timeout=1)
        except (Unavailable, Overloaded, OutcomeUnknown, DeadlineExceeded) as error:
            # A waiting campaign outlasts an outage, but cannot start during one.
            print(f"{me} will retry: {error}", flush=True)
            time.sleep(ttl / 3)


def main() -> None:
    with Client() as kv:
        election = kv.election("examples/leader")
        if len(sys.argv) > 1:
            run_candidate(election, sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 10)
            return
        with closing(election.observe()) as leaders:
            names = (leader.json() if leader else "none" for leader in leaders)
            for me in ("n1", "n2"):
                leadership = election.campaign(me)
                print("leader:", next(names))
                leadership.resign()
                print("leader:", next(names))


if __name__ == "__main__":
    main()
