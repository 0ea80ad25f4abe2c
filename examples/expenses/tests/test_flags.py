"""A colleague mistypes a flag while the application runs."""

import time
from contextlib import closing
from uuid import uuid4

import pytest

from expenses.flags import Flag, Flags

ADA = uuid4()


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


@pytest.mark.parametrize("typo", ['{"on":"false"}', '{"on":true,"precent":0}', '{"on":true,"percent":500}', "false"])
def test_typo_is_reported_and_changes_no_flag(kvstore_client, caplog, typo):
    with closing(Flags(kvstore_client)) as flags:
        flags.set("a", Flag(on=True))
        flags.set("b", Flag(on=True))
        kvstore_client.put_text("flags/a", typo)

        wait_until(lambda: "flags/a" in caplog.text and flags.is_on("b", ADA))
        assert flags.is_on("a", ADA)
        with closing(Flags(kvstore_client)) as restarted:
            assert (restarted.is_on("a", ADA), restarted.is_on("b", ADA)) == (False, True)

        flags.set("a", Flag(on=True, percent=0))
        wait_until(lambda: not flags.is_on("a", ADA))
