"""The operations that read keys as they were at a past time."""

from dataclasses import replace
from datetime import datetime

from kvstore import _arguments as arguments
from kvstore._entry import Entry, entry
from kvstore._history import unix_ms
from kvstore._operations import Operation
from kvstore.v1 import kv_pb2


def get_at(key: str, at: datetime) -> Operation[Entry | None]:
    """Reads one key."""
    request = kv_pb2.ReadAtRequest(key=arguments.text("key", key), time_ms=unix_ms("at", at))
    return Operation("read_at", request, lambda response: next(iter(_entries(response)), None))


class PastPages:
    """A cursor over the keys that a prefix had at a time."""

    def __init__(
        self, prefix: str, at: datetime, start: str | None, end: str | None, keys_only: bool, page_size: int | None
    ) -> None:
        self._request = kv_pb2.ReadAtRequest(
            prefix=arguments.text("prefix", prefix),
            time_ms=unix_ms("at", at),
            start_key=arguments.optional_text("start", start) or "",
            end_key=arguments.optional_text("end", end) or "",
            omit_values=arguments.flag("keys_only", keys_only),
            limit=arguments.whole("page_size", page_size),
        )
        self.finished = False

    def page(self) -> Operation[list[Entry]]:
        """Reads the next page."""
        return Operation("read_at", self._request, self._decode)

    def _decode(self, response: kv_pb2.ReadAtResponse) -> list[Entry]:
        self._request.page_token = response.next_page_token
        self.finished = not response.next_page_token
        return _entries(response)


def _entries(response: kv_pb2.ReadAtResponse) -> list[Entry]:
    return list(map(_past_entry, response.versions))


def _past_entry(message: kv_pb2.KeyVersion) -> Entry:
    written = entry(message)
    if not message.HasField("touched_ttl"):
        return written
    return replace(written, ttl=message.touched_ttl or None, lease=None)
