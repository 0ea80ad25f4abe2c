"""Raises and clears each alarm by a real fault: tests/system/run drills/alarms PROGRAM [STORY]...

Prometheus also has to show a killed node, a slow disk and a full one by the expressions of the board.
The nodes run in namespaces of their own: each has a small disk, and no other machine reaches them.
alarm_faults.c slows their syncs, and moves their clocks where an alarm waits for minutes or days. So
PROGRAM has to be linked dynamically.
"""

import http.client
import itertools
import json
import os
import re
import resource
import shutil
import ssl
import struct
import subprocess
import sys
import tempfile
import traceback
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from tests.system.deploy.observe import Prometheus, expressions
from tests.system.harness import Node, wait_until

FAULTS_SOURCE = Path(__file__).with_name("alarm_faults.c")
MINUTE, HOUR, DAY = 60, 3_600, 86_400
PATIENCE = 180
MIB = 1 << 20
#: The alarms that were raised and cleared.
TRIED: set[str] = set()


def wait(what: str, holds: Callable[[], object], meanwhile: Callable[[], object] = lambda: None) -> None:
    """Waits until a condition holds."""

    def poll() -> bool:
        if holds():
            return True
        meanwhile()
        return False

    wait_until(what, poll, PATIENCE, 0.3)


class FaultyNode(Node):
    """One process with its disk and its faults."""

    def __init__(self, stage: Stage, name: str, disk_mib: int = 300) -> None:
        super().__init__(name, stage.home, stage.home)
        self.stage = stage
        self.instance = f"127.0.0.1:{self.http_port}"
        self.disk = self.directory / "disk"
        self.disk.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={disk_mib}m", "none", self.disk], check=True)
        stage.callback(subprocess.run, ["umount", "--lazy", str(self.disk)])
        self.environment = {"NODE_ID": name, "LD_PRELOAD": str(stage.library), "FAULTS": str(self.directory / "faults")}
        self.wall = self.steady = self.sync_ms = self.blocked_port = 0
        (self.directory / "faults").touch()
        self.leap(0)

    def serve(self, **settings: str) -> FaultyNode:
        """Starts the process. Settings stay for later starts."""
        self.environment |= settings
        command = [self.stage.program, "serve", f"--port={self.http_port}", f"--grpc-port={self.peer_port}", "--data-dir=disk/data"]
        self.start(command, self.stage, self.environment)
        return self

    def kill(self) -> None:
        """Ends the process as a crash does."""
        self.process.kill()
        self.process.wait()

    def leap(self, seconds: int, *, steady: bool = True) -> None:
        """Lets time pass for the node."""
        self.wall += seconds
        self.steady += seconds * steady
        with open(self.directory / "faults", "r+b") as faults:
            faults.write(struct.pack("4q", self.wall, self.steady, self.sync_ms, self.blocked_port))

    def delay_syncs(self, milliseconds: int) -> None:
        """Makes the disk slow. With -1 it fails."""
        self.sync_ms = milliseconds
        self.leap(0)

    def block_port(self, port: int) -> None:
        """Makes the node's new connections to a port fail. With 0, none do."""
        self.blocked_port = port
        self.leap(0)

    def fill(self, name: str, size: int) -> None:
        """Takes room on the disk, as another program would."""
        with open(self.disk / name, "ab") as file:
            os.posix_fallocate(file.fileno(), file.tell(), size)

    def alter_memory(self, old: bytes, new: bytes) -> None:
        """Replaces every occurrence of some bytes in the process's heap, as bad RAM would."""
        process = Path(f"/proc/{self.process.pid}")
        heaps = re.findall(r"^(\w+)-(\w+) rw-p 00000000 00:00 0", (process / "maps").read_text(), re.MULTILINE)
        with open(process / "mem", "r+b", buffering=0) as memory:
            for start, end in ((int(start, 16), int(end, 16)) for start, end in heaps):
                for offset in range(start, end, MIB):
                    # The process may have unmapped the region meanwhile.
                    with suppress(OSError):
                        chunk = os.pread(memory.fileno(), min(MIB + len(old), end - offset), offset)
                        for match in re.finditer(re.escape(old), chunk):
                            os.pwrite(memory.fileno(), new, offset + match.start())

    def passes_check(self) -> bool:
        """Runs a consistency check."""
        with suppress(subprocess.CalledProcessError):
            self.run("cluster", "check")
            return True
        return False

    def run(self, *arguments: str) -> None:
        """Runs a command of operators, at the node's time."""
        environment = {name: self.environment[name] for name in ("LD_PRELOAD", "FAULTS")}
        environment |= {"KVSTORE_ENDPOINTS": f"http://127.0.0.1:{self.peer_port}", "KVSTORE_TIMEOUT": "30s"}
        subprocess.run([self.stage.program, *arguments], cwd=self.directory, env=environment, check=True, stdout=subprocess.DEVNULL)

    def ask(self, path: str, body: bytes | None = None) -> str:
        """Returns the answer to a GET or PUT, whatever its status. Empty if there is none."""
        scheme = "https" if "KVSTORE_SECURITY_DIR" in self.environment else "http"
        request = urllib.request.Request(f"{scheme}://{self.instance}{path}", body, method="PUT" if body else "GET")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if scheme == "https":
            context.load_verify_locations(self.directory / "security/n1/ca.crt")
        with suppress(OSError, http.client.HTTPException):
            try:
                with urllib.request.urlopen(request, timeout=10, context=context) as answer:
                    return bytes(answer.read()).decode()
            except urllib.error.HTTPError as refusal:
                return refusal.read().decode()
        return ""

    def put(self) -> str:
        """Stores a document."""
        return self.ask("/api/v1/json/k", b"1")

    def ready(self) -> FaultyNode:
        """Waits until the node serves."""
        wait("the node is ready", lambda: '"UP"' in self.ask("/actuator/health/readiness"))
        return self

    def has(self, alarm: str) -> bool | None:
        """Tells if health names an alarm; None without an answer."""
        if "KVSTORE_SECURITY_DIR" in self.environment:
            # Health tells strangers no details, and the certificates of users end with that of the node.
            lines = [line for line in self.log.read_text().splitlines() if f'alarm="{alarm}"' in line]
            return bool(lines) and "alarm cleared" not in lines[-1]
        health = json.loads(self.ask("/actuator/health") or "{}")
        return alarm in health["components"]["alarms"].get("details", {}) if "components" in health else None

    def raises(self, alarm: str, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Waits for an alarm."""
        wait(f"{alarm} is raised", lambda: self.has(alarm), meanwhile)

    def clears(self, alarm: str, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Waits for the end of an alarm."""
        wait(f"{alarm} is cleared", lambda: self.has(alarm) is False, meanwhile)
        TRIED.add(alarm)


class Stage(ExitStack):
    """The processes and files of one story."""

    def __init__(self, program: str, library: Path, name: str) -> None:
        super().__init__()
        self.program, self.library, self.home = program, library, library.parent / name
        self.home.mkdir()

    def one(self, **settings: str) -> FaultyNode:
        """Starts a node by itself."""
        return FaultyNode(self, "n1").serve(**settings).ready()

    def three(self, **settings: str) -> list[FaultyNode]:
        """Starts a cluster."""
        nodes = [FaultyNode(self, f"n{number}") for number in (1, 2, 3)]
        members = ",".join(f"{node.name}=127.0.0.1:{node.peer_port}" for node in nodes)
        for node in nodes:
            node.serve(KVSTORE_CLUSTER_MEMBERS=members, **settings)
        return [node.ready() for node in nodes]

    def board(self, nodes: list[FaultyNode]) -> Callable[[str, Callable[[float], bool], dict[str, str]], None]:
        """Returns a function that waits until a panel has a series with such a value and labels."""
        if not shutil.which("prometheus"):
            print("not installed: prometheus; so NOT CHECKED: the board")
            return lambda *_: None
        prometheus = self.enter_context(Prometheus([node.http_port for node in nodes], self.home))
        prometheus.wait()

        def shows(panel: str, holds: Callable[[float], bool], labels: dict[str, str]) -> None:
            def is_shown() -> bool:
                series = prometheus.ask(expressions()[f"panel {panel}, A"])
                return any(labels.items() <= it["metric"].items() and holds(float(it["value"][1])) for it in series)

            wait(f"the panel {panel} shows {labels}", is_shown)

        shows("Alarms", lambda value: value == 0, {"name": "none"})
        return shows


def killed_nodes(stage: Stage) -> None:
    """Kills one node of three, and then another."""
    first, second, third = nodes = stage.three()
    shows = stage.board(nodes)
    third.kill()
    shows("Nodes", lambda value: value == -1, {"instance": third.instance})
    shows("Nodes", lambda value: value == 1, {"instance": first.instance})
    first.raises("at_risk")
    second.kill()
    first.raises("no_leader")
    shows("Nodes", lambda value: value == 0, {"instance": first.instance})
    second.serve()
    third.serve()
    first.clears("no_leader")
    first.clears("at_risk")


def slow_and_full_disks(stage: Stage) -> None:
    """Slows the disk of one node down, and fills that of another."""
    slow, full, well = nodes = stage.three()
    shows = stage.board(nodes)
    slow.delay_syncs(200)
    slow.raises("slow_disk", well.put)
    shows("Alarms", bool, {"name": "slow_disk", "instance": slow.instance})
    shows("Fsync latency (p99)", lambda seconds: seconds > 0.1, {"instance": slow.instance})
    assert well.has("slow_disk") is False
    well.raises("degraded", well.put)
    assert 'kvstore_node_degraded{reason="slow_disk"} 1' in slow.ask("/actuator/prometheus")
    slow.delay_syncs(0)
    full.fill("ballast", shutil.disk_usage(full.disk).free - 25 * MIB)
    full.raises("disk_full")
    shows("Alarms", bool, {"name": "disk_full", "instance": full.instance})
    shows("Disk", lambda free: free < 100 * MIB, {"instance": full.instance})
    (full.disk / "ballast").unlink()
    full.clears("disk_full")
    slow.clears("slow_disk", well.put)
    well.clears("degraded", well.put)


def leader_last(nodes: list[FaultyNode]) -> list[FaultyNode]:
    """Returns the followers of the only shard, and then its leader."""
    leads = re.compile(r"^kvstore_raft_is_leader\S* 1", re.MULTILINE)
    return sorted(nodes, key=lambda node: bool(leads.search(node.ask("/actuator/prometheus"))))


def stalled_follower(stage: Stage) -> None:
    """Stops the disk of a follower while the others go on."""
    follower, _, leader = leader_last(stage.three())
    follower.delay_syncs(1_000 * HOUR)
    connection = http.client.HTTPConnection(leader.instance)
    for _ in range(10_500):
        connection.request("PUT", "/api/v1/json/k", b"1")
        connection.getresponse().read()
    leader.raises("behind")
    follower.delay_syncs(0)
    leader.clears("behind")


def stalled_quorum(stage: Stage) -> None:
    """Stops the disk of one follower, and then that of the leader, which still sends heartbeats."""
    follower, _, leader = leader_last(stage.three())
    follower.delay_syncs(1_000 * HOUR)
    leader.raises("replica_stalled", leader.put)
    assert leader.has("commits_stalled") is False

    leader.delay_syncs(1_000 * HOUR)
    leader.raises("commits_stalled", leader.put)

    follower.delay_syncs(0)
    leader.delay_syncs(0)
    leader.clears("commits_stalled")
    leader.clears("replica_stalled")


def stalled_resharding(stage: Stage) -> None:
    """Kills the only replica of a new shard during a split."""
    nodes = stage.three(KVSTORE_HASHRING_REPLICATIONFACTOR="1", KVSTORE_HASHRING_SPLIT="manual", KVSTORE_CLUSTER_MOVERATE="10KB")
    for number in range(200):
        assert "version" in nodes[0].ask(f"/api/v1/json/k{number}", b'"%s"' % (b"x" * 1_000))
    victim, observer, _ = leader_last(nodes)

    endpoint = f"--endpoint=http://127.0.0.1:{observer.peer_port}"
    command = [stage.program, "cluster", "split", "--shards=3", "--yes", endpoint]
    split = subprocess.Popen(command, env={}, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    stage.callback(split.kill)
    wait("the split runs", lambda: "\nkvstore_resharding_running 1" in observer.ask("/actuator/prometheus"))
    victim.kill()

    observer.raises("resharding_stalled")
    cause = f"has no quorum without {victim.name}"
    assert re.search(r"\nkvstore_resharding_stalled_seconds [1-9]", observer.ask("/actuator/prometheus"))
    doctor = subprocess.run([stage.program, "doctor", endpoint], cwd=stage.home, env={}, capture_output=True, text=True, check=False)
    assert doctor.returncode == 1 and re.search(f"the resharding is stalled: .*{cause}", doctor.stdout), doctor

    victim.serve()
    observer.clears("resharding_stalled")
    _, progress = split.communicate(timeout=PATIENCE)
    assert split.returncode == 0 and cause in progress, progress
    assert any(re.search(r"\nkvstore_resharding_copied_bytes_total [1-9]", node.ask("/actuator/prometheus")) for node in nodes)


def blocked_link(stage: Stage) -> None:
    """Blocks the connections from one node to another, as a wrong firewall rule would."""
    first, second, third = stage.three()
    second.kill()
    first.block_port(second.peer_port)
    second.serve()
    first.raises("bad_link")
    assert third.has("bad_link") is False

    first.block_port(0)
    first.clears("bad_link")


def other_secret(stage: Stage) -> None:
    """Restarts a node with another cluster secret."""
    secret = os.urandom(24).hex()
    first, _, third = stage.three(KVSTORE_CLUSTER_SECRET=secret)
    third.kill()
    third.serve(KVSTORE_CLUSTER_SECRET=os.urandom(24).hex())
    first.raises("secret_mismatch")

    third.kill()
    third.serve(KVSTORE_CLUSTER_SECRET=secret)
    first.clears("secret_mismatch")


def filling_disk(stage: Stage) -> None:
    """Takes 1 MiB of the disk every two minutes."""
    node = stage.one()

    def fill() -> None:
        node.fill("ballast", MIB)
        node.leap(2 * MINUTE)

    node.raises("disk_filling", fill)
    assert node.has("disk_full") is False
    (node.disk / "ballast").unlink()
    node.clears("disk_filling", lambda: node.leap(2 * MINUTE))


def failed_disk(stage: Stage) -> None:
    """Lets a sync fail. The node ends at once, so only its log has the alarm."""
    node = stage.one()
    node.delay_syncs(-1)
    node.put()
    assert node.process.wait(PATIENCE) == 5
    assert 'alarm="read_only"' in node.log.read_text()
    node.delay_syncs(0)
    assert "version" in node.serve().ready().put()
    node.clears("read_only")


def flipped_bit(stage: Stage) -> None:
    """Damages the tables of a shard, and removes them once the node has set them aside."""
    node = stage.three()[2]
    node.put()
    node.ask("/api/v1/json/k")
    node.run("flush")
    node.kill()
    for table in node.disk.glob("data/lsm/engine-*/*.sst"):
        content = bytearray(table.read_bytes())
        content[-1] ^= 1
        table.write_bytes(content)
    node.serve().raises("damaged")

    def tidy() -> None:
        for aside in list(node.disk.rglob("*.damaged")):
            shutil.rmtree(aside)

    node.ready().clears("damaged", tidy)


def bad_memory(stage: Stage) -> None:
    """Changes a value in the memtable of one node, and then in those of two nodes."""
    first, second, third = stage.three()

    def store() -> bytes:
        value = os.urandom(16).hex().encode()
        wait("the value is stored", lambda: "version" in first.ask("/api/v1/json/k", b'"%s"' % value))
        wait("all replicas have applied it", first.passes_check)
        return value

    value = store()
    third.alter_memory(value, b"x" + value[1:])
    assert not first.passes_check()
    first.raises("diverged")
    first.clears("diverged", first.passes_check)
    value = store()
    second.alter_memory(value, b"y" + value[1:])
    third.alter_memory(value, b"z" + value[1:])
    first.raises("inconsistent", first.passes_check)
    second.alter_memory(b"y" + value[1:], value)
    first.clears("inconsistent", first.passes_check)


def stale_index(stage: Stage) -> None:
    """Changes an indexed document in the memtable, but not its index entry."""
    node = stage.one()
    create = ("index", "create", "by-name", "--prefix", "k", "--fields", "name")
    node.run(*create)
    name = os.urandom(16).hex().encode()
    wait("the value is stored", lambda: "version" in node.ask("/api/v1/json/k", b'{"name":"%s"}' % name))

    node.alter_memory(b'"name":"' + name, b'"name":"x' + name[1:])
    assert not node.passes_check()
    node.raises("index_mismatch")

    node.run("index", "drop", "by-name")
    node.run(*create)
    node.clears("index_mismatch", node.passes_check)


def blocked_backups(stage: Stage) -> None:
    """Puts a file where backups need a directory."""
    place = stage.home / "place" / "running"
    node = stage.one(KVSTORE_BACKUP_URL=str(place.parent))
    place.parent.mkdir(mode=0o700, exist_ok=True)
    place.touch()
    node.run("backup", "schedule", "--every", "1h")
    node.raises("backup_failed")
    node.raises("backup_late", lambda: node.leap(MINUTE))
    place.unlink()
    node.leap(6 * MINUTE)
    node.clears("backup_failed")
    node.clears("backup_late")


def blocked_restore_points(stage: Stage) -> None:
    """Puts a file where restore points need a directory."""
    place = stage.home / "place" / "points"
    node = stage.one(KVSTORE_BACKUP_URL=str(place.parent))
    place.parent.mkdir(mode=0o700, exist_ok=True)
    place.touch()
    node.run("backup", "schedule", "--every", "1h", "--continuous", "1h", "--point-every", "1s")
    node.raises("restore_point_late")
    assert "version" in node.put()
    place.unlink()
    node.clears("restore_point_late")


def copied_volume(stage: Stage) -> None:
    """Starts a copy of a node's volume with the same backup target."""
    target = str(stage.home / "place")
    node = stage.one(KVSTORE_BACKUP_URL=target)
    node.run("backup", "schedule", "--every", "1h", "--continuous", "1h", "--point-every", "1s")
    node.kill()
    copy = FaultyNode(stage, "copy")
    subprocess.run(["cp", "-a", node.disk / "data", copy.disk], check=True)

    node.serve().ready()
    copy.serve(NODE_ID="n1", KVSTORE_BACKUP_URL=target).ready()
    node.raises("backup_target_shared", copy.put)
    copy.kill()
    node.clears("backup_target_shared")


def wiped_seed(stage: Stage) -> None:
    """Restarts the node that another node has joined without its data, and then abandons the old cluster."""
    seed = stage.one()
    survivor = FaultyNode(stage, "n2").serve(KVSTORE_CLUSTER_JOIN=f"127.0.0.1:{seed.peer_port}").ready()
    seed.kill()
    shutil.rmtree(seed.disk / "data")

    seed.serve()
    assert seed.process.wait(timeout=60) == 4
    (seed.disk / "data/identity.json.fenced").unlink()

    seed.serve().raises("other_cluster")
    survivor.raises("other_cluster")
    survivor.kill()
    seed.clears("other_cluster")


def unfinished_upgrade(stage: Stage) -> None:
    """Upgrades one node, and the others a day later."""
    first, *others = nodes = stage.three(KVSTORE_CLUSTER_VERSIONMAX="7")

    def upgrade(node: FaultyNode) -> None:
        node.kill()
        node.serve(KVSTORE_CLUSTER_VERSIONMAX="0").ready()

    def pass_a_day() -> None:
        for node in nodes:
            node.leap(DAY)
        wait("the cluster takes writes", lambda: "version" in first.put())

    upgrade(first)
    first.raises("mixed_versions", pass_a_day)
    for node in others:
        upgrade(node)
    first.clears("mixed_versions")


def wrong_clock(stage: Stage) -> None:
    """Sets the clock of one node an hour ahead, and back."""
    first, _, wrong = stage.three()
    wrong.leap(HOUR, steady=False)
    first.raises("clocks_apart")
    offset = re.search(r'^kvstore_peer_clock_offset_seconds\{peer="n3"\} (\S+)', first.ask("/actuator/prometheus"), re.MULTILINE)
    assert offset and abs(float(offset[1]) - HOUR) < 5, offset
    wrong.leap(-HOUR, steady=False)
    first.clears("clocks_apart")


def old_certificate(stage: Stage) -> None:
    """Lets the 800 days of a certificate pass, and renews it."""
    node = FaultyNode(stage, "n1")
    node.run("cert", "create", "n1=127.0.0.1")
    node.serve(KVSTORE_SECURITY_DIR="security/n1").ready()
    assert node.has("certificate_ends") is False
    node.leap(790 * DAY, steady=False)
    node.raises("certificate_ends")
    node.leap(20 * DAY, steady=False)
    node.raises("certificate_ended")
    node.run("cert", "create", "--renew")
    node.clears("certificate_ended")
    node.clears("certificate_ends")


def neglected_authority(stage: Stage) -> None:
    """Lets a second CA and its revocation list expire, removes the CA, and empties and then removes its list."""
    node = FaultyNode(stage, "n1")
    node.run("cert", "create", "n1=127.0.0.1")
    directory = node.directory / "security/n1"
    own = (directory / "ca.crt").read_bytes()
    script = """
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=other -days 30 -keyout other.key -out other.crt
        printf '[ca]\\ndefault_ca=own\\n[own]\\ndatabase=index\\n' >config
        touch index
        openssl ca -config config -cert other.crt -keyfile other.key -gencrl -md sha256 -crldays 7 -out ca.crl
        cat other.crt >>ca.crt
    """
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True, capture_output=True)
    node.serve(KVSTORE_SECURITY_DIR="security/n1").ready()

    node.leap(40 * DAY, steady=False)
    node.raises("stale_crl")
    node.raises("unfit_issuer")
    (directory / "ca.crt").write_bytes(own)
    node.raises("crl_mismatch")
    (directory / "ca.crl").write_bytes(b"")
    node.raises("security_reload_failed")

    (directory / "ca.crl").unlink()
    for alarm in ("stale_crl", "unfit_issuer", "crl_mismatch", "security_reload_failed"):
        node.clears(alarm)


def few_files(stage: Stage) -> None:
    """Lowers the limit of open files to little more than the node uses."""
    node = stage.one()
    pid, files = node.process.pid, resource.RLIMIT_NOFILE
    limits = resource.prlimit(pid, files)
    connections = [http.client.HTTPConnection(node.instance) for _ in range(100)]
    for connection in connections:
        connection.request("GET", "/actuator/info")
        connection.getresponse().read()
    resource.prlimit(pid, files, (len(os.listdir(f"/proc/{pid}/fd")) + 15, limits[1]))
    node.raises("few_files")
    resource.prlimit(pid, files, limits)
    node.clears("few_files")


def open_address(stage: Stage) -> None:
    """Listens on all addresses, first without a secret and then with a weak one."""
    node = stage.one(SERVER_ADDRESS="0.0.0.0", KVSTORE_CLUSTER_INSECURE="true")
    node.raises("no_secret")
    node.kill()
    node.serve(KVSTORE_CLUSTER_SECRET="changeme").ready().clears("no_secret")
    node.raises("weak_secret")
    node.kill()
    node.serve(KVSTORE_CLUSTER_SECRET=os.urandom(24).hex()).ready().clears("weak_secret")


def large_key_group(stage: Stage) -> None:
    """Stores 150 MB in one key group, and then deletes the group."""
    node = FaultyNode(stage, "n1", disk_mib=1_500)
    node.serve(KVSTORE_HASHRING_SHARDS="2", KVSTORE_HASHRING_SPLITATSTART="true", KVSTORE_HASHRING_KEYGROUPSEGMENTS="1").ready()
    numbers = itertools.count()

    def store() -> None:
        path, value = f"/api/v1/json/large/{next(numbers)}", b'"%s"' % os.urandom(500_000).hex().encode()
        wait("the value is stored", lambda: "version" in node.ask(path, value))

    for _ in range(150):
        store()
    node.raises("shard_skew", lambda: node.leap(MINUTE))
    node.run("delete", "--prefix", "large/", "--yes")
    node.leap(HOUR)
    node.clears("shard_skew", lambda: node.run("compact"))


def full_tenant(stage: Stage) -> None:
    """Fills a tenant's quota with the history of one key, and then purges that history."""
    node = stage.one()
    node.run("history", "enable", "--prefix", "tenant/")
    node.run("quota", "set", "--prefix", "tenant/", "--max-bytes", "20000")

    def store(size: int) -> None:
        assert "version" in node.ask("/api/v1/json/tenant/k", b'"%s"' % (b"x" * size))

    for _ in range(15):
        store(1_000)
    node.raises("quota_filling")
    assert node.has("quota_reached") is False
    store(5_000)
    node.raises("quota_reached")

    node.run("history", "purge", "--prefix", "tenant/", "--yes")
    node.clears("quota_reached")
    node.clears("quota_filling")


def abandoned_feed(stage: Stage) -> None:
    """Lets a feed pass its size limit, until its consumer returns."""
    node = stage.one()
    node.run("feed", "create", "orders", "--prefix", "orders/", "--max-bytes", "1MB", "--state")

    def write(keys: range) -> None:
        for key in keys:
            node.run("put", f"orders/{key}", '"' + "x" * 100_000 + '"')

    write(range(9))
    node.raises("feed_lagging")
    write(range(9, 11))
    node.raises("feed_stopped")
    node.clears("feed_lagging")
    node.run("feed", "read", "orders", "--limit", "1")
    node.clears("feed_stopped")


def leaked_leases(stage: Stage) -> None:
    """Grants 80,000 leases, and then revokes them in bulk."""
    node = stage.one()

    def grant(count: int) -> None:
        with closing(http.client.HTTPConnection(node.instance, timeout=PATIENCE)) as connection:
            for _ in range(count):
                connection.request("POST", "/api/v1/leases", b'{"ttl":3600}', {"Content-Type": "application/json"})
                response = connection.getresponse().read()
                assert b'"id"' in response, response

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(grant, [20_000] * 4))
    node.raises("many_leases")
    node.run("lease", "revoke", "--no-owner", "--yes")
    node.clears("many_leases")


