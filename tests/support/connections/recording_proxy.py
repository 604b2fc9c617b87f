"""Records each round trip to PostgreSQL, with the rows that it writes.

A trigger on every table sends a notice for each row. Unlike the server's statistics, notices arrive
at once, and only from the sessions that pass through the proxy.
"""

import re
import socket
from collections import Counter, deque
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from textwrap import shorten

from tests.support.interruptions.sessions import messages
from tests.support.tcp_proxy import READ_BYTES, TcpProxy

SQL_WIDTH = 300
_ALL_KINDS = range(256)
_ADD_TRIGGERS = """
CREATE FUNCTION announce_row() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE INFO 'row written: % %', TG_OP, TG_TABLE_NAME;
    RETURN NULL;
END $$;
DO $$
DECLARE each_table regclass;
BEGIN
    FOR each_table IN
        SELECT oid FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace
    LOOP
        EXECUTE format('CREATE TRIGGER announce_row AFTER INSERT OR UPDATE OR DELETE ON %s
            FOR EACH ROW EXECUTE FUNCTION announce_row()', each_table);
    END LOOP;
END $$"""
_ROW_NOTICE = re.compile(rb"\0Mrow written: ([^\0]+)")


@contextmanager
def announcing_rows(connection):
    """Make the database of a psycopg connection announce its writes to a `RecordingProxy`."""
    connection.execute(_ADD_TRIGGERS)
    try:
        yield
    finally:
        connection.execute("DROP FUNCTION announce_row CASCADE")


@dataclass
class RoundTrip:
    """A login, a simple query, or the statements up to a Sync message."""

    statements: list[str] = field(default_factory=list)
    rows: Counter = field(default_factory=Counter)
    """The number of rows for each operation and table."""

    def __str__(self):
        sql = "; ".join(self.statements)
        rows = "".join(f"\n      {count} x {write}" for write, count in self.rows.items())
        return f"{shorten(sql, SQL_WIDTH)}{rows}"


class _Session:
    """Decodes both directions of one connection."""

    def __init__(self):
        self._prepared = {}
        self._request = RoundTrip()
        self.unanswered = deque()

    def log_in(self):
        self.unanswered.append(login := RoundTrip(["(connect)"]))
        return login

    def read_request(self, kind, body):
        """Return the round trip that this message completes, if any."""
        texts = body.split(b"\0")
        if kind == b"P":  # Parse
            self._prepared[texts[0]] = texts[1].decode()
        elif kind == b"B":  # Bind
            self._request.statements.append(self._prepared[texts[1]])
        elif kind == b"Q":  # Query
            self._request.statements.append(texts[0].decode())
        if kind not in b"QS":
            return None
        trip, self._request = self._request, RoundTrip()
        trip.statements = trip.statements or ["(prepare)"]
        self.unanswered.append(trip)
        return trip

    def read_reply(self, kind, body):
        if kind == b"N" and (notice := _ROW_NOTICE.search(body)):
            self.unanswered[0].rows[notice[1].decode()] += 1
        elif kind == b"Z":  # ReadyForQuery
            self.unanswered.popleft()


class RecordingProxy(TcpProxy):
    """Forwards unencrypted connections, and appends their round trips to `trips`."""

    def __init__(self, port):
        self.trips = []
        self.before_request = lambda: None
        """Called while a request is held back from the server."""
        self._sessions = {}
        super().__init__(port)

    def is_idle(self):
        """Return whether all requests are recorded and answered, also those sent without a wait."""
        sessions = self._sessions.copy().items()
        return not any(_has_unread(client) or session.unanswered for client, session in sessions)

    def forward(self, source, target, *, is_reply):
        client = target if is_reply else source
        session = self._sessions.setdefault(client, _Session())
        try:
            if is_reply:
                self._forward_replies(source, target, session)
            else:
                self._forward_requests(source, target, session)
        finally:
            self._sessions.pop(client, None)

    def _forward_requests(self, client, server, session):
        startup = client.recv(READ_BYTES)
        self.trips.append(session.log_in())
        server.sendall(startup)
        for data, decoded in _whole_messages(client):
            self.before_request()
            trips = [session.read_request(kind, body) for kind, body in decoded]
            self.trips.extend(filter(None, trips))
            server.sendall(data)

    def _forward_replies(self, server, client, session):
        for data, decoded in _whole_messages(server):
            for kind, body in decoded:
                session.read_reply(kind, body)
            client.sendall(data)


def _whole_messages(sender):
    """Yield the bytes of the messages that have arrived in full, and their types and bodies."""
    buffered = b""
    # The bytes stay in the socket until they are recorded, so that `is_idle` sees them.
    while received := sender.recv(READ_BYTES, socket.MSG_PEEK):
        buffered += received
        spans = [span for span in messages(buffered, _ALL_KINDS) if span[1] <= len(buffered)]
        if spans:
            length = spans[-1][1]
            decoded = [(buffered[at : at + 1], buffered[at + 5 : end]) for at, end in spans]
            yield buffered[:length], decoded
            buffered = buffered[length:]
        sender.recv(len(received), socket.MSG_WAITALL)


def _has_unread(client):
    with suppress(OSError):
        return bool(client.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
    return False
