"""A TCP proxy that stands for the load balancer or DNS name in front of a cluster.

Scenarios switch it to another cluster, so that running clients reconnect to that cluster with their old revisions and leases.
"""

import socket
import threading
from contextlib import suppress

from tests.etcd.programs.testbed import Member, Testbed
from tests.system.harness import free_port


class Proxy:
    def __init__(self, bed: Testbed, target: Member) -> None:
        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        self.listener = socket.create_server(("127.0.0.1", port))
        self.lock = threading.Lock()
        self.target: Member | None = target
        self.connections: set[socket.socket] = set()

        threading.Thread(target=self.accept, daemon=True).start()
        bed.stack.callback(self.close)

    def switch(self, target: Member | None) -> None:
        """Closes all connections, and sends new connections to the target. Without a target, rejects them."""
        with self.lock:
            self.target = target
            for connection in self.connections:
                shut_down(connection)

    def close(self) -> None:
        shut_down(self.listener)
        self.listener.close()
        self.switch(None)

    def accept(self) -> None:
        # Closing the listener ends the loop.
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self.serve, args=(client,), daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with client, socket.socket() as server, suppress(OSError):
            with self.lock:
                if self.target is None:
                    return
                server.connect(("127.0.0.1", self.target.etcd_port))
                self.connections.add(client)

            responses = threading.Thread(target=forward, args=(server, client), daemon=True)
            responses.start()
            forward(client, server)
            responses.join()

            with self.lock:
                self.connections.remove(client)


def forward(source: socket.socket, destination: socket.socket) -> None:
    with suppress(OSError):
        destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            destination.sendall(data)

    shut_down(source)
    shut_down(destination)


def shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
