"""The consumer, which keeps a SQLite table of the balances in step with the accounts."""

import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from threading import Event

from kvstore import Client, FeedBatch

from wallet.models import ACCOUNTS, BALANCES, Account

#: Another consumer takes over this long after a crash.
LEASE_SECONDS = 5

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, cents INTEGER NOT NULL, version INTEGER NOT NULL);
"""
# Changes can be delivered again after a crash. The version keeps an old change from replacing a newer balance.
UPSERT = """
INSERT INTO balances VALUES (?, ?, ?)
ON CONFLICT DO UPDATE SET cents = excluded.cents, version = excluded.version WHERE excluded.version > version
"""


def create_feed(kv: Client) -> None:
    """With `state`, the feed starts with the accounts that already exist. Repeating this is harmless."""
    kv.create_feed(BALANCES, prefix=ACCOUNTS, state=True)


def copy_balances(kv: Client, path: Path, stop: Event) -> None:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(SCHEMA)
        kv.consume(BALANCES, partial(_apply, database), ttl=LEASE_SECONDS, stop=stop)


def _apply(database: sqlite3.Connection, batch: FeedBatch) -> None:
    # A batch has whole transfers, so with one SQLite transaction for each batch, no reader sees half of a transfer.
    with database:
        if batch.reset:
            database.execute("DELETE FROM balances")
        for change in batch.changes:
            name = change.key.removeprefix(ACCOUNTS)
            if change.entry:
                database.execute(UPSERT, (name, change.entry.decode(Account).cents, change.version))
            else:
                database.execute("DELETE FROM balances WHERE account = ? AND version <= ?", (name, change.version))

    if not batch.partial:
        (total,) = database.execute("SELECT coalesce(sum(cents), 0) FROM balances").fetchone()
        print("total", total, flush=True)
