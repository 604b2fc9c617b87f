"""A webhook endpoint and a mail server on the loopback interface."""

import email
import email.policy
import json
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import StreamRequestHandler, ThreadingTCPServer

from tests.support.server_thread import serving


class Receiver(ThreadingTCPServer):
    """Records what it receives. It responds only while `responding` is set."""

    def __init__(self, handler):
        super().__init__(("127.0.0.1", 0), handler)
        self.port = self.server_address[1]
        self.received = []
        self.replies = []
        """The next replies. After them, the receiver accepts everything."""
        self.responding = threading.Event()
        self.responding.set()

    def record(self, item, success):
        """Record an item, and return the reply."""
        self.received.append(item)
        self.responding.wait()
        return self.replies.pop(0) if self.replies else success

    def payloads(self):
        return [json.loads(body) for _, body in self.received]


class WebhookHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status = self.server.record((self.headers, body), 204)
        with suppress(OSError):
            self.wfile.write(f"HTTP/1.0 {status} {self.path}\r\n\r\n".encode())


class SmtpHandler(StreamRequestHandler):
    """Speaks as much of RFC 5321 as a client needs to submit a message."""

    def handle(self):
        with suppress(OSError):
            self.reply("220 ready")
            for line in self.rfile:
                command = line[:4].upper()
                if command == b"QUIT":
                    self.reply("221 bye")
                    return
                self.reply(self.read_message() if command == b"DATA" else "250 ok")

    def read_message(self):
        self.reply("354 go on")
        lines = []
        while (line := self.rfile.readline()) not in (b".\r\n", b""):
            lines.append(line.removeprefix(b"."))
        message = email.message_from_bytes(b"".join(lines), policy=email.policy.default)
        return self.server.record(message, "250 queued")

    def reply(self, line):
        self.wfile.write(f"{line}\r\n".encode())


@contextmanager
def receiving(handler):
    """Run a receiver for the duration of the block."""
    server = Receiver(handler)
    with serving(server, before_shutdown=server.responding.set):
        yield server
