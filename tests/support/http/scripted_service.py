"""An HTTP service whose responses a test controls: late, oversized, chunked or unsigned."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from coordination.kernel.http_signatures import response_signature
from tests.support.http.example_service import KEYS


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """The response to send. It is signed unless `signed` is False."""

    status: int = 200
    body: bytes = b"{}"
    headers: dict[str, str] = field(default_factory=dict)
    signed: bool = True
    write: Callable[[Any, bytes], object] | None = None
    """A custom function that writes the body to the connection."""


class Scripted(ThreadingHTTPServer):
    """Sends `answer` for each request, and records the request bodies and headers."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.answer = Answer()
        self.bodies: list[bytes] = []
        self.request_headers: list[dict[str, str]] = []
        self.connections: set[Any] = set()
        self.done = threading.Event()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_address[1]}/"

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore errors, because the tests disconnect on purpose."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Scripted

    def do_POST(self) -> None:
        response, body = self.server.answer, self.rfile.read(int(self.headers["Content-Length"]))
        self.server.bodies.append(body)
        self.server.request_headers.append(dict(self.headers))
        self.server.connections.add(self.client_address)
        self.send_response(response.status)
        headers = {"Content-Length": str(len(response.body))} | response.headers
        if response.signed:
            request_signature = self.headers["Concord-Signature"]
            secret = KEYS[self.headers["Concord-Key"]]
            headers["Concord-Signature"] = response_signature(
                secret, request=request_signature, status=response.status, body=response.body
            )
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        try:
            (response.write or _write)(self.wfile, response.body)
        except OSError:
            self.close_connection = True
        if response.write is not None:
            self.close_connection = True

    def log_message(self, *_args: object) -> None:
        """Do not log requests."""


def _write(to: Any, body: bytes) -> None:
    to.write(body)


@contextmanager
def scripted() -> Iterator[Scripted]:
    server = Scripted()
    thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
    thread.start()
    try:
        yield server
    finally:
        server.done.set()
        server.shutdown()
        server.server_close()
        thread.join(timeout=20)
