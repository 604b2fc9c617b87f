"""Passes on the bytes of one proxied connection, and can make a PostgreSQL session read-only."""

import struct

_READY = b"Z\0\0\0\5"
_IDLE = _READY + b"I"
_READ_ONLY_ERROR = b"\0C25006\0"


class Session:
    def __init__(self, client, server):
        self.client = client
        self.server = server

    def send(self, request):
        self.server.sendall(request)

    def answer(self, reply):
        self.client.sendall(reply)


class PostgreSQLSession(Session):
    """Sets `default_transaction_read_only` between transactions, as a reload of the server does.

    A reload would also affect other tests. A session that has rejected a write stays read-only, as
    on a demoted primary, so a client that keeps it fails the next call.
    """

    def __init__(self, client, server, is_server_read_only):
        super().__init__(client, server)
        self._is_server_read_only = is_server_read_only
        self._is_read_only = False
        self._has_rejected = False
        self._is_idle = False
        self._unanswered = 1  # the login

    def send(self, request):
        wanted = self._is_server_read_only() or self._has_rejected
        if self._is_idle and wanted != self._is_read_only:
            self._set_read_only(wanted)
        self._is_idle = False
        self._unanswered += len(messages(request, b"QS"))  # Query or Sync
        super().send(request)

    def answer(self, reply):
        self._unanswered = max(0, self._unanswered - reply.count(_READY))
        self._is_idle = not self._unanswered and reply.endswith(_IDLE)
        self._has_rejected |= self._is_read_only and _READ_ONLY_ERROR in reply
        super().answer(reply)

    def _set_read_only(self, is_read_only):
        sql = f"SET default_transaction_read_only = {is_read_only}\0".encode()
        self.server.sendall(b"Q" + struct.pack("!i", len(sql) + 4) + sql)
        reply = b""
        while _IDLE not in reply:
            received = self.server.recv(1 << 20)
            if not received:
                raise ConnectionResetError
            reply += received
        for start, end in messages(reply, b"SA"):  # ParameterStatus or a notification
            self.client.sendall(reply[start:end])
        self._is_read_only = is_read_only


def messages(data, kinds):
    """Return the start and end of each of PostgreSQL's messages whose type is in `kinds`."""
    found = []
    start = 0
    while start + 5 <= len(data):
        end = start + 1 + int.from_bytes(data[start + 1 : start + 5])
        if data[start] in kinds:
            found.append((start, end))
        start = end
    return found
