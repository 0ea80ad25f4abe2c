"""The worker, which sends a receipt for each transfer. A directory stands in for a mail service."""

import os
import tempfile
from pathlib import Path
from threading import Event

from kvstore import Client, Job, finish, merge_patch

from wallet.models import RECEIPTS, TRANSFERS, Receipt

#: The jobs of a crashed worker return after this time.
CLAIM_SECONDS = 5


def send_receipts(kv: Client, outbox: Path, stop: Event) -> None:
    def send(job: Job) -> None:
        receipt = job.decode(Receipt)
        # A crash after this line repeats it, so the job's id serves as the idempotency key.
        _deliver(outbox / f"{job.id}.txt", f"{receipt.transfer}: {receipt.text}\n")
        # This commits exactly once, because only the holder of the claim can finish the job.
        kv.txn(do=[merge_patch(TRANSFERS + receipt.transfer, {"receipt": job.id}), finish(job)])

    outbox.mkdir(parents=True, exist_ok=True)
    kv.work(RECEIPTS, send, concurrency=4, ttl=CLAIM_SECONDS, stop=stop)


def _deliver(path: Path, text: str) -> None:
    """Writes a file atomically, so that a crash leaves no partial receipt."""
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=path.parent, prefix=".", delete=False) as draft:
        draft.write(text)
    os.replace(draft.name, path)
