"""Encoding and decoding of dataclasses, Pydantic models and the standard types."""

from __future__ import annotations

import pickle
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID

import pydantic
import pytest

import kvstore
from kvstore import DecodeError, Entry

T = TypeVar("T")
MIDNIGHT = datetime(2026, 3, 1, tzinfo=UTC)
LONG = Decimal("12345678901234567890.10")
Color = Enum("Color", {"RED": "red"})
Access = Flag("Access", "READ WRITE")


@dataclass(frozen=True, slots=True)
class Line:
    price: Decimal
    at: datetime | None = None

    def __post_init__(self):
        if self.price < 0:
            raise ValueError("negative price")


@dataclass
class Tree:
    lines: list[Line] = field(default_factory=list)
    parent: Tree | None = None
    visits: int = field(default=0, init=False)


@dataclass
class Box(Generic[T]):  # noqa: UP046, because both ways to declare a generic class must work
    items: list[T]


@dataclass
class Page[Item]:
    items: list[Item]


type Pages[Item] = list[Page[Item]]


@dataclass
class DateBox(Box[date]):
    label: str


class Point(NamedTuple):
    x: int
    day: date


class Row(TypedDict):
    day: date


class Model(pydantic.BaseModel, strict=True):
    price: Decimal
    at: datetime


class Outer(pydantic.BaseModel):
    models: dict[int, list[Model]] = pydantic.Field(alias="byId")
    url: pydantic.HttpUrl
    times: set[datetime]
    ratio: float


@pydantic.dataclasses.dataclass
class Positive:
    number: pydantic.PositiveInt


def holder(kind, value):
    return pydantic.create_model("Holder", value=(kind, ...))(value=value)


def encode(value):
    return kvstore.put("k", value).put.value


def decode(text, kind):
    return Entry("k", 1, text=text).decode(kind)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Tree, Tree([Line(LONG, MIDNIGHT)], Tree())),
        (Box[UUID], Box([UUID(int=1)])),
        (Pages[UUID], [Page([UUID(int=1)])]),
        (Box[date] | DateBox, DateBox([date.max], "all members survive")),
        (tuple[Color, Access, time], (Color.RED, Access.READ | Access.WRITE, time(1, 2))),
        (dict[int, dict[Color, frozenset[int]]], {1: {Color.RED: frozenset({1, 2})}}),
        (tuple[float | int | None, ...], (1, 0.1, None)),
        (Point, Point(1, date.min)),
        (Row, {"day": date.min}),
        (dict[str, Any], {"a": [0.1, 1.0, 1e22]}),
        (Annotated[NewType("Id", UUID), "note"], UUID(int=1)),
        (Literal["a", 1], 1),
        (Box[Positive], Box([Positive(1)])),
    ],
)
def test_round_trip(kind, value):
    assert repr(decode(encode(value), kind)) == repr(value)


def test_documents_of_other_writers():
    assert decode('{"visits":2.0,"unknown":1}', Tree).visits == 2
    line = decode('{"price":"4.50","at":"2026-03-01T01:00:00.123456789+01:00"}', Line)
    assert line == Line(Decimal("4.50"), MIDNIGHT.replace(microsecond=123456))


def test_pydantic_round_trip_keeps_aliases_and_digits():
    outer = Outer(byId={1: [Model(price=LONG, at=MIDNIGHT)]}, url="https://example.com", times={MIDNIGHT}, ratio=1)
    text = encode(outer)

    assert text.count('"2026-03-01T00:00:00.000000Z"') == 2
    assert f'"price":{LONG}' in text
    assert decode(text, Outer) == outer
    assert encode(decode(text, Outer)) == text


def test_custom_pydantic_serializers_apply():
    class Login(pydantic.BaseModel):
        password: pydantic.SecretStr
        at: Annotated[datetime, pydantic.PlainSerializer(lambda at: at.year, when_used="json")]

        @pydantic.field_serializer("password", when_used="json")
        def reveal(self, password):
            return password.get_secret_value()

    assert encode(Login(password="p", at=MIDNIGHT)) == '{"password":"p","at":2026}'


@pytest.mark.parametrize(
    ("kind", "text", "pointer"),
    [
        (int, "true", ""),
        (int, "1.5", ""),
        (int, "1e999999999", ""),
        (int, None, ""),
        (float, "1e999", ""),
        (Decimal, '"NaN"', ""),
        (Color, '"blue"', ""),
        (Literal[1], "true", ""),
        (list[str], '"ab"', ""),
        (Point, "[1]", ""),
        (Row, "{}", "/day"),
        (dict[int, int], '{"a/b":1}', "/a~1b"),
        (Tree, '{"parent":{"lines":[{}]}}', "/parent/lines/0/price"),
        (Tree, '{"lines":[{"price":-1}]}', "/lines/0"),
        (Line, '{"price":1,"at":"today"}', "/at"),
        (list[Model], '[{"price":1,"at":true}]', "/0/at"),
        (Positive, '{"number":0}', "/number"),
    ],
)
def test_mismatch_names_the_key_and_field(kind, text, pointer):
    with pytest.raises(DecodeError, match=f"key 'k'.*{pointer}: ") as raised:
        decode(text, kind)

    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.key, error.pointer) == ("k", pointer)


def test_unsupported_type_is_not_a_mismatch():
    with pytest.raises(TypeError, match=r"cannot decode into .*complex"):
        decode("1", complex)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({1: "a", "1": "b"}, "two keys"),
        ({None: "a", "null": "b"}, "two keys"),
        ({Color.RED: 1, "red": 2}, "two keys"),
        (holder(dict, {1: "a", "1": "b"}), "two keys"),
        (Box([float("inf")]), "Out of range"),
        (holder(float, float("nan")), "Out of range"),
        (holder(Any, [float("nan")]), "Out of range"),
        (Decimal("NaN"), "not a JSON number"),
        (datetime(2026, 3, 1), "no time zone"),
        (holder(pydantic.SecretStr, "p"), "field_serializer"),
    ],
)
def test_lossy_value_is_rejected(value, message):
    with pytest.raises(ValueError, match=message):
        encode([value])


def test_cycle_is_rejected():
    tree = Tree()
    tree.parent = tree
    with pytest.raises(ValueError, match="contains itself"):
        encode(tree)


@pytest.mark.parametrize("kind", [Line, Model])
def test_server_orders_times_and_decimals(open_client, endpoints, key, kind):
    kv = open_client(endpoints)
    before = (MIDNIGHT - timedelta(seconds=1)).astimezone(timezone(timedelta(hours=2)))
    values = [
        kind(price=Decimal("9.50"), at=before),
        kind(price=Decimal(10), at=MIDNIGHT),
        kind(price=LONG, at=MIDNIGHT + timedelta(seconds=0.5)),
    ]
    kv.batch_put({f"{key}{index}": value for index, value in enumerate(values)})

    for test in (kvstore.field("/at", ">", MIDNIGHT), kvstore.field("/price", ">", Decimal(10))):
        assert [entry.decode(kind) for entry in kv.query(prefix=key, filter=[test])] == values[2:]
