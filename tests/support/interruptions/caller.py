"""Makes one call in the main thread, where a fault can cancel it, signal it or stall it."""

import asyncio
import signal
import sys
import threading
import time
import traceback
from contextlib import suppress
from functools import partial
from pathlib import Path

from celery.exceptions import SoftTimeLimitExceeded

import coordination
from tests.support.waiting import pass_time

#: How long a cancelled call gets to return while its request is still on the way.
CANCEL_S = 0.05
#: How long its request is then held back. Reading the store may need the same connection.
INSPECT_S = 1
#: How long after the deadline a stalled caller goes on.
LATE_S = 0.01
_CONCORD = str(Path(coordination.__file__).parent)


class Caller:
    def __init__(self, call, *, is_async, deadline_s):
        self._call, self._is_async, self._deadline_s = call, is_async, deadline_s
        self.result = self.error = None
        self.injected = ()
        """The exception classes that a fault has raised in the call."""
        self.took_s = self.stalled_s = 0
        self.got_reply_in_time = False
        self.stack = ""
        self._holds_request = False
        self.ended, self.inspected = threading.Event(), threading.Event()
        self._handler = self._cancel = None

    def run(self):
        previous = signal.signal(signal.SIGUSR2, self._on_signal)
        self._started = time.monotonic()
        try:
            if self._is_async:
                asyncio.run(self._await())
            else:
                self.result = self._call()
        except Exception as error:  # noqa: BLE001 - the checks judge it
            self.error = error
        finally:
            self._end()
            self._handler = None
            # A signal that is still on its way must not get the default action, which is to die.
            signal.signal(signal.SIGUSR2, previous or signal.SIG_IGN)

    async def _await(self):
        task = asyncio.ensure_future(self._call())
        self._cancel = partial(asyncio.get_running_loop().call_soon_threadsafe, task.cancel)
        try:
            self.result = await task
        except asyncio.CancelledError as error:
            self.error = error
        finally:
            self._end()

    def _end(self):
        if not self.ended.is_set():
            self.took_s = time.monotonic() - self._started - self.stalled_s
            self.ended.set()

    def cancel(self):
        """Cancel the call. If it returns at once, wait until the test has read the store."""
        if self._cancel is None:  # a background thread's request came before the call began
            return
        self.injected = (asyncio.CancelledError,)
        with suppress(RuntimeError):  # the loop is closed
            self._cancel()
        self._holds_request = True
        if self.ended.wait(CANCEL_S):
            self.inspected.wait(INSPECT_S)
        self._holds_request = False

    def has_left_request(self):
        """Return whether the call has ended although its request has not reached the server."""
        return self._holds_request

    def note_stack(self):
        """Record where the threads that run Concord's code are waiting."""
        frames = sys._current_frames().values()
        stacks = ["".join(traceback.format_stack(frame, 25)) for frame in frames]
        self.stack = "\n".join(each for each in stacks if _CONCORD in each)

    def raise_in_handler(self):
        def handler(frame):
            # After a request that needs no reply, the call may have returned already.
            if any(_CONCORD in each.f_code.co_filename for each, _ in traceback.walk_stack(frame)):
                self.injected = (SoftTimeLimitExceeded,)
                raise SoftTimeLimitExceeded

        self.ended.wait(0.005)  # lets the caller start to wait
        self._signal(handler)

    def stall(self, answer):
        """Stop the main thread until after the deadline, and `answer` the request meanwhile."""

        def handler(frame):
            # An async call waits for its thread for a grace that is as long as the deadline.
            until = self._started + self._deadline_s * (1 + self._is_async)
            self.stalled_s = max(0, until - time.monotonic()) + LATE_S
            pass_time(self.stalled_s)

        self._signal(handler)
        self.got_reply_in_time = answer() and (
            time.monotonic() < self._started + self._deadline_s / 2
        )

    def _signal(self, handler):
        entered = threading.Event()
        self._handler = entered, handler
        # A signal that comes just before a system call does not interrupt it, so repeat it.
        # psycopg's C code runs no handler before the reply has come, so give up in the end.
        for _ in range(6):
            if entered.is_set() or self.ended.is_set():
                return
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR2)
            entered.wait(0.05)

    def _on_signal(self, number, frame):
        pending, self._handler = self._handler, None
        if pending is not None:
            entered, handler = pending
            entered.set()
            handler(frame)
