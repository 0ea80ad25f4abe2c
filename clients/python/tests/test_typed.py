"""Encoding and decoding of dataclasses, Pydantic models and the standard types."""

from __future__ import annotations

import json
import pickle
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from http import HTTPStatus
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


class Numbers(pydantic.BaseModel):
    whole: int = 0
    ratio: float = 0


def holder(kind, value):
    return pydantic.create_model("Holder", value=(kind, ...))(value=value)


def encode(value):
    return kvstore.put("k", value).message.put.value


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
        at: Annotated[datetime, pydantic.PlainSerializer(lambda at: f"{at:%d %B %Y}", when_used="json")]

        @pydantic.field_serializer("password", when_used="json")
        def reveal(self, password):
            return password.get_secret_value()

    assert encode(Login(password="p", at=MIDNIGHT)) == '{"password":"p","at":"01 March 2026"}'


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
        (Numbers, '{"whole":19.99}', "/whole"),
        (Numbers, '{"whole":1.00000000000000000001}', "/whole"),
        (Numbers, '{"whole":1e-999}', "/whole"),
        (Numbers, '{"ratio":1e999}', "/ratio"),
        (list[int], "[1,19.99]", "/1"),
        (Decimal, "1e99999999999999999999999", ""),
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


@pytest.mark.parametrize("number", [str(LONG), "1.10", "5.0", "0.1000000000000000000001", "1E+400", "19.99"])
@pytest.mark.parametrize(
    "field_kind",
    [
        Decimal,
        Decimal | None,
        int | Decimal,
        pydantic.condecimal(ge=0),
        Annotated[Decimal, pydantic.PlainValidator(lambda it: Decimal(str(it)))],
    ],
)
def test_pydantic_decimal_keeps_its_digits(field_kind, number):
    kind = pydantic.create_model("Price", values=(list[field_kind], ...))
    text = f'{{"values":[{number}]}}'
    assert encode(decode(text, kind)) == text


def test_pydantic_integer_does_not_pass_through_a_float():
    assert decode('{"whole":9007199254740993.0}', Numbers).whole == 9007199254740993


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("0.1", float),
        ("4.50", float),
        ("0.30000000000000004", float),
        ("1e-07", float),
        ("1.0000000000000000000000", float),
        ("0.10000000000000001", Decimal),
        ("9007199254740993.0", Decimal),
        ("1e400", Decimal),
        ("1e-400", Decimal),
        ("1234567890123456789", int),
        ("-" + "9" * 40, int),
    ],
)
def test_untyped_read_keeps_every_number(text, kind):
    entry = Entry("k", 1, text=f"[{text}]")
    for value in entry.json(), entry.decode(list[Any]):
        assert type(value[0]) is kind
        assert Decimal(encode(value)[1:-1]) == Decimal(text)


def test_untyped_values_have_the_text_of_the_json_module():
    value = {
        "é\n\x7f\u2028": [0.0, -0.0, 1e-7, 1e-4, 1e16, 1e22, 2.5, 10**30, HTTPStatus.OK, True, None],
        1: frozendict(a=()),
    }
    assert encode(value) == json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    assert Entry("k", 1, text='"\\ud800"').json() == "\ud800"


def test_filter_compares_times_of_other_writers_as_instants(open_client, endpoints, key):
    kv = open_client(endpoints)
    times = [
        "2026-03-01T01:30:00+02:00",
        "2026-03-01T00:00:00Z",
        "2026-03-01T00:00:00.5Z",
        "2026-02-28T23:00:00.123456789-02:00",
    ]
    kv.batch_put({f"{key}{index}": {"at": at} for index, at in enumerate(times)})

    midnight = MIDNIGHT.astimezone(timezone(timedelta(hours=-5)))
    for comparison, indexes in ("<", "0"), ("==", "1"), (">", "23"):
        entries = kv.range(prefix=key, filter=[kvstore.field("/at", comparison, midnight)])
        assert "".join(entry.key[-1] for entry in entries) == indexes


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
