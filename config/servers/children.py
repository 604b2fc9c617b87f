"""The supervisor's child processes: starts and restarts them, relays output, and stops them."""

import os
import selectors
import signal
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from typing import Any

from config.servers.process_table import descendants
from config.servers.processes import Program, send, spawn

_FIRST_DELAY_S = 0.1
_LONGEST_DELAY_S = 5.0
#: A child that ran for this long counts as having started successfully.
_STABLE_AFTER_S = 10.0
_GRACE_S = 8.0
_PIPE_BYTES = 65_536


@dataclass(slots=True)
class Child:
    """A program and the process that currently runs it, if any."""

    program: Program
    process: subprocess.Popen[bytes] | None = None
    #: False once the child has been stopped on purpose, which prevents a restart.
    should_run: bool = True
    started_at: float = 0.0
    #: When to restart the child, on the monotonic clock; None if no restart is scheduled.
    restart_at: float | None = None
    failures: int = 0
    output: bytes = b""


class Children:
    """The child processes by name. Single-threaded: all work happens in :meth:`poll`."""

    def __init__(self) -> None:
        self._by_name: dict[str, Child] = {}
        self._selector = selectors.DefaultSelector()
        # SIGCHLD wakes the selector through this socket pair.
        self._wakeup, sender = socket.socketpair()
        for end in (self._wakeup, sender):
            end.setblocking(False)
        self._sender = sender
        signal.set_wakeup_fd(sender.fileno(), warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        self._selector.register(self._wakeup, selectors.EVENT_READ)

    def start(self, program: Program) -> None:
        """Start the program unless it is already running."""
        child = self._by_name.setdefault(program.name, Child(program))
        child.should_run = True
        if child.process is None:
            child.program, child.failures = program, 0
            self._spawn(child)

    def stop(self, name: str) -> None:
        """Stop the program without restarting it. Kill it if it ignores its stop signal."""
        child = self._by_name[name]
        child.should_run, child.restart_at = False, None
        if child.process is None:
            return
        send(child.process.pid, child.program.stop_signal)
        deadline = time.monotonic() + _GRACE_S
        while child.process is not None:
            if time.monotonic() > deadline:
                send(child.process.pid, signal.SIGKILL)
            self.poll(0.05)

    def pids(self) -> dict[str, int]:
        """Return the pid of every running child by name."""
        return {name: child.process.pid for name, child in self._by_name.items() if child.process}

    def failed(self, name: str) -> bool:
        """Return whether the program keeps exiting right after it starts."""
        return self._by_name[name].failures >= 5

    def watch(self, descriptor: int) -> None:
        """Make :meth:`poll` return when ``descriptor`` is readable."""
        self._selector.register(descriptor, selectors.EVENT_READ)

    def unwatch(self, descriptor: int) -> None:
        self._selector.unregister(descriptor)

    def poll(self, wait_s: float) -> bool:
        """Relay output, reap and restart children; return True if a watched descriptor is
        readable.
        """
        watched = False
        for key, _ in self._selector.select(wait_s):
            if key.fileobj is self._wakeup:
                self._wakeup.recv(_PIPE_BYTES)
            elif isinstance(key.data, Child):
                self._relay_output(key.fileobj, key.data)
            else:
                watched = True
        self._reap()
        for child in self._by_name.values():
            if child.restart_at is not None and time.monotonic() >= child.restart_at:
                self._spawn(child)
        return watched

    def stop_all(self, *, graceful: bool) -> None:
        """Stop all descendants, clients before servers, and wait until none is left."""
        for child in self._by_name.values():
            child.should_run, child.restart_at = False, None
        # Only Linux lets this process adopt orphans, so list them while they still have parents.
        remaining = descendants()
        grace_s = _GRACE_S if graceful else 1.0
        self._stop_and_wait([c for c in self._by_name.values() if c.program.log is None], grace_s)
        self._stop_and_wait(list(self._by_name.values()), grace_s)
        while remaining := descendants(known=remaining):
            for process in remaining:
                send(process.pid, signal.SIGKILL)
            self.poll(0.02)

    def _stop_and_wait(self, children: list[Child], grace_s: float) -> None:
        for child in children:
            if child.process is not None:
                send(child.process.pid, child.program.stop_signal)
        deadline = time.monotonic() + grace_s
        while remaining := [child.process.pid for child in children if child.process is not None]:
            if time.monotonic() > deadline:
                for pid in remaining:
                    send(pid, signal.SIGKILL)
            self.poll(0.05)

    def _spawn(self, child: Child) -> None:
        child.process = spawn(child.program)
        child.started_at = time.monotonic()
        child.restart_at = None
        if child.process.stdout is not None:
            os.set_blocking(child.process.stdout.fileno(), False)
            self._selector.register(child.process.stdout, selectors.EVENT_READ, child)

    def _relay_output(self, output: Any, child: Child) -> None:
        """Relay complete lines of output, each prefixed with the child's name."""
        try:
            data = os.read(output.fileno(), _PIPE_BYTES)
        except BlockingIOError:
            return
        if not data:
            self._selector.unregister(output)
            # Not os.close(): the file object would close the descriptor again after it was reused.
            output.close()
        *lines, child.output = (child.output + data).split(b"\n")
        label = f"{child.program.name:<16} | ".encode()
        try:
            sys.stderr.buffer.write(b"".join(label + line + b"\n" for line in lines))
            sys.stderr.buffer.flush()
        except OSError:
            # The reader has gone. The supervisor detects the exit of its owner separately.
            pass

    def _reap(self) -> None:
        """Reap every process that has exited: direct children and adopted orphans."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            for child in self._by_name.values():
                process = child.process
                if process is not None and process.pid == pid:
                    self._on_exit(child, process, os.waitstatus_to_exitcode(status))

    def _on_exit(self, child: Child, process: subprocess.Popen[bytes], code: int) -> None:
        # The process was reaped here, so its Popen must not wait for a pid that may be reused.
        process.returncode = code
        if process.stdin is not None:
            process.stdin.close()  # The guard then kills the rest of the process group.
        child.process = None
        now = time.monotonic()
        child.failures = 0 if now - child.started_at > _STABLE_AFTER_S else child.failures + 1
        if child.program.restarts and child.should_run:
            delay = min(_FIRST_DELAY_S * 2 ** max(child.failures - 1, 0), _LONGEST_DELAY_S)
            child.restart_at = now + delay
            if child.program.log is None:
                print(
                    f"{child.program.name} exited with status {code}; restarting it",
                    file=sys.stderr,
                )
