"""Each test gets its own empty server from the `kvstore_client` fixture, which is installed with the client."""

from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, UTC

import pytest

from expenses.ledger import Ledger

MARCH = datetime(2026, 3, 1, tzinfo=UTC)
APRIL = datetime(2026, 4, 1, tzinfo=UTC)


@pytest.fixture
def ledger(kvstore_client):
    return Ledger(kvstore_client)


def test_one_of_several_concurrent_sign_ups_wins(ledger, kvstore_client):
    with ThreadPoolExecutor(8) as pool:
        attempts = [pool.submit(ledger.sign_up, "Ada", email) for email in ["ada@example.com", "Ada@Example.com"] * 4]

    assert [each.result() for each in attempts if not each.exception()] == [ledger.find("ADA@example.com")]
    assert kvstore_client.count(prefix="members/") == 1


def test_changing_an_address_or_leaving_frees_it(ledger, kvstore_client):
    ada = ledger.sign_up("Ada", "a@example.com")
    ledger.change_email("a@example.com", "b@example.com")
    ledger.change_email("b@example.com", "B@example.com")
    ledger.sign_up("Bob", "a@example.com")

    with pytest.raises(ValueError, match="is taken"):
        ledger.change_email("a@example.com", "b@example.com")

    ledger.leave("a@example.com")
    ledger.leave("b@example.com")
    with pytest.raises(ValueError, match="has left"):
        ledger.spend(ada, "Tea", 450, MARCH)
    assert kvstore_client.count() == 0


def test_period_is_exact_across_fractions_and_time_zones(ledger):
    ledger.create_index()
    ada = ledger.sign_up("Ada", "ada@example.com")
    still_february = datetime.fromisoformat("2026-03-01T00:30:00+01:00")
    times = [still_february, MARCH, MARCH + timedelta(seconds=0.5), APRIL]

    expenses = [ledger.spend(ada, "Tea", 450, at) for at in times]
    assert ledger.between(ada, MARCH, APRIL) == expenses[1:3]


def test_each_expense_is_paid_once(ledger):
    ada = ledger.sign_up("Ada", "ada@example.com")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: ledger.spend(ada, "Stamp", 10, MARCH), range(8)))
        assert ledger.find(ada.email).owed_cents == 80
        with pytest.raises(ValueError, match="pay them first"):
            ledger.leave(ada.email)

        assert sum(pool.map(ledger.pay, [ada] * 4)) == 80
    ledger.leave(ada.email)


def test_updates_keep_the_members_of_a_newer_release(ledger, kvstore_client):
    ada = ledger.sign_up("Ada", "a@example.com")
    expense = ledger.spend(ada, "Tea", 450, MARCH)
    keys = [f"members/{ada.id}", f"expenses/{ada.id}/{expense.id}"]
    for key in keys:
        kvstore_client.merge_patch(key, {"currency": "EUR"})

    ledger.change_email("a@example.com", "b@example.com")
    assert ledger.pay(ada) == 450
    assert [entry.json()["currency"] for entry in kvstore_client.batch_get(keys)] == ["EUR", "EUR"]
