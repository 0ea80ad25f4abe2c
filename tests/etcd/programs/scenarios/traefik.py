"""Traefik's etcd provider adds, changes and removes a route, also after a leader crash."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.etcd.programs import tools
from tests.etcd.programs.testbed import Testbed, http_request
from tests.system.harness import free_port, wait_until

RULE = "traefik/http/routers/shop/rule"
SERVER = "traefik/http/services/shop/loadbalancer/servers/0/url"


def run(bed: Testbed) -> None:
    binary = tools.traefik()
    cluster = bed.cluster(3)
    etcdctl = cluster.etcdctl()
    port = free_port()

    # The provider needs at least one key below its root.
    etcdctl("put", SERVER, start_backend(bed, "blue"))
    proxy = bed.start(
        "traefik",
        [
            binary,
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
            f"--entryPoints.web.address=127.0.0.1:{port}",
            f"--providers.etcd.endpoints={','.join(member.address for member in cluster.members)}",
            "--providers.providersThrottleDuration=100ms",
        ],
    )

    def wait_for(path: str, backend: str | None) -> None:
        def is_routed() -> bool:
            proxy.require_running()
            status, body = http_request(port, path)
            return status == 404 if backend is None else (status, body) == (200, backend.encode())

        wait_until(f"Traefik routes {path} to {backend or 'no backend'}", is_routed)

    wait_for("/shop", None)
    etcdctl("txn", stdin=f"\nput traefik/http/routers/shop/service shop\nput {RULE} Path(`/shop`)\n\n\n")
    wait_for("/shop", "blue")

    etcdctl("put", SERVER, start_backend(bed, "green"))
    wait_for("/shop", "green")

    cluster.crash_leader()
    etcdctl = cluster.etcdctl()
    etcdctl("put", RULE, "Path(`/store`)")
    wait_for("/store", "green")
    wait_for("/shop", None)

    etcdctl("del", "--prefix", "traefik/http/routers/")
    wait_for("/store", None)


def start_backend(bed: Testbed, name: str) -> str:
    """Starts an HTTP server that responds with its name, and returns its URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(name.encode())

        def log_message(self, format: str, *arguments: object) -> None:
            """Suppresses the access log."""

    server = bed.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", free_port()), Handler))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    bed.stack.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}"
