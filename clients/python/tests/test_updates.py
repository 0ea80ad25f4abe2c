"""The merge of an update, and the check of a write. Neither needs a server."""

from __future__ import annotations

import json
import pickle
from collections.abc import Sequence
from dataclasses import InitVar, asdict, dataclass, field, replace
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any, TypedDict
from uuid import UUID, uuid4

import pydantic
import pytest
from fake import answer
from pydantic import BaseModel, Field
from pydantic.alias_generators import to_camel

import kvstore
from kvstore import Entry
from kvstore._entry import text_to_put
from kvstore.v1 import kv_pb2

LONG = "0.1234567890123456789012"


@dataclass(frozen=True)
class Tag:
    name: str


@dataclass
class Line:
    name: str
    id: UUID = field(default_factory=uuid4)


@dataclass
class User:
    name: str = ""
    ratio: float = 0.0
    at: datetime | None = None
    lines: list[Line] = field(default_factory=list)
    tags: frozenset[Tag] = frozenset()
    roles: set[str] = field(default_factory=set)
    visits: dict[UUID, Tag] = field(default_factory=dict)


class Profile(BaseModel, alias_generator=to_camel, validate_by_name=True):
    nick_name: str = ""
    note: str | None = Field(None, exclude_if=lambda note: note is None)


class Renamed(BaseModel):
    title: str

    @pydantic.model_validator(mode="before")
    @classmethod
    def migrate(cls, members):
        return members | {"title": members["old"]} if "old" in members else members


class Row(TypedDict):
    name: str


def update(text, kind, change):
    """Returns the document that an update stores. `change` modifies the value, or returns another."""
    entry = Entry("k", 1, text=text)
    value = entry.decode(kind)
    changed = change(value)
    return json.loads(text_to_put(value if changed is None else changed, entry), parse_float=Decimal)


def test_untouched_parts_stay_as_stored_and_defaults_are_added():
    at = "2026-03-01T01:00:00.123456789+01:00"
    stored = update(f' {{"email": "x", "ratio": {LONG}, "at": "{at}"}} ', User, lambda user: replace(user, name="Ada"))

    assert (stored["email"], stored["ratio"], stored["at"]) == ("x", Decimal(LONG), at)
    assert (stored["name"], stored["lines"]) == ("Ada", [])


def test_elements_with_generated_defaults_keep_their_identity():
    def append(user):
        user.lines.insert(0, Line("c"))
        ids.extend(str(line.id) for line in user.lines)

    ids = []
    stored = update('{"lines":[{"name":"a","x":1},{"name":"b","x":2}]}', User, append)
    assert [(line["id"], line.get("x")) for line in stored["lines"]] == list(zip(ids, [None, 1, 2], strict=True))


def test_sets_are_merged_whatever_their_stored_order():
    text = '{"roles":["b","a"],"tags":[{"name":"z","x":1},{"name":"y","x":2},{"name":"x"}]}'
    stored = update(text, User, lambda user: replace(user, roles={"a", "c"}, tags=user.tags - {Tag("y")}))
    assert (stored["roles"], stored["tags"]) == (["a", "c"], [{"name": "x"}, {"name": "z", "x": 1}])


def test_member_is_not_stored_under_two_spellings():
    for kind, wrap, unwrap in (Profile, "{}", lambda it: it), (list[Profile | None], "[{}]", lambda it: it[0]):
        stored = update(wrap.format('{"nick_name":"a","x":1}'), kind, lambda _: None)
        assert unwrap(stored) == {"nickName": "a", "x": 1}

    visitor = UUID(int=0xAB)
    stored = update(f'{{"visits":{{"{str(visitor).upper()}":{{"name":"a","x":1}}}}}}', User, lambda _: None)
    assert stored["visits"] == {str(visitor): {"name": "a", "x": 1}}


@pytest.mark.parametrize("minimum", [None, 1])
def test_unchanged_collection_stays_as_stored(minimum):
    kind = pydantic.create_model("Post", title=(str, ...), tags=(list[Tag | None], Field(min_length=minimum)))
    entry = Entry("k", 1, text='{"title":"a","tags":[ {"x":1e0, "name":"\\u0062"}, null ],"y":1}')
    post = entry.decode(kind)
    post.title = "b"
    assert text_to_put(post, entry).decode() == entry.text.replace('"a"', '"b"')


def test_unchanged_collection_is_not_decoded_again(monkeypatch):
    entry = Entry("k", 1, text=f'{{"lines":[{{"x":1,"name":"a","id":"{uuid4()}"}}]}}')
    user = entry.decode(User)
    monkeypatch.delattr(Line, "__init__")
    assert json.loads(text_to_put(replace(user, name="b"), entry))["lines"] == entry.json()["lines"]


def test_member_that_became_an_omitted_default_does_not_return():
    assert update('{"note":"a","x":1}', Profile, lambda it: setattr(it, "note", None)) == {"nickName": "", "x": 1}


def test_last_of_duplicate_members_counts():
    assert update('{"name":"a","x":1,"name":"b"}', Row, lambda row: {"name": row["name"] + "c"}) == {
        "name": "bc",
        "x": 1,
    }


