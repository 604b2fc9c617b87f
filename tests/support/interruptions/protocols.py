"""What the proxies know of each protocol: its heartbeats, and how to get a real error from it."""

import socket
import struct

from tests.support.interruptions.sessions import PostgreSQLSession, Session, messages


class Protocol:
    has_heartbeats = False
    """Whether the server itself closes a connection whose client has fallen silent."""
    is_read_only = False

    def session(self, client, server):
        return Session(client, server)

    def set_read_only(self, is_read_only):
        self.is_read_only = is_read_only

    def is_heartbeat(self, request):
        return False

    def spoil(self, request):
        """Return a request that the server rejects in place of this one."""
        return request

    def shorten(self, request):
        """Return a part of the request, after which the server waits for the rest."""
        return request

    def reply(self, data):
        return data


class PostgreSQL(Protocol):
    """Fails a request's last statement as if it had been cancelled."""

    def session(self, client, server):
        return PostgreSQLSession(client, server, lambda: self.is_read_only)

    def shorten(self, request):
        return request[:-5]  # the size of Sync, which ends a pipeline

    def spoil(self, request):
        statements = messages(request, b"QE")  # Query or Execute
        if not statements:
            return request
        start, end = statements[-1]
        # A syntax error, which `reply` turns into a cancellation.
        kind, body = (b"Q", b"spoilt\0") if request[start] in b"Q" else (b"P", b"\0spoilt\0\0\0")
        return request[:start] + kind + struct.pack("!i", len(body) + 4) + body + request[end:]

    def reply(self, data):
        return data.replace(b"\0C42601\0", b"\0C57014\0")


class Redis(Protocol):
    """Has a user of its own for the caller, whose rights a fault can take away."""

    USER = PASSWORD = "interrupted"

    def __init__(self, admin):
        self.admin, self._is_denied = admin, True
        self.allow_all()

    def is_heartbeat(self, request):
        return b"\r\n$4\r\nPING\r\n" in request[:16]

    def spoil(self, request):
        self.deny("@all")
        return request

    def set_read_only(self, is_read_only):
        """Demote the server to a replica of a primary that refuses connections, or promote it."""
        if is_read_only and not self.is_read_only:
            self._primary = socket.socket()
            self._primary.bind(("127.0.0.1", 0))
            self.admin.execute_command("REPLICAOF", *self._primary.getsockname())
        elif self.is_read_only and not is_read_only:
            self.admin.execute_command("REPLICAOF", "NO", "ONE")
            self._primary.close()
        super().set_read_only(is_read_only)

    def deny(self, command):
        self._is_denied = True
        self.admin.execute_command("ACL", "SETUSER", self.USER, f"-{command}")

    def allow_all(self):
        rights = ("on", f">{self.PASSWORD}", "~*", "&*", "+@all")
        if self._is_denied:
            self._is_denied = False
            self.admin.execute_command("ACL", "SETUSER", self.USER, *rights)

    def commands(self):
        """Return how often each command has run, also inside scripts."""
        counts = self.admin.info("commandstats").items()
        named = {name.removeprefix("cmdstat_"): each["calls"] for name, each in counts}
        return {name: calls for name, calls in named.items() if not name.startswith("info")}


class ZooKeeper(Protocol):
    def is_heartbeat(self, request):
        return request == struct.pack("!iii", 8, -2, 11)


class RabbitMQ(Protocol):
    """Has the broker close the request's channel with NOT_FOUND before it reads the request."""

    has_heartbeats = True

    def is_heartbeat(self, request):
        return request == b"\x08\0\0\0\0\0\0\xce"

    def spoil(self, request):
        kind, channel, _, class_id = struct.unpack_from("!BHIH", request.ljust(9))
        if kind != 1 or class_id <= 20:  # not a method, or one of the connection or the channel
            return request
        passive_declare = struct.pack("!HHHB6sBI", 50, 10, 0, 6, b"absent", 1, 0)
        header = struct.pack("!BHI", 1, channel, len(passive_declare))
        return header + passive_declare + b"\xce" + request
