"""Starts the servers of the client benchmark. With a security directory, every connection uses TLS."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.system.harness import Node, client_tls, logs_on_failure, run, serve_command, wait_ready, wait_until


def create_certificates(kvstore: str, count: int, home: Path) -> Path:
    """Returns a directory with a subdirectory for each node, which the rival's servers use too, and for the user `admin`."""
    run(kvstore, "cert", "create", f"--out={home}/security", *(f"n{index}=127.0.0.1" for index in range(count)))
    return home / "security"


@contextmanager
def unstarted(count: int, security: Path | None) -> Iterator[tuple[list[Node], ExitStack]]:
    with tempfile.TemporaryDirectory(prefix="servers-") as home, ExitStack() as stack:
        nodes = [Node(f"n{index}", Path(home), Path(home)) for index in range(count)]
        for node in nodes:
            node.tls = client_tls(security / "admin") if security else None
        with logs_on_failure(nodes):
            yield nodes, stack


@contextmanager
def kvstore_servers(count: int, kvstore: str, security: Path | None = None) -> Iterator[list[Node]]:
    with unstarted(count, security) as (nodes, stack):
        for node in nodes:
            node.start(serve_command(kvstore, node, nodes, [f"kvstore.security.dir={security / node.name}"] if security else []), stack)
        wait_ready(nodes)
        yield nodes


def redis_command(node: Node, security: Path | None) -> list[str]:
    command = ["redis-server", "--bind", node.host, "--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    if not security:
        return [*command, "--port", str(node.http_port)]

    command += ["--port", "0", "--tls-port", str(node.http_port), "--tls-auth-clients", "no"]
    return [*command, "--tls-cert-file", f"{security / node.name}/tls.crt", "--tls-key-file", f"{security / node.name}/tls.key"]


def etcd_command(etcd: str, node: Node, members: list[Node], security: Path | None) -> list[str]:
    command = [etcd, f"--name={node.name}", f"--listen-client-urls={node.http_url}", f"--advertise-client-urls={node.http_url}"]
    command += [f"--listen-peer-urls={node.grpc_url}", f"--initial-advertise-peer-urls={node.grpc_url}"]
    command += ["--initial-cluster=" + ",".join(f"{member.name}={member.grpc_url}" for member in members)]
    if security:
        command += [f"--cert-file={security / node.name}/tls.crt", f"--key-file={security / node.name}/tls.key", "--peer-auto-tls"]
        # With TLS, etcd serves gRPC through Go's slower HTTP server unless HTTP has a listener of its own.
        command += [f"--listen-client-http-urls=unix://{node.name}:0"]
    return command


@contextmanager
def rival_servers(count: int, etcd: str, security: Path | None = None) -> Iterator[list[Node]]:
    """Runs Redis or an etcd cluster, which both sync every write."""
    with unstarted(count, security) as (nodes, stack):
        for node in nodes:
            node.start(redis_command(node, security) if count == 1 else etcd_command(etcd, node, nodes, security), stack)

        def is_ready(server: Node) -> bool:
            server.require_running()
            return ("Ready to accept" if count == 1 else "serving client traffic") in server.log.read_text()

        wait_until("the rival's servers are ready", lambda: all(map(is_ready, nodes)))
        yield nodes