@pytest.mark.parametrize(
    ("text", "kind", "change", "message"),
    [
        ('[{"name":"a","x":1}]', list[Tag], lambda _: [Tag("b")], "at /0/x: its array"),
        (f"[{LONG}]", list[float], lambda _: [1.0], "at /0: its array"),
        ('{"name":"a","x":1}', Tag, asdict, "at /x: the new value is a dict"),
        ('{"name":"a","x":1}', Tag, lambda _: Line("b"), "at /x: the new value is a Line"),
        ('{"name":"a","x":"\\ud800"}', Tag, lambda _: Tag("b"), "a lone surrogate"),
        ('{"old":"a"}', Renamed, lambda _: Renamed(title="b"), "at /title: the result would not read back"),
    ],
)
def test_update_fails_rather_than_lose_a_part(text, kind, change, message):
    with pytest.raises(ValueError, match=f"key 'k'.* {message}.*use a patch"):
        update(text, kind, change)


def test_update_may_change_anything_if_nothing_is_lost():
    assert update('[{"name": "a"},{"name":"b","x":1}]', list[Tag], lambda it: [Tag("c"), it[1]])[0] == {"name": "c"}
    assert update('{"name": "a"}', Tag, lambda _: {"other": 1}) == {"other": 1}
    assert update('{"name": "a"}', Tag, lambda _: Row(name="b")) == {"name": "b"}


def test_shared_entry_serves_each_of_its_readers():
    text = f'{{"name":"a","ratio":{LONG},"lines":[{{"name":"b","x":1}}]}}'
    entry = Entry("k", 1, text=text)
    tag, user = entry.decode(Tag), entry.decode(User)

    for value in replace(tag, name="c"), replace(user, name="c"), entry.json() | {"name": "c"}:
        stored = json.loads(text_to_put(value, entry), parse_float=Decimal)
        assert (stored["name"], stored["ratio"], stored["lines"][0]["x"]) == ("c", Decimal(LONG), 1)
    assert pickle.loads(pickle.dumps(entry)) == entry == Entry("k", 1, text=text)


def test_part_of_a_document_is_not_merged(open_client, serve):
    server = serve(
        answer(kv_pb2.GetResponse(key="k", version=1, value='{"name":"a","x":1}')), answer(kv_pb2.PutResponse())
    )
    kv = open_client(server)
    entry = kv.get("k", pointer="/tag")
    kv.put("k", {"tag": entry.decode(Tag)}, if_unchanged=entry)
    assert server.requests[1].value == '{"tag":{"name":"a"}}'


class Pet(BaseModel):
    name: str = ""
    age: int = Field(0, ge=0)


class Dog(Pet):
    breed: str = "pug"


class Stray(Pet):
    """Adds no member."""


@dataclass
class Label:
    name: str


@dataclass
class ColoredLabel(Label):
    color: str = "red"


@dataclass
class Login:
    password: InitVar[str]
    length: int = field(init=False)

    def __post_init__(self, password):
        self.length = len(password)


class Session(BaseModel):
    token: str = Field(exclude=True)
    url: pydantic.HttpUrl
    anything: Any = b"bytes"
    _cache: object = pydantic.PrivateAttr(default_factory=object)

    @pydantic.computed_field
    def host(self) -> str:
        return self.url.host


def holder(kind, value):
    return pydantic.create_model("Holder", value=(kind, ...)).model_construct(value=value)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (holder(Pet, Dog()), "/value/breed: .*subclass"),
        (holder(dict[str, list[Pet | None]], {"a": [Dog()]}), "/value/a/0/breed: .*subclass"),
        (holder(Sequence[Pet], [Dog()]), "/value/0/breed: .*subclass"),
        (holder(Pet | Label, Dog()), "/value/breed: .*subclass"),
        (holder(Label, ColoredLabel("a")), "/value/color: .*subclass"),
        (holder(Row, {"name": "a", "x": 1}), "/value: a member would be dropped"),
        (holder(Tag | Label, Label("a")), "/value: a Label would become a Tag"),
        (holder(int, 19.99), "/value"),
        (holder(Pet, Pet.model_construct(age=-1)), "/value/age"),
        (holder(float, 2**53 + 1), "/value: a read would change"),
        (holder(Annotated[str, pydantic.AfterValidator(lambda text: text + "!")], "a"), "/value: a read would change"),
        (User(ratio="high"), "/ratio: expected float"),
    ],
)
def test_value_that_would_not_read_back_is_rejected(value, message):
    for written in value, {"nested": [value]}:
        with pytest.raises(ValueError, match=f"would not read back at {message}"):
            kvstore.put("k", written)


@pytest.mark.parametrize(
    "value",
    [
        holder(Pet, Stray()),
        holder(pydantic.SerializeAsAny[Any], Dog()),
        holder(UUID, str(uuid4())),
        holder(Annotated[datetime, pydantic.PlainSerializer(lambda at: f"{at:%Y-%m-%dT%H:%MZ}")], datetime.now(UTC)),
        User(ratio=1, lines=(Line("a"),), roles=["b", "a"], at=datetime.now().astimezone()),
        Login("secret"),
        Session(token="t", url="https://example.com"),
    ],
)
def test_ordinary_value_is_accepted(value):
    assert kvstore.put("k", value).message.put.value


def test_plain_types_are_not_read_back(monkeypatch):
    monkeypatch.delattr("kvstore._writes.decode")
    kvstore.put("k", [User(lines=[Line("a")], roles={"a"}), holder(list[Tag] | None, [Tag("a")])])
