"""Nodes that misbehave, for the checks of the proxies: they answer HTTP/1.1 and keep what they have read."""

# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, no-check-untyped-defs, disable-error-code=arg-type

import http.client
import http.server
import json
import socket
import threading
import time

# The kind of an HTTP/2 frame that begins a call.
HEADERS = 1

START_SECONDS = 10
ANSWER_SECONDS = 10

# The manners of a node. It answers, or goes away once it has read a request, or accepts no
# connections. Or it answers the first request of a connection and goes away at the second, as a
# node does that closes an idle connection at the wrong moment.
ANSWERS, GOES_AWAY, REFUSES, LOSES_RACES = "answers", "goes away", "refuses", "loses races"
# A degraded node is not ready, and rejects all other requests.
DEGRADED = "degraded"


class Node:
    """One node: HTTP/1.1, and a port for gRPC where it can only go away. Keeps what it has read."""

    def __init__(self, manner: str, idle: float | None = None, delay: float = 0) -> None:
        """Closes connections that were silent for `idle` seconds. The other side learns it, and the node what it has sent, `delay` seconds later."""
        self.manner = manner
        self.idle = idle
        self.delay = delay
        self.seen: list[tuple[str, str, bytes]] = []
        self.grpc_seen = 0
        # Bound and not listening: connections are refused, and no other program gets the port.
        self.http, self.grpc = socket.socket(), socket.socket()
        for port in (self.http, self.grpc):
            port.bind(("127.0.0.1", 0))
        if manner != REFUSES:
            for port, serve in ((self.http, self.serve_http), (self.grpc, self.go_away)):
                port.listen(64)
                threading.Thread(target=self.accept, args=(port, serve), daemon=True).start()

    def accept(self, port, serve) -> None:
        while True:
            try:
                connection, peer = port.accept()
            except OSError:
                return
            threading.Thread(target=serve, args=(connection, peer), daemon=True).start()

    def go_away(self, connection: socket.socket, _peer) -> None:
        with connection, connection.makefile("rb") as came:
            try:
                # Some proxies send no call before they have seen the settings of the other side.
                connection.sendall(b"\0\0\0\x04\0\0\0\0\0")
                came.read(len(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
                while len(head := came.read(9)) == 9:
                    came.read(int.from_bytes(head[:3], "big"))
                    if head[3] == HEADERS:
                        self.grpc_seen += 1
                        return
            except OSError:
                pass

    def serve_http(self, connection: socket.socket, peer) -> None:
        node = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            timeout = node.idle
            answered = 0

            def answer(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                if self.path.startswith("/actuator/"):
                    self.close_connection = True
                else:
                    node.seen.append((self.command, self.path, body))
                    if node.manner == GOES_AWAY or node.manner == LOSES_RACES and self.answered:
                        self.close_connection = True
                        return
                self.answered += 1
                rejection = 502 if "kvstore-passive-health" in self.headers else 503
                self.send_response(rejection if node.manner == DEGRADED else 200)
                self.send_header("Content-Length", "2")
                self.end_headers()
                self.wfile.write(b"ok")

            do_GET = do_PUT = do_DELETE = do_POST = do_PATCH = answer

            def log_message(self, *_) -> None:
                pass

        try:
            Handler(connection, peer, None)
        except OSError:
            pass
        time.sleep(self.delay)
        connection.close()

    def close(self) -> None:
        self.http.close()
        self.grpc.close()


def ask(port: int, method: str, path: str = "/api/v1/json/key", body: bytes | None = None) -> tuple[int, bytes]:
    """Status and body of the answer to one request."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=ANSWER_SECONDS)
    connection.request(method, path, body)
    answer = connection.getresponse()
    found = answer.status, answer.read()
    connection.close()
    return found


def ask_together(port: int, count: int) -> list[tuple[int, bytes]]:
    """The answers to `count` PUTs that are sent at once."""
    answers = []
    threads = [threading.Thread(target=lambda: answers.append(ask(port, "PUT", body=b"body"))) for _ in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return answers


def reason(answer: tuple[int, bytes]) -> tuple[int, str | bytes]:
    """Status and reason of an error."""
    status, body = answer
    try:
        return status, json.loads(body)["details"][0]["reason"]
    except ValueError:
        return status, body