STORIES = [
    *(killed_nodes, slow_and_full_disks, stalled_follower, filling_disk, failed_disk, flipped_bit, bad_memory),
    *(blocked_backups, unfinished_upgrade, wrong_clock, old_certificate, few_files, open_address, large_key_group),
    *(blocked_restore_points, stale_index, stalled_quorum, blocked_link, copied_volume, wiped_seed, neglected_authority),
    *(stalled_resharding, full_tenant, other_secret, abandoned_feed),
]
#: Stories that need minutes of CPU in a debug build, by their alarm. They run only when named.
LONG_STORIES = {"many_leases": leaked_leases}


def tell(story: Callable[[Stage], None], stage: Stage) -> bool:
    """Runs a story. Returns True if it passed."""
    try:
        with stage:
            story(stage)
    except (AssertionError, OSError, subprocess.SubprocessError):
        logs = "\n".join(f"{log}:\n{log.read_text()[-2_000:]}" for log in stage.home.glob("*.log"))
        print(f"FAILED: {story.__name__}\n{traceback.format_exc()}{logs}", flush=True)
        return False
    print(f"passed: {story.__name__}", flush=True)
    return True


def main() -> None:
    """Runs the stories side by side: they mostly wait."""
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    if "IN_NAMESPACES" not in os.environ:
        unshare = ["unshare", "--map-root-user", "--mount", "--net", sys.executable, *sys.orig_argv[1:]]
        os.execvpe("unshare", unshare, {"PATH": os.environ["PATH"], "IN_NAMESPACES": "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    program, names = os.path.abspath(sys.argv[1]), sys.argv[2:]
    known = {story.__name__: story for story in [*STORIES, *LONG_STORIES.values()]}
    selected = names or [story.__name__ for story in STORIES]
    if set(names) - known.keys():
        sys.exit(f"the stories are: {', '.join(known)}")
    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(len(STORIES)) as pool:
        library = Path(directory, "faults.so")
        subprocess.run(["cc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, FAULTS_SOURCE, "-ldl"], check=True)
        passed = list(pool.map(lambda name: tell(known[name], Stage(program, library, name)), selected))
        with Stage(program, library, "names") as stage:
            alarms = set(re.findall(r'kvstore_alarms\{name="(\w+)"', stage.one().ask("/actuator/prometheus")))
    assert all(passed), "a story has failed"
    assert names or alarms == TRIED | LONG_STORIES.keys(), f"no story has {alarms - TRIED - LONG_STORIES.keys()}"
    print(f"{len(TRIED)} of {len(alarms)} alarms were raised and cleared")


if __name__ == "__main__":
    main()
