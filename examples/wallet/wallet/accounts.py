"""Opens accounts and moves money between them."""

from dataclasses import replace

from kvstore import Client, Transaction, absent, put

from wallet.models import ACCOUNTS, RECEIPTS, TRANSFERS, Account, Receipt, Transfer


def open_account(kv: Client, name: str, cents: int) -> None:
    if cents < 0:
        raise ValueError(f"the balance is {cents} cents; it must not be negative")
    if not kv.txn(when=[absent(ACCOUNTS + name)], do=[put(ACCOUNTS + name, Account(cents))]):
        raise ValueError(f"the account {name} exists; use another name")


def transfer(kv: Client, id: str, order: Transfer) -> None:
    """Moves the money and enqueues the receipt atomically. After an error, it is safe to repeat with the same `id`."""

    def move(t: Transaction) -> None:
        if earlier := t.get(TRANSFERS + id):
            if replace(earlier.decode(Transfer), receipt=None) != order:
                raise ValueError(f"{id} is the id of a different transfer; use another id")
            return

        source, target = _account(t, order.source), _account(t, order.target)
        if source.cents < order.cents:
            raise ValueError(f"{order.source} has only {source.cents} cents; transfer less")

        t.put(ACCOUNTS + order.source, Account(source.cents - order.cents))
        t.put(ACCOUNTS + order.target, Account(target.cents + order.cents))
        t.put(TRANSFERS + id, order)
        t.enqueue(RECEIPTS, Receipt(id, f"{order.source} paid {order.cents} cents to {order.target}"))

    kv.transact(move)


def _account(t: Transaction, name: str) -> Account:
    if (entry := t.get(ACCOUNTS + name)) is None:
        raise ValueError(f"the account {name} does not exist; open it first")
    return entry.decode(Account)
