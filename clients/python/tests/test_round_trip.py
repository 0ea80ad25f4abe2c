"""What an application stores is what it reads back. `KVSTORE_TEST_SEED` repeats a run of the property tests."""

from __future__ import annotations

import json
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

from kvstore import Client, DecodeError, Entry, put, unchanged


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


@dataclass
class Shape:
    id: int = 0
    token: UUID = field(default_factory=uuid4)


@dataclass
class Circle(Shape):
    radius: Decimal | None = None
    inner: Shape | None = None
    owner: Account | None = None


@dataclass
class Item:
    name: str
    weight: float


@dataclass
class Basket:
    count: int
    main: Item
    items: list[Item]
    by_name: dict[str, Item]


class ItemModel(BaseModel):
    name: str
    weight: float


class BasketModel(BaseModel):
    count: int
    main: ItemModel
    items: list[ItemModel]
    by_name: dict[str, ItemModel]


class ValidatedBasket(BasketModel):
    count: int = Field(0, ge=0)


def seed():
    chosen = int(os.environ.get("KVSTORE_TEST_SEED", random.randrange(1 << 32)))
    print(f"KVSTORE_TEST_SEED={chosen}")
    return chosen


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
    values = Values(seed())
    for _ in range(200):
        value = values.next()
        if values.is_lossy:
            with pytest.raises(ValueError, match="read back"):
                kv.put(key, value)
            continue

        kv.put(key, value)
        entry = kv.get(key)
        assert entry.decode(type(value)) == entry.decode(type(value), strict=True) == value


class Documents:
    """Generates documents of which `Basket` and `BasketModel` know only some members."""

    def __init__(self, seed):
        self.rng = random.Random(seed)

    def number(self):
        rng = self.rng
        long = Decimal(f"{rng.getrandbits(40)}.{rng.getrandbits(80)}")
        return rng.choice([long, rng.getrandbits(100), Decimal("1.50"), Decimal("2.5E-30"), 7])

    def unknown(self, depth=0):
        names = self.rng.sample(["email", "größe", "東京", "a/b~", "Name"], self.rng.randrange(3))
        return {name: self.anything(depth + 1) for name in names}

    def anything(self, depth):
        makers = [self.number, lambda: self.rng.choice([None, True, "Zoë", [], {}])]
        if depth < 3:
            makers += [lambda: self.unknown(depth), lambda: [self.unknown(depth), self.number()]]
        return self.rng.choice(makers)()

    def item(self):
        return self.unknown() | {"name": f"n{self.rng.getrandbits(64)}", "weight": self.number()}

    def basket(self):
        items = [self.item() for _ in range(self.rng.randrange(1, 5))]
        known = {"count": self.rng.getrandbits(80), "main": self.item(), "items": items, "by_name": {"é": self.item()}}
        return known | self.unknown()


def change_randomly(rng, basket, document):
    """Makes the same change to a value and to its document."""
    new_item = type(basket.main)(name="new", weight=0.5)
    match rng.randrange(8):
        case 0:
            basket.count = document["count"] = basket.count + 1
        case 1:
            basket.main.name = document["main"]["name"] = "changed"
        case 2:
            basket.by_name["é"].weight = document["by_name"]["é"]["weight"] = 0.25
        case 3:
            del basket.by_name["é"], document["by_name"]["é"]
        case 4:
            del basket.items[0], document["items"][0]
        case 5:
            basket.items.reverse()
            document["items"].reverse()
        case 6:
            basket.items.insert(0, new_item)
            document["items"].insert(0, {"name": "new", "weight": 0.5})
        case 7:
            basket.items[-1].name = document["items"][-1]["name"] = "changed"


@pytest.mark.parametrize("kind", [Basket, BasketModel, ValidatedBasket])
def test_random_updates_keep_all_other_members_and_numbers_or_fail(kv, key, kind):
    documents = Documents(seed())
    failures = []
    for _ in range(150):
        document = documents.basket()
        kv.put(key, document)
        entry = kv.get(key)
        basket = entry.decode(kind)
        change_randomly(documents.rng, basket, document)

        try:
            kv.put(key, basket, if_unchanged=entry)
        except ValueError as error:
            failures.append(str(error))
            assert kv.get(key) == entry
        else:
            assert json.loads(kv.get(key).text, parse_float=Decimal) == document

    assert len(failures) < 50
    assert all(" at /items/" in failure for failure in failures)


def test_random_untyped_updates_keep_every_number(kv, key):
    documents = Documents(seed())
    for _ in range(50):
        document = documents.basket()
        kv.put(key, document)
        kv.put(key, kv.get(key).json() | {"count": 1})
        assert json.loads(kv.get(key).text, parse_float=Decimal) == document | {"count": 1}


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


def test_put_after_an_unchanged_condition_is_an_update(kv, key):
    kv.put(key, {"a": 1, "email": "x"})
    entry = kv.get(key)
    write = put(key, entry.decode(Straight).model_copy(update={"a": 2}))

    assert kv.txn(when=[unchanged(key, entry)], do=[write])
    assert kv.get(key).json() == {"a": 2, "email": "x", "kind": "straight", "b": 0}
    assert kv.txn(do=[write])
    assert "email" not in kv.get(key).json()


def test_typed_cache_accepts_unknown_members_and_its_entries_update(kv, key, caplog):
    kv.batch_put({f"{key}a": {"a": 1, "email": "x"}, f"{key}b": {"a": 19.99}})

    with kv.cache(key, Straight) as cache:
        [entry] = cache.entries()
        kv.put(entry.key, entry.decode(Straight).model_copy(update={"a": 2}), if_unchanged=entry)
    assert kv.get(f"{key}a").json() == {"a": 2, "email": "x", "kind": "straight", "b": 0}
    assert f"{key}b" in caplog.text
