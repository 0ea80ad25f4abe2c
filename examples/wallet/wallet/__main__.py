"""A wallet that sends receipts and copies its balances to SQLite. KVSTORE_ENDPOINTS names the server."""

import argparse
import signal
import sys
from pathlib import Path
from threading import Event

from kvstore import Client, KvError

from wallet import accounts, balances, receipts
from wallet.models import Transfer

COMMANDS: dict[str, dict[str, type]] = {
    "init": {},
    "open": {"name": str, "cents": int},
    "transfer": {"id": str, "source": str, "target": str, "cents": int},
    "send-receipts": {"outbox": Path},
    "copy-balances": {"database": Path},
}


def stop_on_signal() -> Event:
    stop = Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stop.set())
    return stop


def run(kv: Client, given: argparse.Namespace) -> None:
    match given.command:
        case "init":
            balances.create_feed(kv)
        case "open":
            accounts.open_account(kv, given.name, given.cents)
        case "transfer":
            accounts.transfer(kv, given.id, Transfer(given.source, given.target, given.cents))
        case "send-receipts":
            receipts.send_receipts(kv, given.outbox, stop_on_signal())
        case "copy-balances":
            balances.copy_balances(kv, given.database, stop_on_signal())


def main() -> None:
    parser = argparse.ArgumentParser(prog="wallet", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    for name, parameters in COMMANDS.items():
        command = commands.add_parser(name)
        for parameter, kind in parameters.items():
            command.add_argument(parameter, type=kind)
    given = parser.parse_args()

    try:
        with Client() as kv:
            run(kv, given)
    except (ValueError, KvError) as error:
        sys.exit(f"wallet: {error}")


if __name__ == "__main__":
    main()
