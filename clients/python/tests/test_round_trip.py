"""What an application stores is what it reads back. `KVSTORE_TEST_SEED` repeats a run of the property test."""

from __future__ import annotations

import os
import queue
import random
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Literal
from uuid import UUID, uuid4

import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field
from pydantic.alias_generators import to_camel

import kvstore
from kvstore import Client, DecodeError, Entry


class Flag(BaseModel, extra="forbid"):
    percent: int = Field(100, serialization_alias="rolloutPercent")
    on: bool = Field(True, validation_alias="enabled")


class Swapped(BaseModel):
    kind: Literal["swapped"] = "swapped"
    a: int = Field(0, serialization_alias="b")
    b: int = Field(0, serialization_alias="a")


class Straight(BaseModel):
    kind: Literal["straight"] = "straight"
    a: int = 0
    b: int = 0


@pydantic.dataclasses.dataclass
class Limit:
    size: int = Field(1, serialization_alias="maxSize")


class Account(BaseModel, alias_generator=pydantic.AliasGenerator(serialization_alias=to_camel)):
    user_id: int = 0
    balance_due: Decimal = Decimal(0)
    nick_name: str | None = "nobody"
    token: UUID = Field(default_factory=uuid4)
    city: str = Field("", validation_alias=AliasPath("places", 1, "city"))
    ratio: float = Field(1.0, validation_alias=AliasChoices("share", "part"))
    all_flags: dict[str, list[Flag]] = {}
    pair: Annotated[Swapped | Straight, Field(discriminator="kind")] | None = None
    limits: tuple[Limit, ...] = ()
    parent_account: Account | None = None


class Admin(Account):
    access_level: int = 1
    note: str = Field("", exclude=True)


@dataclass
class Shape:
    id: int = 0
    token: UUID = field(default_factory=uuid4)


@dataclass
class Circle(Shape):
    radius: Decimal | None = None
    inner: Shape | None = None
    owner: Account | None = None


class Values:
    """Generates models. `is_lossy` records whether the last one has content that its JSON cannot restore."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.is_lossy = False

    def integer(self):
        return self.rng.choice([0, 5, -1, 248480010225057793, self.rng.getrandbits(self.rng.choice([53, 64, 100]))])

    def account(self, kind=Account):
        rng = self.rng
        members = {
            "user_id": self.integer(),
            "balance_due": Decimal(f"{self.integer()}.{rng.randrange(100):02}"),
            "nick_name": rng.choice([None, "", "Zoë"]),
            "places": [None, {"city": "Köln"}],
            "part": rng.random() * 10 ** rng.randrange(-20, 20),
            "all_flags": {"a": [Flag(percent=self.integer(), enabled=rng.random() < 0.5)]},
            "pair": rng.choice([Swapped, Straight])(a=self.integer(), b=self.integer()),
            "limits": (Limit(self.integer()),),
        }
        members = {name: value for name, value in members.items() if rng.random() < 0.7}
        if rng.random() < 0.3:
            parent = rng.choice([Account, Account, Admin])
            self.is_lossy |= parent is Admin
            members["parent_account"] = self.account(parent)
        if kind is Admin and rng.random() < 0.2:
            self.is_lossy = True
            members["note"] = "excluded"
        return kind(**members)

    def circle(self):
        inner = self.rng.choice([None, Shape(self.integer()), Shape(), Circle()])
        self.is_lossy |= isinstance(inner, Circle)
        return Circle(
            self.integer(), radius=self.rng.choice([None, Decimal("0.10")]), inner=inner, owner=self.account()
        )

    def next(self):
        self.is_lossy = False
        return self.rng.choice([self.account, lambda: self.account(Admin), self.circle])()


@pytest.fixture
def kv(endpoints):
    with Client(endpoints, timeout=30) as client:
        yield client


def test_random_models_read_back_equal_or_are_rejected(kv, key):
    seed = int(os.environ.get("KVSTORE_TEST_SEED", random.randrange(1 << 32)))
    print(f"KVSTORE_TEST_SEED={seed}")
    values = Values(seed)

    for _ in range(200):
        value = values.next()
        if values.is_lossy:
            with pytest.raises(ValueError, match="read back"):
                kv.put(key, kvstore.strict(value))
            continue

        for written in value, kvstore.strict(value):
            kv.put(key, written)
            entry = kv.get(key)
            assert entry.decode(type(value)) == entry.decode(type(value), strict=True) == value


def test_members_under_their_validation_aliases_are_still_read():
    assert Entry("k", 1, text='{"percent":5,"enabled":false}').decode(Flag) == Flag(percent=5, enabled=False)


@pytest.mark.parametrize(
    ("kind", "text", "problem"),
    [
        (Straight, '{"a":1,"isAdmin":false}', "drop this member"),
        (Flag, '{"on":"false"}', "change this value"),
        (list[float], "[248480010225057793]", "change this value"),
        (Shape, '{"id":1}', "differs on each read"),
    ],
)
def test_only_strict_reads_reject_what_the_type_would_change(kind, text, problem):
    entry = Entry("k", 1, text=text)
    entry.decode(kind)
    with pytest.raises(DecodeError, match=problem):
        entry.decode(kind, strict=True)


def test_projection_needs_a_partial_type(kv, key):
    class Partial(BaseModel):
        a: int = Field(alias="/a")

    kv.put(key, Straight(a=1, b=2))
    [entry] = kv.range(prefix=key, fields=["/a"])

    assert entry.decode(Partial).a == entry.decode(dict[str, int])["/a"] == 1
    for kind in Straight, Shape | None:
        with pytest.raises(DecodeError, match="projection"):
            entry.decode(kind)


def test_cache_keeps_the_last_valid_value_and_recovers(kv, key):
    events = queue.Queue()
    kv.batch_put({f"{key}a": Straight(a=1), f"{key}b": Straight(b=2), f"{key}c": "broken"})

    def on_change(_, __, current):
        events.put(current.decode(Straight))

    with kv.cache(key, validate=Straight, on_invalid=events.put, on_change=on_change) as cache:
        assert events.get(timeout=30).key == f"{key}c"
        kv.put(f"{key}a", {"aa": 3})
        assert events.get(timeout=30).pointer == "/aa"
        assert [entry.decode(Straight) for entry in cache.entries()] == [Straight(a=1), Straight(b=2)]

        kv.put(f"{key}a", Straight(a=3))
        assert events.get(timeout=30) == Straight(a=3)
