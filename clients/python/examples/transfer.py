"""An atomic transfer of money between two accounts. Needs a server, by default at 127.0.0.1:9090."""

from concurrent.futures import ThreadPoolExecutor

from kvstore import Client, Transaction


def transfer(kv: Client, source: str, target: str, amount: int) -> None:
    def move(t: Transaction) -> None:
        # This function is retried if an account that it read has changed, so it must only read and write keys.
        left = balance(t, source) - amount
        if left < 0:
            raise ValueError(f"{source} has less than {amount}")
        t.put(source, left)
        t.add(target, amount)  # An add reads nothing, so payments to a busy account do not conflict.

    kv.transact(move)


def balance(t: Transaction, account: str) -> int:
    found = t.get(account)
    return found.decode(int) if found else 0


def main() -> None:
    ada, bob = "examples/account/ada", "examples/account/bob"
    with Client(timeout=30) as kv:
        kv.put(ada, 100)
        kv.put(bob, 0)
        with ThreadPoolExecutor(4) as callers:
            list(callers.map(lambda _: transfer(kv, ada, bob, 3), range(20)))
        try:
            transfer(kv, ada, bob, 50)
        except ValueError as error:
            print("refused:", error)
        print("balances:", [entry.json() for entry in kv.batch_get([ada, bob])])
        kv.delete(ada)
        kv.delete(bob)


if __name__ == "__main__":
    main()
