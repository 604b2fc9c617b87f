"""A timer whose signal handler raises in the main thread, like Celery's soft time limit."""

import signal


class Interrupted(Exception):
    """Raised by the signal handler."""


class InterruptTimer:
    """Raises `Interrupted` at most once, and only between `start()` and the end of `cancel()`.

    Stopping the kernel's timer is not enough. In a process with several threads, Python can run the
    handler of a signal that has already arrived some statements later.
    """

    def __init__(self):
        self._is_armed = False
        signal.signal(signal.SIGALRM, self._interrupt)

    def start(self, seconds):
        self._is_armed = True
        signal.setitimer(signal.ITIMER_REAL, seconds)

    def cancel(self):
        signal.setitimer(signal.ITIMER_REAL, 0)
        self._is_armed = False

    def _interrupt(self, *_):
        if self._is_armed:
            self._is_armed = False
            raise Interrupted
