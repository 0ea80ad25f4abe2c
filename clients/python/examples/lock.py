"""A distributed lock with a fencing token. The lock expires if its holder is killed.

Needs a server, by default at 127.0.0.1:9090. `lock.py NAME [TTL_SECONDS]` waits for the lock and keeps it.
Start several, and kill the holder.
"""

import sys
import time
from contextlib import suppress

from kvstore import Client, Lock, LockLost

LOCK, REPORT = "examples/lock", "examples/report"


def write(lock: Lock, report: int) -> bool:
    """Stores a report, unless the lock has been lost."""
    try:
        lock.transact(lambda t: t.put(REPORT, report, ttl=60))
    except LockLost:
        return False
    return True


def hold(kv: Client, me: str, ttl: int) -> None:
    """Works while it holds the lock, and waits for the lock again after losing it."""
    while True:
        print(f"{me} waits", flush=True)
        with suppress(LockLost), kv.lock(LOCK, ttl=ttl, value=me) as lock:
            while not lock.lease.lost:
                now = time.time()
                print(f"{me} holds the lock from {now:.3f} until {now + lock.lease.time_left:.3f}", flush=True)
                lock.lease.wait_lost(timeout=1)


def main() -> None:
    with Client() as kv:
        if len(sys.argv) > 1:
            hold(kv, sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 10)
            return
        with kv.lock(LOCK) as first:
            print("the lock is taken:", kv.try_lock(LOCK) is None)
            print("the holder writes:", write(first, 1))
        with kv.lock(LOCK, timeout=30) as second:
            print("the next token is greater:", second.token > first.token)
            print("the former holder writes:", write(first, 2))


if __name__ == "__main__":
    main()
