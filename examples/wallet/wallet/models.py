"""The stored documents and their keys.

accounts/NAME  an Account
transfers/ID   a Transfer
"""

from dataclasses import dataclass

ACCOUNTS = "accounts/"
TRANSFERS = "transfers/"
#: The queue with a Receipt job for each transfer.
RECEIPTS = "receipts"
#: The feed of the accounts.
BALANCES = "balances"


@dataclass(frozen=True)
class Account:
    cents: int


@dataclass(frozen=True)
class Receipt:
    transfer: str
    text: str


@dataclass(frozen=True)
class Transfer:
    source: str
    target: str
    cents: int
    #: The id of the job that has sent the receipt.
    receipt: str | None = None

    def __post_init__(self) -> None:
        if self.cents <= 0:
            raise ValueError(f"the amount is {self.cents} cents; it must be positive")
        if self.source == self.target:
            raise ValueError(f"{self.source} is both source and target; name two accounts")
