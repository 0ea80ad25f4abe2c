"""Leader election among several processes, with failover when the leader stops.

Needs a server, by default at 127.0.0.1:9090. `election.py NAME [TTL_SECONDS]` runs one candidate.
Start several, and kill the leader.
"""

import sys
import time

from kvstore import (
    Client,
    DeadlineExceeded,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
    absent,
    delete,
    get,
    has_value,
    put,
)

LEADER, TTL_SECONDS = "examples/leader", 15


def campaign(kv: Client, me: str, ttl: int = TTL_SECONDS) -> str:
    """Returns the leader, which is `me` if there was none. Every process calls it every third of the ttl."""
    if kv.txn(when=[has_value(LEADER, me)], do=[put(LEADER, me, ttl=ttl)]):
        return me
    vote = kv.txn(when=[absent(LEADER)], do=[put(LEADER, me, ttl=ttl)], otherwise=[get(LEADER)])
    other = None if vote else vote.results[0].entry
    return str(other.json()) if other else me


def resign(kv: Client, me: str) -> None:
    """Lets another process take over immediately. A killed leader is replaced after the ttl."""
    kv.txn(when=[has_value(LEADER, me)], do=[delete(LEADER)])


def stand(kv: Client, me: str, ttl: int) -> None:
    """Campaigns until the process ends."""
    while True:
        # Measure from before the call, because the response may be delayed. Allow 10% for clock drift.
        until = time.time() + 0.9 * ttl
        try:
            leader = campaign(kv, me, ttl)
        except (Unavailable, Overloaded, OutcomeUnknown, DeadlineExceeded) as error:
            # For example, the quorum is lost. A leader must stop working when its last term ends.
            print(f"{me} will retry: {error}", flush=True)
        else:
            if leader == me:
                print(f"{me} leads from {time.time():.3f} until {until:.3f}", flush=True)
            else:
                print(f"{me} follows {leader}", flush=True)
        time.sleep(ttl / 3)


def main() -> None:
    with Client() as kv:
        if len(sys.argv) > 1:
            stand(kv, sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else TTL_SECONDS)
            return
        print("leaders seen:", [campaign(kv, me) for me in ("n1", "n2", "n3", "n1")])
        resign(kv, "n1")
        print("leaders seen:", [campaign(kv, me) for me in ("n2", "n3", "n1")])
        resign(kv, "n2")


if __name__ == "__main__":
    main()
