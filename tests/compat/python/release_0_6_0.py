"""An application written for release 0.6.0. Never edit it: if it fails, fix the client."""

from kvstore import Client, as_time, field

with Client(timeout=60) as kv:
    kv.enable_history("config/", versions=5)
    good = kv.put("config/pool", 10)
    bad = kv.put("config/pool", 0, comment="shrink")
    kv.rollback("config/pool", good, if_unchanged=kv.get("config/pool"))
    assert [change.operation for change in kv.history("config/pool")] == ["rollback", "put", "put"]

    past = kv.get_version("config/pool", bad)
    assert past is not None
    assert past.comment == "shrink"

    kv.batch_put(
        {
            "tenants/a/orders/1": {"placed": "2026-01-01T13:00:00+02:00", "total": 5},
            "tenants/a/orders/2": {"placed": "2026-01-01T11:00:00-02:00", "total": 8},
        }
    )
    kv.create_index("orders", pattern="tenants/*/orders/", fields=[as_time("/placed")])

    morning = [field("/placed", "<", "2026-01-01T12:00:00Z")]
    [group] = kv.aggregate(prefix="tenants/a/orders/", filter=morning, as_time=["/placed"], fields=["/total"])
    assert group.fields["/total"].sum == 5
