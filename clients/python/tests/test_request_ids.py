"""The slots of sequenced request ids."""

import re

import pytest

from kvstore._request_ids import SLOT_KEPT_SECONDS, IdSlot, RequestIds
from kvstore.v1.kv_pb2 import PutRequest


@pytest.fixture
def ids() -> RequestIds:
    ids = RequestIds()
    ids.is_sequenced = True
    return ids


def take(ids: RequestIds) -> tuple[IdSlot, str, int]:
    request = PutRequest()
    slot = ids.assign(request)
    parts = re.fullmatch(r"kvseq\.([0-9a-f]{32})\.(\d+)", request.request_id)
    assert slot
    assert parts
    return slot, parts[1], int(parts[2])


def test_ids_are_random_until_a_stream_offers_sequences() -> None:
    request = PutRequest()
    assert RequestIds().assign(request) is None
    assert re.fullmatch("[0-9a-f]{32}", request.request_id)


def test_call_takes_the_slot_that_was_released_last(ids: RequestIds) -> None:
    (first, first_name, one), (second, second_name, _) = take(ids), take(ids)
    assert (one, first_name != second_name) == (1, True)
    first.release()
    second.release()
    assert [take(ids)[1:], take(ids)[1:]] == [(second_name, 2), (first_name, 2)]
    assert take(ids)[2] == 1


@pytest.mark.parametrize("step", [SLOT_KEPT_SECONDS + 1, -SLOT_KEPT_SECONDS - 1])
def test_slot_is_dropped_after_a_step_of_the_wall_clock(
    ids: RequestIds, monkeypatch: pytest.MonkeyPatch, step: float
) -> None:
    slot, name, _ = take(ids)
    slot.release()
    monkeypatch.setattr("kvstore._request_ids.wall_time", lambda: slot.taken_at + step)
    assert take(ids)[1] != name
