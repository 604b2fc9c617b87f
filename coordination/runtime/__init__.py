"""Process-level services: the clock, background threads, retries, shutdown, forks and gevent.

README.md explains how Concord's state stays valid in servers that fork or use gevent.
"""

from coordination.runtime import greenlets, imports, uwsgi
from coordination.runtime.hooks import check_fork, register
from coordination.runtime.mutexes import acquire_within, mutex, reentrant_mutex
from coordination.runtime.threads import (
    BackgroundThread,
    keeps_sessions,
    pausing,
    start_thread,
    thread_id,
    uses_greenlets,
)

__all__ = [
    "BackgroundThread",
    "acquire_within",
    "check_fork",
    "keeps_sessions",
    "mutex",
    "pausing",
    "reentrant_mutex",
    "register",
    "start_thread",
    "thread_id",
    "uses_greenlets",
]

greenlets.install()
imports.install()
uwsgi.install()
