"""Compares the CPU time of typed calls with the same model library on redis-py.

The arguments are KVSTORE_ADDRESS, REDIS_ADDRESS and ROUNDS. The baseline of Pydantic is `model_validate_json` and
`model_dump_json`. That of dataclasses is the `json` module with handwritten conversions, which check nothing, and are
several times as fast as `dataclasses.asdict`.
"""

# The linter does not install Pydantic.
# mypy: disable-error-code="import-not-found", allow-subclassing-any

import json
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import batched
from typing import Any, NamedTuple
from uuid import UUID

import pydantic
import redis
from kvstore import Client

#: The number of lines in an order of each size.
LINES = {"30 KB": 200, "300 KB": 2_000}
RANGE_ORDERS = 20_000
PAGE_SIZE = 1_000
WORDS = ["Größe", "crème", "東京", "żółty", "naïve", "Αθήνα", "coffee", "lamp"]

type Document = dict[str, Any]


class LineModel(pydantic.BaseModel):
    id: UUID
    at: datetime
    text: str
    quantity: int
    price: float


class OrderModel(pydantic.BaseModel):
    id: UUID
    at: datetime
    text: str
    lines: list[LineModel]


@dataclass
class Line:
    id: UUID
    at: datetime
    text: str
    quantity: int
    price: float


@dataclass
class Order:
    id: UUID
    at: datetime
    text: str
    lines: list[Line]


def load_order(text: bytes) -> Order:
    order = json.loads(text)
    lines = [Line(UUID(it["id"]), datetime.fromisoformat(it["at"]), it["text"], it["quantity"], it["price"]) for it in order["lines"]]
    return Order(UUID(order["id"]), datetime.fromisoformat(order["at"]), order["text"], lines)


def dump_order(order: Order) -> str:
    lines = [{"id": str(it.id), "at": it.at.isoformat(), "text": it.text, "quantity": it.quantity, "price": it.price} for it in order.lines]
    return dump({"id": str(order.id), "at": order.at.isoformat(), "text": order.text, "lines": lines})


def dump(document: Document) -> str:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":"))


class Library(NamedTuple):
    name: str
    kind: type
    load: Callable[[Any], Any]
    dump: Callable[[Any], str]


class Work(NamedTuple):
    name: str
    calls: int
    ours: Callable[[], object]
    baseline: Callable[[], object]
    #: Receives the last result of `ours` and of `baseline`.
    is_correct: Callable[[Any, Any], bool]


LIBRARIES = (
    Library("Pydantic", OrderModel, OrderModel.model_validate_json, OrderModel.model_dump_json),
    Library("dataclasses", Order, load_order, dump_order),
)


def random_order(rng: random.Random, lines: int, **unknown: object) -> Document:
    def head() -> Document:
        at = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(microseconds=rng.getrandbits(44))
        return {"id": str(UUID(int=rng.getrandbits(128))), "at": f"{at:%Y-%m-%dT%H:%M:%S.%fZ}", "text": " ".join(rng.choices(WORDS, k=4))}

    items = [head() | {"quantity": rng.randrange(1, 100), "price": rng.randrange(100_000) / 100} | unknown for _ in range(lines)]
    return head() | {"lines": items} | unknown


class Stores:
    """Runs each work on kvstore and on Redis, with one library."""

    def __init__(self, kv: Client, cache: Any, library: Library) -> None:
        self.kv, self.cache, self.library = kv, cache, library
        self.updates = 0

    def store(self, key: str, document: Document) -> Any:
        text = dump(document)
        self.kv.put_text(key, text)
        self.cache.set(key, text)
        return self.library.load(text)

    def entry(self, key: str) -> Any:
        return self.kv.get(key)

    def get(self, key: str) -> Any:
        return self.entry(key).decode(self.library.kind)

    def get_baseline(self, key: str) -> Any:
        return self.library.load(self.cache.get(key))

    def put_baseline(self, key: str, order: Any) -> None:
        self.cache.set(key, self.library.dump(order))

    def changed(self, order: Any) -> Any:
        self.updates += 1
        order.text = f"Änderung {self.updates}"
        return order

    def update(self, key: str) -> Any:
        entry = self.entry(key)
        order = self.changed(entry.decode(self.library.kind))
        self.kv.put(key, order, if_unchanged=entry)
        return order

    def update_baseline(self, key: str) -> Any:
        order = self.changed(self.get_baseline(key))
        self.put_baseline(key, order)
        return order

    def works(self, rng: random.Random, range_keys: list[str]) -> Iterator[Work]:
        kind, load = self.library.kind, self.library.load
        for size, lines in LINES.items():
            key, calls = f"typed/{lines}", 10_000 // lines
            order = self.store(key, random_order(rng, lines))
            yield Work(f"get {size}", calls, partial(self.get, key), partial(self.get_baseline, key), lambda a, b: a == b == order)
            yield Work(
                f"put {size}",
                calls,
                partial(self.kv.put, key, order),
                partial(self.put_baseline, key, order),
                lambda *_: self.get(key) == self.get_baseline(key) == order,
            )
            if size != "30 KB":
                continue

            for suffix, unknown in ("", {}), (" with unknown members", {"note": "neu"}):
                document = random_order(rng, lines, **unknown)
                self.store(key, document)
                yield Work(
                    f"update {size}{suffix}",
                    calls,
                    partial(self.update, key),
                    partial(self.update_baseline, key),
                    lambda a, b: self.entry(key).json() == document | {"text": a.text} and self.get_baseline(key) == b,
                )

        yield Work(
            f"range of {RANGE_ORDERS:,}",
            1,
            lambda: [entry.decode(kind) for entry in self.kv.range(prefix="typed/range/", timeout=60)],
            lambda: [load(text) for page in batched(range_keys, PAGE_SIZE, strict=True) for text in self.cache.mget(page)],
            lambda a, b: a == b and len(a) == RANGE_ORDERS,
        )


def cpu_microseconds(call: Callable[[], object], calls: int) -> tuple[float, object]:
    """Returns the CPU time of the process per call, and the last result."""
    result = None
    start = time.process_time()
    for _ in range(calls):
        result = call()
    return (time.process_time() - start) / calls * 1e6, result


def measure(work: Work, rounds: int) -> list[float]:
    """Returns the medians of our client and the baseline. The first round is a warm-up."""
    samples: list[list[float]] = [[], []]
    for number in range(rounds + 1):
        results: list[object] = [None, None]
        for side in (0, 1) if number % 2 else (1, 0):
            microseconds, results[side] = cpu_microseconds((work.ours, work.baseline)[side], work.calls)
            samples[side].append(microseconds)
        if not work.is_correct(*results):
            sys.exit(f"{work.name} gave a wrong result")
    return [statistics.median(each[1:]) for each in samples]


def main() -> None:
    kvstore_address, redis_address, rounds = sys.argv[1:]
    rng = random.Random(1)
    with Client(kvstore_address, timeout=60) as kv, redis.Redis.from_url(f"redis://{redis_address}") as cache:
        keys = [f"typed/range/{index:05}" for index in range(RANGE_ORDERS)]
        for page in batched(keys, PAGE_SIZE, strict=True):
            texts = {key: dump(random_order(rng, 1)) for key in page}
            kv.batch_put_text(texts, per_shard=True)
            cache.mset(texts)

        for library in LIBRARIES:
            for work in Stores(kv, cache, library).works(rng, keys):
                ours, baseline = measure(work, int(rounds))
                print(library.name, work.name, f"{ours:.0f}", f"{baseline:.0f}", sep="\t", flush=True)


if __name__ == "__main__":
    main()
