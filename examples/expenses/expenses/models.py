"""The stored documents. The client encodes these dataclasses, and checks their types when it decodes them."""

from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from uuid import UUID


class Status(Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass(frozen=True)
class Member:
    id: UUID
    name: str
    email: str
    #: The sum of the member's open expenses.
    owed_cents: int = 0


@dataclass(frozen=True)
class Expense:
    id: UUID
    member: UUID
    purpose: str
    cents: int
    at: datetime
    status: Status = Status.OPEN

    def __post_init__(self) -> None:
        if self.cents <= 0:
            raise ValueError(f"the amount is {self.cents} cents; it must be positive")
