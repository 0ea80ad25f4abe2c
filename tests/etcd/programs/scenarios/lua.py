"""Compare-and-swap after restores, by a Lua client that passes revisions through lua-cjson as numbers."""

import json

from tests.etcd.programs import tools
from tests.etcd.programs.testbed import Cluster, Testbed, expect, http_request, output
from tests.system.harness import require

SWAPS = 100
# "counter" in base64.
KEY = "Y291bnRlcg=="
# Reads a range response, and prints a transaction that rewrites the key if it is unchanged.
SWAP = """
local cjson = require("cjson")
local record = cjson.decode(io.read("*a")).kvs[1]
print(cjson.encode({
  compare = {{key = record.key, target = "MOD", mod_revision = tonumber(record.mod_revision)}},
  success = {{request_put = {key = record.key, value = record.value}}},
}))
"""


def swaps(cluster: Cluster) -> bool:
    port = cluster.members[0].etcd_port
    _, record = http_request(port, "/v3/kv/range", {"key": KEY})
    request = json.loads(output([*tools.lua(), "-e", SWAP], record.decode()))
    _, response = http_request(port, "/v3/kv/txn", request)
    return bool(json.loads(response).get("succeeded"))


def run(bed: Testbed) -> None:
    original = bed.cluster(1, "original")
    original.etcdctl()("put", "counter", "0")
    output(original.kvstore("backup", "create", str(bed.home / "original.backup")))
    last = original.etcdctl().revision()

    # The same backup is restored twice, and then a backup of a restored cluster.
    for name, source in (("first", "original"), ("second", "original"), ("third", "first")):
        cluster = bed.cluster(1, name)
        output(cluster.kvstore("backup", "restore", str(bed.home / f"{source}.backup")))
        cluster.wait_healthy()

        require(cluster.etcdctl().revision() > last, f"the {name} restore reuses revisions up to {last}")
        expect(sum(swaps(cluster) for _ in range(SWAPS)), SWAPS, f"successful swaps after the {name} restore")

        last = cluster.etcdctl().revision()
        output(cluster.kvstore("backup", "create", str(bed.home / f"{name}.backup")))
