"""Reads settings from a prefix cache, without network calls. Needs a server, by default at 127.0.0.1:9090."""

import time

from kvstore import Client

with Client() as kv:
    kv.put("examples/settings/color", "red")
    with kv.cache("examples/settings/", str) as settings:
        color = settings.get("examples/settings/color")
        print("at first:", color.json() if color else "no color")

        # The cache is eventually consistent, even for this client's own writes.
        kv.delete("examples/settings/color")
        while "examples/settings/color" in settings:
            time.sleep(0.01)
        print("keys after the delete:", len(settings))
