"""Send a request to all Paxos acceptors at once, and yield their responses as they arrive.

If an acceptor has an idle connection, the calling thread sends the request itself, and then waits
on all such sockets with one poll(). This is faster, because passing the work to another thread
takes longer than an acceptor needs to reply. Work that may need several steps, such as connecting,
runs in a worker thread.
"""

import contextlib
import queue
import select
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Self

from coordination import runtime
from coordination.connections.thread_pools import StoreThreadPools
from coordination.consensus.core.types import AcceptorReply
from coordination.consensus.stores.protocol import Acceptor, PendingAcceptorRequest
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.runtime import clock

MAX_CONCURRENT_CALLS = 32
"""The maximum number of threads that call one acceptor from this process.

The limit is per acceptor, so a frozen acceptor blocks only its own threads.
"""

type AcceptorCall[T] = Callable[[Acceptor, int], T]
StartRequest = Callable[[Acceptor, Callable[[], None]], PendingAcceptorRequest | None]
_threads = StoreThreadPools("consensus", max_workers=MAX_CONCURRENT_CALLS)


@dataclass(frozen=True, slots=True)
class AcceptorResponse[T]:
    """One acceptor's result or error."""

    alias: str
    result: T | CoordinationError


class Broadcast[T]:
    """Runs `call(acceptor, deadline_ms)` for each acceptor in a thread, and yields the responses.

    If the caller stops iterating, the remaining calls continue and their responses are dropped.
    """

    def __init__(
        self, acceptors: Sequence[Acceptor], call: AcceptorCall[T], *, until: float
    ) -> None:
        self.until = until
        """The monotonic time, in seconds, at which to stop waiting. The caller may lower it."""
        self._call = call
        self._responses: queue.SimpleQueue[AcceptorResponse[T]] = queue.SimpleQueue()
        self._wakeup = _WakeupSocket()
        self._in_threads = 0
        self._send_all(acceptors)

    def _send_all(self, acceptors: Sequence[Acceptor]) -> None:
        for acceptor in acceptors:
            self._run_in_thread(acceptor)

    def _run_in_thread(self, acceptor: Acceptor) -> None:
        """Send the request to one acceptor from a worker thread, without waiting for the
        response.
        """
        self._in_threads += 1
        responses, notify = self._responses, self._wakeup.notify
        job = partial(_call_and_report, responses, notify, acceptor, self._call, self.until)
        _threads.submit(job, store=_ThreadPoolKey(acceptor.alias))

    def __iter__(self) -> Iterator[AcceptorResponse[T]]:
        while self._in_threads:
            try:
                response = self._responses.get(timeout=max(0.0, self.until - clock.monotonic()))
            except queue.Empty:
                return
            self._in_threads -= 1
            yield response

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._wakeup.close()


class InlineBroadcast(Broadcast[list[AcceptorReply]]):
    """Sends a request to all Paxos acceptors, without using threads where possible.

    For each acceptor, the `begin` callback tries a non-blocking send from the calling thread. If
    that is not possible, a worker thread sends the request instead. Use the broadcast as a context
    manager: on exit, it stops waiting for pending replies and returns their connections to the
    pools.
    """

    def __init__(
        self,
        acceptors: Sequence[Acceptor],
        call: AcceptorCall[list[AcceptorReply]],
        *,
        begin: StartRequest,
        is_behind: Callable[[list[AcceptorReply]], bool],
        until: float,
    ) -> None:
        """Start sending the request to every acceptor.

        `begin` sends without blocking, and `call` is the blocking fallback that runs in a thread.
        `call` also runs if `is_behind(replies)` shows that an acceptor has an outdated version of
        the quorum's membership.
        """
        self._begin = begin
        self._is_behind = is_behind
        self._pending: dict[str, tuple[Acceptor, PendingAcceptorRequest]] = {}
        try:
            super().__init__(acceptors, call, until=until)
        except BaseException:
            # A signal handler can raise between the first request and the last.
            self._abandon_all()
            raise

    def _send_all(self, acceptors: Sequence[Acceptor]) -> None:
        for acceptor in acceptors:
            pending = self._begin(acceptor, self._wakeup.notify)
            if pending is None:
                self._run_in_thread(acceptor)
            else:
                self._pending[acceptor.alias] = (acceptor, pending)

    def __iter__(self) -> Iterator[AcceptorResponse[list[AcceptorReply]]]:
        while self._pending or self._in_threads:
            is_late = self.until <= clock.monotonic()
            ready = self._wait()
            for alias, (acceptor, pending) in list(self._pending.items()):
                if pending.fileno() in ready and pending.advance():
                    del self._pending[alias]
                    yield from self._collect(acceptor, pending)
            while self._in_threads:
                try:
                    response = self._responses.get_nowait()
                except queue.Empty:
                    break
                self._in_threads -= 1
                yield response
            if not ready and is_late:
                return

    def _wait(self) -> set[int]:
        """Wait until a socket is ready, another thread notifies this one, or the deadline passes.

        Return the ready file descriptors. The set includes -1 if another thread sent a
        notification.
        """
        poll = select.poll()
        wakeup_fd = -1
        if self._in_threads or any(each.fileno() < 0 for _, each in self._pending.values()):
            wakeup_fd = self._wakeup.fileno()
            poll.register(wakeup_fd, select.POLLIN)
        for _, pending in self._pending.values():
            if (fd := pending.fileno()) >= 0:
                events = select.POLLIN | (select.POLLOUT if pending.has_unsent_data else 0)
                poll.register(fd, events)
        left_ms = max(0.0, self.until - clock.monotonic()) * 1000
        ready = {fd for fd, _ in poll.poll(left_ms)}
        if wakeup_fd in ready:
            ready.add(-1)
            self._wakeup.clear()
        return ready

    def _collect(
        self, acceptor: Acceptor, pending: PendingAcceptorRequest
    ) -> Iterator[AcceptorResponse[list[AcceptorReply]]]:
        try:
            replies = pending.replies()
        except CoordinationError as error:
            yield AcceptorResponse(acceptor.alias, error)
            return
        if replies is None or self._is_behind(replies):
            self._run_in_thread(acceptor)
        else:
            yield AcceptorResponse(acceptor.alias, replies)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        super().__exit__(kind, error, trace)
        self._abandon_all()

    def _abandon_all(self) -> None:
        for _, pending in self._pending.values():
            pending.abandon()
        self._pending.clear()


