"""Runs the application as its README shows."""

import subprocess
import sys


def expenses(*arguments):
    return subprocess.check_output([sys.executable, "-m", "expenses", *arguments], text=True, timeout=60)


def test_expense_is_reported_and_paid(kvstore_server, kvstore_client, monkeypatch):
    monkeypatch.setenv("KVSTORE_ENDPOINTS", kvstore_server.endpoint)
    monkeypatch.delenv("KVSTORE_SECURITY_DIR", raising=False)

    expenses("init")
    expenses("sign-up", "ada@example.com", "Ada")
    expenses("spend", "ada@example.com", "19.99", "Train ticket")

    assert expenses("report", "ada@example.com").endswith(" 19.99 open Train ticket\nAda is owed 19.99\n")
    assert expenses("pay", "ada@example.com") == "paid 19.99\n"

    kvstore_client.put("flags/hide-paid", {"on": True})
    assert expenses("report", "ada@example.com") == "Ada is owed 0.00\n"
    kvstore_client.put("flags/hide-paid", {"on": "true"})
    assert "19.99 paid Train ticket" in expenses("report", "ada@example.com")
