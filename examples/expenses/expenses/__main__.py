"""Tracks the expenses that a team owes its members. KVSTORE_ENDPOINTS names the server."""

import argparse
import re
import sys
from contextlib import closing
from datetime import datetime, timedelta, UTC
from decimal import Decimal

from kvstore import Client, KvError

from expenses.flags import Flags
from expenses.ledger import Ledger
from expenses.models import Status

COMMANDS = {
    "init": [],
    "sign-up": ["email", "name"],
    "change-email": ["email", "new_email"],
    "spend": ["email", "amount", "purpose"],
    "report": ["email"],
    "pay": ["email"],
    "leave": ["email"],
}
REPORT_PERIOD = timedelta(days=30)


def parse_cents(amount: str) -> int:
    if not re.fullmatch(r"\d{1,9}(\.\d\d?)?", amount):
        raise ValueError(f"the amount {amount!r} is invalid; write it like 19.99")

    # With a float, 19.99 would become 1998 cents.
    return int(Decimal(amount) * 100)


def format_cents(cents: int) -> str:
    return f"{Decimal(cents) / 100:.2f}"


def run(ledger: Ledger, flags: Flags, given: argparse.Namespace) -> None:
    now = datetime.now(UTC)
    match given.command:
        case "init":
            ledger.create_index()
        case "sign-up":
            ledger.sign_up(given.name, given.email)
        case "change-email":
            ledger.change_email(given.email, given.new_email)
        case "spend":
            ledger.spend(ledger.find(given.email), given.purpose, parse_cents(given.amount), now)
        case "report":
            member = ledger.find(given.email)
            hides_paid = flags.is_on("hide-paid", member.id)
            for expense in ledger.between(member, now - REPORT_PERIOD, now):
                if not (hides_paid and expense.status is Status.PAID):
                    print(expense.at.date(), format_cents(expense.cents), expense.status.value, expense.purpose)
            print(f"{member.name} is owed {format_cents(member.owed_cents)}")
        case "pay":
            print("paid", format_cents(ledger.pay(ledger.find(given.email))))
        case "leave":
            ledger.leave(given.email)


def main() -> None:
    parser = argparse.ArgumentParser(prog="expenses", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    for name, parameters in COMMANDS.items():
        command = commands.add_parser(name)
        for parameter in parameters:
            command.add_argument(parameter)
    given = parser.parse_args()

    try:
        with Client() as kv, closing(Flags(kv)) as flags:
            run(Ledger(kv), flags, given)
    except (ValueError, KvError) as error:
        sys.exit(f"expenses: {error}")


if __name__ == "__main__":
    main()
