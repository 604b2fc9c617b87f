"""A proxy in front of PostgreSQL that makes one chosen statement or round trip fail."""

import socket
import struct
import threading
from contextlib import suppress
from dataclasses import dataclass

from tests.support.tcp_proxy import READ_BYTES, TcpProxy, shut

ERROR_TEXT = "could not serialize access (injected)"
FAILING_SQL = f"DO $$ BEGIN RAISE '{ERROR_TEXT}' USING ERRCODE = '40001'; END $$".encode()
CANNOT_FAIL = (b"BEGIN", b"ROLLBACK")
OUTAGE_CONNECTIONS = 6

ERROR = "serialization failure"
"""The server raises an error instead of running the statement."""
LOST_REQUEST = "lost request"
"""The connection breaks before the server gets the round trip."""
LOST_REPLY = "lost reply"
"""The server runs the round trip, and the connection breaks before its reply."""
OUTAGE = "outage"
"""A lost reply, after which new connections fail for a while."""
KINDS = (ERROR, LOST_REQUEST, LOST_REPLY, OUTAGE)


@dataclass
class Fault:
    """Fails the `position`-th statement (ERROR) or round trip (the others) in one database."""

    kind: str
    database: str
    position: int
    seen: int = 0
    hit: str | None = None
    """The SQL of the statement that was made to fail."""
    refused: int = 0


def message(kind, body):
    return kind + struct.pack("!I", len(body) + 4) + body


class StatementProxy(TcpProxy):
    """Forwards unencrypted connections to a server on the loopback; set `fault` to arm it."""

    def __init__(self, port):
        self._lock = threading.Lock()
        self.fault = None
        super().__init__(port)

    def serve(self, client):
        with suppress(struct.error), client.makefile("rb") as requests:
            length = requests.read(4)
            startup = requests.read(struct.unpack("!I", length)[0] - 4)
            fields = startup[4:].split(b"\0")
            database = fields[fields.index(b"database") + 1].decode()
            if self._is_down(database):
                return
            with self.connect(client) as server:
                server.sendall(length + startup)
                broken = threading.Event()
                replies = threading.Thread(target=_reply, args=(server, client, broken))
                replies.start()
                try:
                    self._forward_requests(requests, server, database, broken)
                finally:
                    # The server runs what it has received before it sees the end of the stream.
                    server.shutdown(socket.SHUT_WR)
                    replies.join()

    def _forward_requests(self, requests, server, database, broken):
        trip, sql = b"", b""
        while len(header := requests.read(5)) == 5:
            kind, body = header[:1], requests.read(struct.unpack("!I", header[1:])[0] - 4)
            if kind in b"PQ":
                sql = body.split(b"\0")[kind == b"P"]
                can_fail = b"PREPARED" in sql or not sql.startswith(CANNOT_FAIL)
                if can_fail and self._strikes(database, sql, ERROR):
                    if kind == b"Q":
                        body = FAILING_SQL + b"\0"
                    else:  # after an error the server skips everything up to the next Sync
                        trip += message(b"P", b"\0" + FAILING_SQL + bytes(3))
                        trip += message(b"B", bytes(8)) + message(b"E", bytes(5))
            trip += message(kind, body)
            if kind in b"PBDEC":
                continue
            if kind in b"SQ" and self._strikes(database, sql, LOST_REQUEST):
                return
            if kind in b"SQ" and self._strikes(database, sql, LOST_REPLY, OUTAGE):
                broken.set()
            server.sendall(trip)
            trip = b""
            if broken.is_set():
                return

    def _strikes(self, database, sql, *kinds):
        with self._lock:
            fault = self.fault
            if fault is None or fault.database != database or fault.kind not in kinds:
                return False
            fault.seen += 1
            if fault.seen == fault.position:
                fault.hit = " ".join(sql.decode().split())[:60]
            return fault.seen == fault.position

    def _is_down(self, database):
        with self._lock:
            fault = self.fault
            if fault is None or (fault.kind, fault.database) != (OUTAGE, database) or not fault.hit:
                return False
            fault.refused += 1
            return fault.refused <= OUTAGE_CONNECTIONS


def _reply(server, client, broken):
    with suppress(OSError):
        while data := server.recv(READ_BYTES):
            if not broken.is_set():
                client.sendall(data)
    shut(client)
