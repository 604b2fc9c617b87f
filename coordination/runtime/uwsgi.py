"""Support for an application that uses Concord while uWSGI's master loads it.

By default the master forks without holding the GIL and without Python's fork hooks. If another
thread holds the GIL at that moment, the forked worker waits for the GIL forever. uWSGI offers
Python no hook before the fork, so a `pthread_atfork` handler pauses Concord's threads.
"""

import ctypes
import os
import sys
import time
from contextlib import ExitStack
from typing import Any

from coordination.runtime import hooks, threads

SETTLE_S = 0.05
"""How long uWSGI's master waits before a fork, so that ZooKeeper's threads can become idle.

This applies only while the master holds a lock or a hash ring membership. Its ZooKeeper sessions
must then stay open, so their threads cannot be stopped.
"""


class _Master:
    """The fork handlers that pause Concord's threads while uWSGI's master forks a worker."""

    def __init__(self, uwsgi: Any) -> None:
        self._uwsgi = uwsgi
        self._pid = os.getpid()
        self._python_forks = False
        self._pause = ExitStack()
        handler = ctypes.CFUNCTYPE(None)
        self.handlers = handler(self._before), handler(self._after_in_parent)
        # libc calls them for as long as the process lives, also after Python has cleared modules.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self))
        os.register_at_fork(before=self._note_python_fork)

    def _note_python_fork(self) -> None:
        self._python_forks = True

    def _before(self) -> None:
        python_forks, self._python_forks = self._python_forks, False
        if python_forks or os.getpid() != self._pid or self._uwsgi.worker_id() != 0:
            return
        holds_leases = any(hooks.run("holds_leases"))
        self._pause.enter_context(threads.paused(keep_sessions=holds_leases))
        if holds_leases:
            time.sleep(SETTLE_S)
        hooks.run("before_fork")
        self._pause.callback(hooks.run, "after_fork_in_parent")

    def _after_in_parent(self) -> None:
        if os.getpid() == self._pid:
            self._pause.close()


def install() -> None:
    """If this process is a uWSGI master, make it pause Concord's threads whenever it forks."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "worker_id") or uwsgi.worker_id() != 0 or uwsgi.mule_id() != 0:
        return
    libc = ctypes.CDLL(None)
    before, after_in_parent = _Master(uwsgi).handlers
    # glibc links pthread_atfork statically, as a wrapper of __register_atfork.
    if (register := getattr(libc, "__register_atfork", None)) is not None:
        register(before, after_in_parent, None, None)
    else:
        libc.pthread_atfork(before, after_in_parent, None)
