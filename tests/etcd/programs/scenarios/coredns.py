"""CoreDNS serves records from its etcd plugin, follows changes, and survives a leader crash."""

import json
import socket
import struct

from tests.etcd.programs import tools
from tests.etcd.programs.testbed import Testbed, expect
from tests.system.harness import PROBE_TIMEOUT, free_port, wait_until

NO_ERROR = 0
NAME_ERROR = 3
TYPE_A = 1
CLASS_IN = 1


def run(bed: Testbed) -> None:
    binary = tools.coredns()
    cluster = bed.cluster(3)
    etcdctl = cluster.etcdctl()
    port = free_port()
    (bed.home / "Corefile").write_text(f"""
        example.test:{port} {{
            bind 127.0.0.1
            errors
            etcd {{
                endpoint {" ".join(member.url for member in cluster.members)}
            }}
        }}
    """)

    etcdctl("put", "/skydns/test/example/web/a", json.dumps({"host": "127.0.1.1"}))
    server = bed.start("coredns", [binary, "-conf=Corefile"])

    def responds() -> bool:
        server.require_running()
        response = resolve(port, "web.example.test")
        return response is not None and response[0] in (NO_ERROR, NAME_ERROR)

    wait_until("CoreDNS responds", responds)
    expect(resolve(port, "web.example.test"), (NO_ERROR, ["127.0.1.1"]), "the first record")
    expect(resolve(port, "mail.example.test"), (NAME_ERROR, []), "an unknown name")

    # CoreDNS looks up a record's lease to limit the record's TTL.
    lease = etcdctl.grant(600)
    etcdctl("put", f"--lease={lease}", "/skydns/test/example/web/b", json.dumps({"host": "127.0.1.2"}))
    expect(resolve(port, "web.example.test"), (NO_ERROR, ["127.0.1.1", "127.0.1.2"]), "both records")

    cluster.crash_leader()
    cluster.etcdctl()("lease", "revoke", lease)
    wait_until("CoreDNS responds after the crash", responds)
    expect(resolve(port, "web.example.test"), (NO_ERROR, ["127.0.1.1"]), "the records after the revocation")


def resolve(port: int, name: str) -> tuple[int, list[str]] | None:
    """Sends an A query (RFC 1035). Returns the response code and the sorted addresses, or None without a response."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, TYPE_A, CLASS_IN)
    with socket.socket(type=socket.SOCK_DGRAM) as connection:
        connection.settimeout(PROBE_TIMEOUT)
        try:
            connection.connect(("127.0.0.1", port))
            connection.send(query)
            response = connection.recv(4096)
        except OSError:
            return None

    _, flags, _, answers = struct.unpack_from("!4H", response)
    offset = len(query)
    addresses = []
    for _ in range(answers):
        offset = skip_name(response, offset)
        record_type, _, _, length = struct.unpack_from("!HHIH", response, offset)
        expect((record_type, length), (TYPE_A, 4), "the type and length of a record")
        addresses.append(socket.inet_ntoa(response[offset + 10 : offset + 14]))
        offset += 14
    return flags & 0xF, sorted(addresses)


def skip_name(message: bytes, offset: int) -> int:
    """Returns the offset after a name, which ends with an empty label or a two-byte compression pointer."""
    while 0 < message[offset] < 0xC0:
        offset += 1 + message[offset]
    return offset + (2 if message[offset] else 1)
