"""The operations, each of which is safe to run concurrently from several processes.

members/ID          a Member
emails/ADDRESS      the id of the member who has claimed the address
expenses/MEMBER/ID  an Expense
"""

from dataclasses import replace
from datetime import datetime
from functools import partial
from uuid import UUID, uuid4

from kvstore import Client, Transaction, absent, add, exists, field, put

from expenses.models import Expense, Member, Status


class Ledger:
    def __init__(self, kv: Client) -> None:
        self._kv = kv

    def create_index(self) -> None:
        """Indexes each member's expenses by time. Repeating this is harmless."""
        self._kv.create_index("expenses-by-time", prefix="expenses/", fields=["time(/at)"], segments=2)

    def sign_up(self, name: str, email: str) -> Member:
        member = Member(uuid4(), name, email)
        claim = _claim(email)

        if not self._kv.txn(when=[absent(claim)], do=[put(claim, member.id), put(f"members/{member.id}", member)]):
            raise ValueError(f"{email} is taken; use another address")
        return member

    def find(self, email: str) -> Member:
        return self._kv.transact(lambda t: _find(t, email))

    def change_email(self, old: str, new: str) -> None:
        def move_claim(t: Transaction) -> None:
            member = _find(t, old)
            # Delete first, so that a member can change only the case of the address.
            t.delete(_claim(old))
            if t.get(_claim(new)):
                raise ValueError(f"{new} is taken; use another address")

            t.put(_claim(new), member.id)
            t.put(f"members/{member.id}", replace(member, email=new))

        self._kv.transact(move_claim)

    def leave(self, email: str) -> None:
        """Deletes a member and frees the address. Paid expenses remain for the accounts."""

        def remove(t: Transaction) -> None:
            member = _find(t, email)
            if member.owed_cents:
                raise ValueError(f"{member.name} has open expenses; pay them first")

            t.delete(_claim(email))
            t.delete(f"members/{member.id}")

        self._kv.transact(remove)

    def spend(self, member: Member, purpose: str, cents: int, at: datetime) -> Expense:
        expense = Expense(uuid4(), member.id, purpose, cents, at)
        member_key = f"members/{member.id}"

        # The server does the addition, so concurrent expenses do not conflict.
        writes = [put(f"expenses/{member.id}/{expense.id}", expense), add(member_key, cents, pointer="/owed_cents")]
        if not self._kv.txn(when=[exists(member_key)], do=writes):
            raise ValueError(f"{member.name} has left; sign up again")
        return expense

    def between(self, member: Member, start: datetime, end: datetime) -> list[Expense]:
        """Returns the expenses from `start` up to, but excluding, `end`, oldest first."""
        period = [field("/at", ">=", start), field("/at", "<", end)]
        entries = self._kv.query(prefix=f"expenses/{member.id}/", filter=period, order_by="/at", as_time=["/at"])
        return [entry.decode(Expense) for entry in entries]

    def pay(self, member: Member) -> int:
        """Marks the open expenses as paid, and returns their sum. Concurrent calls pay each expense only once."""

        def settle(t: Transaction, key: str) -> int:
            entry = t.get(key)
            if entry is None or (expense := entry.decode(Expense)).status is not Status.OPEN:
                return 0

            t.put(key, replace(expense, status=Status.PAID))
            t.add(f"members/{member.id}", -expense.cents, pointer="/owed_cents")
            return expense.cents

        entries = self._kv.range(prefix=f"expenses/{member.id}/", filter=[field("/status", "==", Status.OPEN)], keys_only=True)
        return sum(self._kv.transact(partial(settle, key=entry.key)) for entry in entries)


def _claim(email: str) -> str:
    return f"emails/{email.strip().lower()}"


def _find(t: Transaction, email: str) -> Member:
    claim = t.get(_claim(email))
    entry = t.get(f"members/{claim.decode(UUID)}") if claim else None
    if entry is None:
        raise ValueError(f"no member has the address {email}; sign up first")
    return entry.decode(Member)
