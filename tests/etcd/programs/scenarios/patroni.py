"""Patroni manages two PostgreSQL instances through the JSON gateway.

The primary keeps its role through a crash of the store's leader. After a crash of the primary, its lease expires and
the replica takes over.
"""

import json
import os
import pwd
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.etcd.programs import tools
from tests.etcd.programs.testbed import Cluster, Testbed, execute, expect, http_request, output
from tests.system.harness import free_port, wait_until

LEADER_KEY = "/service/shop/leader"
# Patroni's minimum TTL is 20 s, and it requires loop_wait + 2 * retry_timeout <= ttl.
TIMING = {"ttl": 20, "loop_wait": 2, "retry_timeout": 9}


def run(bed: Testbed) -> None:
    account = Account(bed)
    cluster = bed.cluster(3)

    first = Instance(bed, account, cluster, "first")
    first.wait_for_role("primary")
    second = Instance(bed, account, cluster, "second")
    second.wait_for_role("replica")
    first.sql("CREATE TABLE orders (item text); INSERT INTO orders VALUES ('lamp')")
    wait_until("the replica has the row", lambda: execute(second.psql("SELECT item FROM orders")).stdout == "lamp\n")
    expect(second.roles(), {"first": "Leader", "second": "Replica"}, "the roles in `patronictl list`")

    [lock] = cluster.etcdctl().json("get", LEADER_KEY)["kvs"]
    cluster.crash_leader()
    etcdctl = cluster.etcdctl()

    # Both instances must read and write after the crash to apply a new setting.
    output(first.patronictl("edit-config", "--force", "--pg", "work_mem=7MB"))
    wait_until("both instances apply the setting", lambda: first.sql("SHOW work_mem") == second.sql("SHOW work_mem") == "7MB")
    expect(etcdctl.json("get", LEADER_KEY)["kvs"], [lock], "the leader key after the store's leader crashed")
    first.sql("INSERT INTO orders VALUES ('desk')")
    wait_until("the replica has both rows", lambda: second.sql("SELECT count(*) FROM orders") == "2")

    first.crash()
    second.wait_for_role("primary")
    expect(etcdctl.value(LEADER_KEY), "second", "the leader key after the failover")
    second.sql("INSERT INTO orders VALUES ('chair')")
    expect(second.sql("SELECT item FROM orders ORDER BY item").split(), ["chair", "desk", "lamp"], "the rows after the failover")


class Account:
    """The user that runs Patroni, with a directory and an installation that this user can access.

    PostgreSQL does not run as root, so root uses `nobody`.
    """

    def __init__(self, bed: Testbed) -> None:
        self.home = bed.home / "patroni"
        self.home.mkdir()
        self.bin = tools.patroni(bed.home / "installation")
        self.launcher: list[str | Path] = []
        if os.geteuid() != 0:
            return

        user = pwd.getpwnam("nobody")
        bed.home.chmod(0o711)
        os.chown(self.home, user.pw_uid, user.pw_gid)
        # Changing the user clears the parent-death signal that the harness has set.
        self.launcher = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups", "--pdeathsig=KILL"]

    def python(self, *arguments: str | Path) -> list[str | Path]:
        return [*self.launcher, "env", f"--chdir={self.home}", f"HOME={self.home}", self.bin / "python", *arguments]


class Instance:
    """A Patroni process and its PostgreSQL server."""

    def __init__(self, bed: Testbed, account: Account, cluster: Cluster, name: str) -> None:
        self.account = account
        self.name = name
        self.api_port = free_port()
        self.sql_port = free_port()
        self.data = account.home / name
        self.configuration = account.home / f"{name}.yml"

        self.configuration.write_text(json.dumps(self.settings(cluster)))
        self.configuration.chmod(0o644)
        self.patroni = bed.start(f"patroni-{name}", account.python(account.bin / "patroni", self.configuration))
        bed.stack.callback(self.crash)

    def settings(self, cluster: Cluster) -> dict[str, Any]:
        api = f"127.0.0.1:{self.api_port}"
        sql = f"127.0.0.1:{self.sql_port}"
        return {
            "scope": "shop",
            "name": self.name,
            # Patroni replaces these addresses with the URLs from MemberList.
            "etcd3": {"hosts": [member.address for member in cluster.members]},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": TIMING, "initdb": ["no-sync", {"locale": "C"}]},
            "postgresql": {
                "listen": sql,
                "connect_address": sql,
                "bin_dir": str(self.account.bin),
                "data_dir": str(self.data),
                "pgpass": str(self.account.home / f"{self.name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "parameters": {"unix_socket_directories": "", "fsync": "off", "shared_buffers": "16MB"},
            },
        }

    def wait_for_role(self, role: str) -> None:
        def has_role() -> bool:
            self.patroni.require_running()
            return http_request(self.api_port, f"/{role}")[0] == 200

        wait_until(f"{self.name} is the {role}", has_role)
        in_recovery = "t\n" if role == "replica" else "f\n"
        wait_until(f"{self.name} accepts queries", lambda: execute(self.psql("SELECT pg_is_in_recovery()")).stdout == in_recovery)

    def psql(self, statement: str) -> list[str | Path]:
        server = f"postgresql://postgres@127.0.0.1:{self.sql_port}/postgres"
        return [self.account.bin / "psql", "--no-psqlrc", "--no-align", "--tuples-only", f"--command={statement}", server]

    def sql(self, statement: str) -> str:
        return output(self.psql(statement)).strip()

    def patronictl(self, *arguments: str) -> list[str | Path]:
        return self.account.python(self.account.bin / "patronictl", f"--config-file={self.configuration}", *arguments)

    def roles(self) -> dict[str, str]:
        members = json.loads(output(self.patronictl("list", "--format=json")))
        return {member["Member"]: member["Role"] for member in members}

    def crash(self) -> None:
        """Kills Patroni, so that it cannot release the leader key, and then PostgreSQL, which outlives Patroni."""
        with suppress(ProcessLookupError):
            if self.patroni.process.poll() is None:
                os.killpg(self.patroni.process.pid, signal.SIGKILL)
        self.patroni.wait()

        if (self.data / "postmaster.pid").exists():
            execute([*self.account.launcher, self.account.bin / "pg_ctl", "stop", "--mode=immediate", f"--pgdata={self.data}"])
