"""Keeps child processes running until a signal arrives, then lets them finish their work."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from coordination.runtime import clock
from coordination.runtime.shutdown import SIGNALS
from coordination.workers.supervisor.forking import ForkedProcess
from coordination.workers.supervisor.output import LogRelay
from coordination.workers.supervisor.process_group import GuardedGroup

POLL_S: Final = 0.1
FIRST_DELAY_S: Final = 0.5
LONGEST_DELAY_S: Final = 15.0
STABLE_AFTER_S: Final = 30.0
"""The seconds that a child process must run for its restart backoff to be reset to the shortest
delay.
"""
SAME_SIGNAL_S: Final = 0.2
"""Stop signals that arrive within this time count as one.

A single Ctrl-C can arrive twice: from the terminal, and from a wrapper process that forwards it.
"""


@dataclass(slots=True, kw_only=True)
class SupervisedProcess:
    """A command, and the process that currently runs it."""

    name: str
    command: Sequence[str]
    main: Callable[[], object] | None = None
    """If given, a forked process calls this function instead of executing the command."""
    stops_first: bool = False
    variables: Mapping[str, str] = field(default_factory=dict)
    """Environment variables that only this child gets."""
    descriptors: Sequence[int] = ()
    """Open files that the child inherits."""
    process: subprocess.Popen[bytes] | ForkedProcess | None = None
    started_at: float = 0.0
    start_at: float = 0.0
    """When to start the next process, on the monotonic clock."""
    delay_s: float = 0.0
    """The seconds waited before the process's latest restart. The next backoff is based on it."""


def restart_delay_s(previous_s: float, *, ran_s: float) -> float:
    """Return the seconds to wait before restarting a child process that ran for `ran_s`.

    The delay doubles, up to a maximum, each time the child exits within `STABLE_AFTER_S`.
    """
    if ran_s >= STABLE_AFTER_S:
        return FIRST_DELAY_S
    return min(max(2 * previous_s, FIRST_DELAY_S), LONGEST_DELAY_S)


class ProcessSupervisor:
    """Starts child processes, restarts those that exit, and stops them all on a signal.

    All work happens in the main thread, which also receives the signals.
    """

    def __init__(
        self,
        children: Sequence[SupervisedProcess],
        environment: Mapping[str, str],
        logs: LogRelay,
        on_poll: Callable[[], object] = lambda: None,
    ) -> None:
        """`on_poll` is called several times a second, and may change a child's `start_at`."""
        self._on_poll = on_poll
        self._children = children
        self._environment = environment
        self._logs = logs
        self._signalled_at: list[float] = []
        self._previous_handlers: dict[signal.Signals, Any] = {}

    def run(self, *, drain_s: float) -> bool:
        """Keep the child processes running until a stop signal arrives, then shut them down.

        The children get up to `drain_s` seconds to exit. Return True if none had to be killed.
        """
        with self._catching_signals(), closing(GuardedGroup()) as group:
            try:
                while not self._signalled_at:
                    self._start_due(group, self._children)
                    self._poll(group)
                self._drain(group, drain_s)
            finally:
                killed = self._kill_running()
        self._logs.log(f"killed {', '.join(killed)}" if killed else "stopped")
        return not killed

    @contextmanager
    def _catching_signals(self) -> Iterator[None]:
        self._previous_handlers = {
            number: signal.signal(number, lambda *_: self._signalled_at.append(clock.monotonic()))
            for number in SIGNALS
            if number is not signal.SIGHUP or signal.getsignal(number) is signal.SIG_DFL
        }
        try:
            yield
        finally:
            self._restore_handlers()

    def _restore_handlers(self) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    def _detach_child(self, child: SupervisedProcess) -> None:
        os.environ.update(child.variables)
        self._restore_handlers()
        self._logs.close_inherited()

    def _start_due(self, group: GuardedGroup, children: Sequence[SupervisedProcess]) -> None:
        for child in children:
            if child.process is None and clock.monotonic() >= child.start_at:
                child.started_at = clock.monotonic()
                try:
                    if child.main is None:
                        environment = {**self._environment, **child.variables}
                        child.process = group.start(child.command, environment, child.descriptors)
                    else:
                        child.process = group.fork(child.main, partial(self._detach_child, child))
                except OSError as error:
                    self._schedule_restart(child, f"could not be started ({error})")
                    continue
                assert child.process.stdout is not None
                self._logs.follow(child.name, child.process.stdout)
                self._logs.log(f"started {child.name} (pid {child.process.pid})")

    def _poll(self, group: GuardedGroup) -> None:
        self._logs.relay(POLL_S)
        with suppress(OSError):  # no process can be started now; the next poll tries again
            group.keep_guarded()
        for child in self._children:
            if child.process is None or (status := child.process.poll()) is None:
                continue
            child.process = None
            self._logs.relay(0)
            if not self._signalled_at:
                self._schedule_restart(child, _describe_exit(status))
            elif status not in (0, -signal.SIGTERM):
                self._logs.log(f"{child.name} {_describe_exit(status)}")
        self._on_poll()
        if os.getpid() == 1:  # started by `call_command`, and so without `container_init`
            _reap_adopted([group.guard, *(child.process for child in self._children)])

    def _schedule_restart(self, child: SupervisedProcess, cause: str) -> None:
        now = clock.monotonic()
        child.delay_s = restart_delay_s(child.delay_s, ran_s=now - child.started_at)
        child.start_at = now + child.delay_s
        self._logs.log(f"{child.name} {cause}; restarting it in {child.delay_s:g} s")

    def _drain(self, group: GuardedGroup, drain_s: float) -> None:
        """Stop the child processes in two stages, waiting up to `drain_s` seconds in total.

        The children marked `stops_first` get at most half of that time. Then the others are told to
        stop.
        """
        self._logs.log(
            f"stopping: waiting up to {drain_s:g} s for running work; a second signal kills it"
        )
        began = clock.monotonic()
        first = [child for child in self._children if child.stops_first]
        last = [child for child in self._children if not child.stops_first]
        _terminate(first)
        # The work that drains may need a worker that has been waiting for its first task.
        self._wait(group, first, until=began + drain_s / 2, may_start=last)
        _terminate(last)
        self._wait(group, self._children, until=began + drain_s)

    def _wait(
        self,
        group: GuardedGroup,
        children: Sequence[SupervisedProcess],
        *,
        until: float,
        may_start: Sequence[SupervisedProcess] = (),
    ) -> None:
        while any(child.process for child in children) and clock.monotonic() < until:
            if self._signalled_at[-1] - self._signalled_at[0] > SAME_SIGNAL_S:
                return
            self._start_due(group, [child for child in may_start if not child.started_at])
            self._poll(group)

    def _kill_running(self) -> list[str]:
        running = {child.name: child.process for child in self._children if child.process}
        for process in running.values():
            process.send_signal(signal.SIGKILL)
        for process in running.values():
            process.wait()
        self._logs.relay(0)
        return list(running)


def _terminate(children: Sequence[SupervisedProcess]) -> None:
    for child in children:
        if child.process is not None:
            child.process.send_signal(signal.SIGTERM)


def _describe_exit(status: int) -> str:
    return f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"


def _reap_adopted(own: Sequence[subprocess.Popen[bytes] | ForkedProcess | None]) -> None:
    """Reap exited processes that the supervisor adopted, so that they do not stay zombies.

    As the first process of a container, the supervisor inherits every process whose parent has
    died. Its own children, `own`, are not reaped here.
    """
    pids = {process.pid for process in own if process is not None}
    with suppress(ChildProcessError):
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if exited.si_pid in pids:
                return
            os.waitpid(exited.si_pid, 0)
