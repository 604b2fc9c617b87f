"""Lets a worker's tasks use its main process's connections, so that the pool opens none.

A forked child inherits two datagram sockets. One carries the endings of runs. The other carries a
new socket for each statement, so that a time limit or a kill can confuse no later statement.
"""

import marshal
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from coordination import runtime
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox.run_endings import RunEnding
from coordination.connections.statements import Row
from coordination.exceptions import OutcomeUnknown, StoreUnavailable

WAIT_S: Final = 10.0
"""How long either side waits for the other. The main process gives a statement less time."""
_DATAGRAM_MAX: Final = 1 << 18
"""Enough for an ending with the longest traceback."""
_STATEMENT: Final = b"statement"


class RelayedOperation(Enum):
    """The methods of `PortableSql` that a task can have the main process call."""

    ROWS = auto()
    CHANGE = auto()
    CHANGE_SOON = auto()
    """The task does not wait for this one."""


class RelayedStatement(NamedTuple):
    """A call of `PortableSql`."""

    using: str
    operation: RelayedOperation
    sql: str
    params: dict[str, Any]


class Relay:
    """Connects a worker's main process, which creates it, with the children that it forks later."""

    def __init__(
        self, run: Callable[[RelayedStatement], Any], end: Callable[[RunEnding], None]
    ) -> None:
        """Both functions run in the main process."""
        self._run = run
        self._end = end
        self._pid = os.getpid()
        self._statements_in, self._statements_out = socket.socketpair(type=socket.SOCK_DGRAM)
        self._endings_in, self._endings_out = socket.socketpair(type=socket.SOCK_DGRAM)
        self._statements_in.settimeout(None)
        self._endings_in.setblocking(False)
        self._buffer = memoryview(bytearray(_DATAGRAM_MAX))
        self._thread = runtime.start_thread(self._serve, "concord-celery-relay", joined=False)
        runtime.register(after_fork=self._close_receivers)
        self._inodes = self._read_inodes()
        _relays.append(self)

    # The side of a task

    def is_connected(self) -> bool:
        """Return False in a child that has closed all files, as an embedded beat does."""
        if os.getpid() == self._pid or self._read_inodes() == self._inodes:
            return True
        self._statements_out.detach()  # other files may have their numbers by now
        self._endings_out.detach()
        return False

    def _read_inodes(self) -> list[int]:
        with suppress(OSError):
            return [os.fstat(s.fileno()).st_ino for s in (self._statements_out, self._endings_out)]
        return []

    def run(self, statement: RelayedStatement) -> Any:
        """Return a statement's result. Raises StoreUnavailable or OutcomeUnknown."""
        if os.getpid() == self._pid:
            return self._run(statement)
        try:
            reply = self._exchange(statement)
        except (OSError, EOFError) as error:
            raise OutcomeUnknown(f"The worker's main process has not replied: {error}.") from error
        if "error" in reply:
            raise (StoreUnavailable if reply["is_unsent"] else OutcomeUnknown)(reply["error"])
        return reply["value"]

    def end(self, ending: RunEnding) -> bool:
        """Leave an ending to the main process. Return False if that is gone."""
        if os.getpid() == self._pid:
            self._end(ending)
            return True
        try:
            self._endings_out.send(marshal.dumps(ending.to_json()))
        except OSError:
            return False
        return True

    def _exchange(self, statement: RelayedStatement) -> dict[str, Any]:
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                socket.send_fds(self._statements_out, [_STATEMENT], [theirs.fileno()])
            ours.settimeout(WAIT_S)
            using, operation, sql, params = statement
            _send(ours, (using, operation.name, sql, params))
            return {"value": None} if operation is RelayedOperation.CHANGE_SOON else _receive(ours)

    # The side of the main process

    def endings(self) -> Iterator[RunEnding]:
        """Yield the endings that children have sent, each before its result. Not thread-safe."""
        with suppress(OSError):  # as soon as none is left
            while True:
                size = self._endings_in.recv_into(self._buffer)
                yield RunEnding.from_json(_load(bytes(self._buffer[:size])))

    def close(self) -> None:
        """Run the statements that have arrived, and stop."""
        _relays.remove(self)
        self._statements_out.send(b"stop")
        self._thread.join(WAIT_S)
        self._close_receivers()
        self._statements_out.close()
        self._endings_out.close()

    def _serve(self) -> None:
        while True:
            kind, descriptors, *_ = socket.recv_fds(self._statements_in, len(_STATEMENT), 1)
            if kind != _STATEMENT:
                return
            for descriptor in descriptors:  # none if this process has too many open files
                with suppress(OSError, EOFError), socket.socket(fileno=descriptor) as child:
                    child.settimeout(WAIT_S)
                    using, name, sql, params = _receive(child)
                    statement = RelayedStatement(using, RelayedOperation[name], sql, params)
                    _send(child, self._reply_to(statement))

    def _reply_to(self, statement: RelayedStatement) -> dict[str, Any]:
        try:
            return {"value": self._run(statement)}
        except Exception as error:  # noqa: BLE001 - the task gets it
            return {"error": str(error), "is_unsent": isinstance(error, StoreUnavailable)}

    def _close_receivers(self) -> None:
        self._statements_in.close()
        self._endings_in.close()


_relays: Final[list[Relay]] = []
"""Only a test embeds several workers in one process."""


def current() -> Relay | None:
    """Return the relay of the worker to which this process belongs, if any."""
    return next((relay for relay in reversed(_relays) if relay.is_connected()), None)


def sql_for(using: str) -> PortableSql:
    """Return access to a database, which inside a worker leads through its main process."""
    relay = current()
    return PortableSql(using) if relay is None else _RelayedSql(using, relay)


class _RelayedSql(PortableSql):
    def __init__(self, using: str, relay: Relay) -> None:
        super().__init__(using)
        self._relay = relay

    def rows(self, sql: str, **params: Any) -> list[Row]:
        return list(self._run(RelayedOperation.ROWS, sql, params))

    def change(self, sql: str, **params: Any) -> int:
        return int(self._run(RelayedOperation.CHANGE, sql, params))

    def change_soon(self, sql: str, **params: Any) -> None:
        self._run(RelayedOperation.CHANGE_SOON, sql, params)

    def _run(self, operation: RelayedOperation, sql: str, params: dict[str, Any]) -> Any:
        return self._relay.run(RelayedStatement(self.using, operation, sql, params))


def _send(peer: socket.socket, value: Any) -> None:
    peer.sendall(marshal.dumps(value))
    peer.shutdown(socket.SHUT_WR)


def _receive(peer: socket.socket) -> Any:
    return _load(b"".join(iter(lambda: peer.recv(1 << 16), b"")))


def _load(data: bytes) -> Any:
    return marshal.loads(data)  # noqa: S302 - only this worker's own processes have the sockets
