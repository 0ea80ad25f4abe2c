"""A distributed lock that expires if its holder is killed.

Needs a server, by default at 127.0.0.1:9090. `lock.py NAME` waits for the lock and keeps it.
Start several, and kill the holder.
"""

import sys
import time

from kvstore import Client, absent, delete, has_value, put

LOCK, TTL_SECONDS = "examples/lock", 1


def take(kv: Client, me: str) -> bool:
    """Acquires the lock if it is free. `me` must be unique among holders."""
    return bool(kv.txn(when=[absent(LOCK)], do=[put(LOCK, me, ttl=TTL_SECONDS)]))


def keep(kv: Client, me: str) -> bool:
    """Renews the lock for another ttl. Call it every ttl/3, and stop working if it returns false."""
    return bool(kv.txn(when=[has_value(LOCK, me)], do=[put(LOCK, me, ttl=TTL_SECONDS)]))


def give_back(kv: Client, me: str) -> None:
    """Releases the lock, unless another holder has acquired it."""
    kv.txn(when=[has_value(LOCK, me)], do=[delete(LOCK)])


def hold(kv: Client, me: str) -> None:
    """Waits for the lock, and keeps it until the process ends."""
    while True:
        # Measure from before the call, because the response may be delayed. Allow 10% for clock drift.
        until = time.time() + 0.9 * TTL_SECONDS
        if keep(kv, me) or take(kv, me):
            print(f"{me} holds the lock from {time.time():.3f} until {until:.3f}", flush=True)
        else:
            print(f"{me} waits", flush=True)
        time.sleep(TTL_SECONDS / 3)


def main() -> None:
    with Client() as kv:
        if len(sys.argv) > 1:
            hold(kv, sys.argv[1])
            return
        print("n1 takes the lock:", take(kv, "n1"))
        print("n2 takes the lock:", take(kv, "n2"))
        # Here n1 is killed: it neither renews nor releases the lock.
        while not take(kv, "n2"):
            time.sleep(0.05)
        print("n2 takes the lock after n1 was killed: True")
        print("n1 keeps the lock:", keep(kv, "n1"))
        give_back(kv, "n2")


if __name__ == "__main__":
    main()
