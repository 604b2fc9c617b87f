"""A process without threads that forks children for a process that has many.

A child of a busy process would inherit whatever locks and SQLite transactions its other threads
hold. The server is forked once, before those threads start. When its parent exits, however that
happens, it kills its children and their subprocesses.
"""

import os
import signal
import socket
import struct
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

from coordination.runtime.children import signal_actions
from coordination.runtime.forks import fork
from coordination.runtime.mutexes import mutex
from coordination.runtime.shutdown import SIGNALS

_NUMBER: Final = struct.Struct("i")
_DESCRIPTORS_MAX: Final = 8


class ForkServer:
    """The parent's end of a fork server. Its methods raise OSError if the server has died."""

    def __init__(self, main: Callable[..., object]) -> None:
        """Fork the server. Each child calls `main` with the descriptors that `start` was given."""
        self._control, theirs = socket.socketpair()
        self._mutex = mutex()
        with theirs:
            self._pid = _fork(partial(_serve, theirs, main), closing=self._control)

    def start(self, descriptors: Sequence[int]) -> int:
        """Start a child, and return its pid. Pass that to `kill` also if the child exits."""
        if (pid := self._request(0, descriptors)) < 0:
            raise OSError(-pid, os.strerror(-pid))
        return pid

    def kill(self, pid: int) -> int:
        """Kill a child and its subprocesses. Return its exit code, or minus the fatal signal."""
        return self._request(pid, ())

    def close(self) -> None:
        """End the server and all its children."""
        with self._control, suppress(OSError):
            self._control.shutdown(socket.SHUT_RDWR)  # other forks may hold copies of the socket
            os.waitpid(self._pid, 0)

    def _request(self, number: int, descriptors: Sequence[int]) -> int:
        with self._mutex:
            socket.send_fds(self._control, [_NUMBER.pack(number)], descriptors)
            if not (reply := self._control.recv(_NUMBER.size)):
                raise ConnectionResetError(f"process {self._pid} has exited")
        return int(_NUMBER.unpack(reply)[0])


def _serve(control: socket.socket, main: Callable[..., object]) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.set_wakeup_fd(-1)
    children: set[int] = set()
    with suppress(ConnectionError):
        while (request := socket.recv_fds(control, _NUMBER.size, _DESCRIPTORS_MAX))[0]:
            if descriptors := request[1]:
                reply = _start(partial(main, *descriptors), descriptors, control)
                children.add(reply)
            else:
                children.remove(pid := _NUMBER.unpack(request[0])[0])
                reply = _kill(pid)
            control.sendall(_NUMBER.pack(reply))
    for pid in children:
        if pid > 0:
            _kill(pid)


def _start(main: Callable[[], object], descriptors: Sequence[int], control: socket.socket) -> int:
    """Fork a child. Return its pid, or minus the error number."""
    try:
        for each in descriptors:
            os.set_inheritable(each, False)
        return _fork(main, closing=control)
    except OSError as error:
        return -(error.errno or 1)
    finally:
        for each in descriptors:
            os.close(each)


def _kill(pid: int) -> int:
    os.kill(pid, signal.SIGKILL)
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def _fork(main: Callable[[], object], *, closing: socket.socket) -> int:
    flush_output()
    with signal_actions.blocked(SIGNALS):
        if (pid := fork()) == 0:
            _run_and_exit(main, closing)
    return pid


def _run_and_exit(main: Callable[[], object], closing: socket.socket) -> NoReturn:
    status = 1
    try:
        os.setsid()  # so that the server outlives a kill of its parent's group, and cleans up
        signal_actions.ignore_in_this_process(SIGNALS)  # the parent decides when to stop
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        closing.close()
        main()
        status = 0
    except BaseException as error:  # noqa: BLE001 - reported like any uncaught exception
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        flush_output()
        os._exit(status)


def flush_output() -> None:
    """Flush the standard streams, whose buffers a fork would copy and `os._exit` would drop."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):
            stream.flush()