class _WakeupSocket:
    """A socket pair through which any thread can wake a thread that is polling sockets.

    `notify` makes `fileno()` readable. The sockets are created lazily.
    """

    def __init__(self) -> None:
        self._mutex = runtime.mutex()
        self._pair: tuple[socket.socket, socket.socket] | None = None
        self._notified = False
        self._closed = False

    def notify(self) -> None:
        """Wake the polling thread, now or at its next poll. Does nothing after `close`."""
        with self._mutex:
            if self._notified or self._closed:
                return
            self._notified = True
            if self._pair is not None:
                self._pair[1].send(b"!")

    def fileno(self) -> int:
        """Return the file descriptor to poll for reading."""
        with self._mutex:
            if self._pair is None:
                self._pair = socket.socketpair()
                if self._notified:
                    self._pair[1].send(b"!")
            return self._pair[0].fileno()

    def clear(self) -> None:
        """Discard any pending wakeup, so that the next poll blocks until `notify` is called again.

        Call this before checking for the acceptors' responses. In the other order, the wakeup for a
        response that arrives in between would be lost.
        """
        with self._mutex:
            if self._notified and self._pair is not None:
                self._pair[0].recv(1)
            self._notified = False

    def close(self) -> None:
        """Close the sockets."""
        with self._mutex:
            self._closed = True
            for each in self._pair or ():
                with contextlib.suppress(OSError):
                    each.close()


def _call_and_report[T](
    responses: queue.SimpleQueue[AcceptorResponse[T]],
    notify: Callable[[], None],
    acceptor: Acceptor,
    call: Callable[[Acceptor, int], T],
    until: float,
) -> None:
    left_ms = int((until - clock.monotonic()) * 1000)
    result: T | CoordinationError
    try:
        if left_ms <= 0:
            # The call was queued behind calls to a frozen server, and its caller has stopped
            # waiting.
            raise StoreUnavailable(
                f"Acceptor {acceptor.alias!r}: the deadline passed before the request could be "
                "sent.",
                store=acceptor.alias,
            )
        result = call(acceptor, left_ms)
    except CoordinationError as error:
        result = error
    except Exception as error:  # noqa: BLE001  the caller would otherwise wait for a response
        result = CoordinationError(f"Acceptor {acceptor.alias!r}: {error!r}", store=acceptor.alias)
        result.__cause__ = error
        result.applied = None
    responses.put(AcceptorResponse(acceptor.alias, result))
    notify()


@dataclass(slots=True)
class _ThreadPoolKey:
    """Identifies an acceptor's thread pool."""

    alias: str
    deadline_ms: int = 0


def format_errors(errors: Mapping[str, str]) -> str:
    """Format the reason why each acceptor could not vote."""
    return (
        "; ".join(f"{alias}: {reason}" for alias, reason in sorted(errors.items())) or "no response"
    )
