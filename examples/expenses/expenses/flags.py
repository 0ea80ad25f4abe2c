"""Feature flags, which colleagues edit by hand in the console or with `kvstore put`.

flags/NAME  a Flag
"""

import logging
import zlib
from dataclasses import dataclass
from uuid import UUID

from kvstore import Client, DecodeError

PREFIX = "flags/"
LOGGER = logging.getLogger(__name__)


@dataclass(frozen=True)
class Flag:
    on: bool
    #: The share of the members for whom the flag is on.
    percent: int = 100

    def __post_init__(self) -> None:
        if not 0 <= self.percent <= 100:
            raise ValueError(f"percent is {self.percent}; it must be between 0 and 100")


class Flags:
    """Reads flags from memory. After a typo, a flag keeps its last valid value, or is off if it had none."""

    def __init__(self, kv: Client) -> None:
        self._kv = kv
        # `validate` reads strictly, so that a misspelled member does not silently take its default.
        self._cache = kv.cache(PREFIX, validate=Flag, on_invalid=_report)

    def is_on(self, name: str, member: UUID) -> bool:
        entry = self._cache.get(PREFIX + name)
        flag = entry.decode(Flag) if entry else Flag(on=False)

        # A checksum gives a member the same answer in every process, unlike `hash`.
        return flag.on and zlib.crc32(name.encode() + member.bytes) % 100 < flag.percent

    def set(self, name: str, flag: Flag) -> None:
        self._kv.put(PREFIX + name, flag)

    def close(self) -> None:
        self._cache.close()


def _report(error: DecodeError) -> None:
    LOGGER.warning("ignoring an invalid flag: %s", error)
