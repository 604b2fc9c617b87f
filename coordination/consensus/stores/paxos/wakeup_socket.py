"""A socket pair that lets other threads wake a thread that is blocked in poll()."""

import contextlib
import socket

from coordination import runtime


class WakeupSocket:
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
