"""Forks roles from the loaded supervisor, so that they share its memory and start at once."""

import atexit
import gc
import os
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

from django.core.cache import caches
from django.db import connections

from coordination.connections.postgresql.pool import drop_all
from coordination.runtime import clock
from coordination.runtime.children import exit_handlers, inheritance, start_method
from coordination.runtime.fork_server import flush_output
from coordination.runtime.forks import fork
from coordination.runtime.shutdown import SIGNALS

THREAD_EXIT_S: Final = 0.5
"""How long the threads of a closed connection pool may take to end."""
_PROC: Final = Path("/proc/self")


def close_connections() -> None:
    """Close the connections and pools that are open, which a role must not inherit."""
    caches.close_all()
    drop_all()
    for connection in connections.all(initialized_only=True):
        connection.close()
        if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
            connection.close_pool()


def why_unsafe() -> str | None:
    """Return why a fork of this process would not work like a new process, or None if it would."""
    if not start_method.may_fork():
        return "forking is safe only on Linux"
    if not (_PROC / "task").is_dir():
        return "this system has no /proc"
    if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_anything_patched():
        return "gevent has patched this process"
    until = clock.monotonic() + THREAD_EXIT_S
    while len(list((_PROC / "task").iterdir())) > 1:
        if clock.monotonic() > until:
            names = ", ".join(each.name for each in threading.enumerate()[1:])
            return f"loading the project started a thread ({names or 'in a C library'})"
        threading.Event().wait(0.01)
    gc.collect()  # closes the connections of discarded clients
    if peers := ", ".join(inheritance.open_connections().values()):
        return f"loading the project left a connection open (to {peers})"
    return None


class ForkedProcess:
    """A child that runs a function, with the part of `Popen`'s interface that supervision uses."""

    def __init__(
        self, main: Callable[[], object], *, process_group: int, detach: Callable[[], object]
    ) -> None:
        """Fork. In the child, `detach` drops the parent's signal handlers and descriptors."""
        self._status: int | None = None
        flush_output()
        gc.freeze()  # a collection would write to every object, and so copy the shared pages
        read_end, write_end = os.pipe()
        self.stdout = os.fdopen(read_end, "rb")
        # A signal must wait until the child no longer has the parent's handlers.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)

        def run_child() -> None:
            os.setpgid(0, process_group)
            self.stdout.close()
            _redirect_output(write_end)
            detach()
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            main()

        try:
            self.pid = fork()
            if self.pid == 0:
                _run_and_exit(run_child)
        except OSError:
            self.stdout.close()
            raise
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            os.close(write_end)

    def poll(self) -> int | None:
        """Return the exit status, or None if the child still runs."""
        return self._reap(os.WNOHANG)

    def wait(self) -> None:
        """Wait until the child has exited."""
        self._reap(0)

    def send_signal(self, number: int) -> None:
        """Signal the child, unless it has exited."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def _reap(self, options: int) -> int | None:
        try:
            if self._status is None and (exited := os.waitpid(self.pid, options))[0]:
                self._status = os.waitstatus_to_exitcode(exited[1])
        except ChildProcessError:  # SIGCHLD is ignored, so the kernel has discarded the status
            self._status = 0
        return self._status


def _redirect_output(pipe: int) -> None:
    null = os.open(os.devnull, os.O_RDONLY)
    for target, source in enumerate((null, pipe, pipe)):
        os.dup2(source, target)
    os.close(null)
    os.close(pipe)
    if sys.__stdout__ is not None:
        sys.__stdout__.reconfigure(line_buffering=True)


def _run_and_exit(main: Callable[[], object]) -> NoReturn:
    """Run `main` and exit as Python does, but without returning into the supervisor's code."""
    status = 1
    try:
        exit_handlers.disown_inherited()
        try:
            main()
            status = 0
        except SystemExit as stop:
            if isinstance(stop.code, int | None):
                status = stop.code or 0
            else:
                sys.stderr.write(f"{stop.code}\n")
        except BaseException as error:  # noqa: BLE001 - reported like any uncaught exception
            sys.excepthook(type(error), error, error.__traceback__)
        threading._shutdown()  # type: ignore[attr-defined]
        atexit._run_exitfuncs()
        flush_output()
    finally:
        os._exit(status)
