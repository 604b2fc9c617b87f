"""Runs handlers in child processes (`pool="processes"`), one for each worker thread.

The parent holds the messages: it renews their leases and settles them. A handler that holds the
GIL, hangs or crashes therefore affects only its own attempt.
"""

from __future__ import annotations

import faulthandler
import logging
import math
import os
import pickle
import signal
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import cache, partial
from multiprocessing.connection import Connection
from typing import Any, Final

from django.core.cache import caches
from django.db import connections

from coordination import runtime
from coordination.base.celery_api import application
from coordination.connections.django_db import tenants
from coordination.connections.django_db.deadlines import cancel_running_statement
from coordination.connections.django_db.lifecycle import KEEP_S
from coordination.connections.project_snapshot import ProjectSnapshot
from coordination.exceptions import CoordinationError, HandlerCrashed, InvalidArgument
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.delivery import Delivery, message_of
from coordination.queues.client.execution.attempt_runner import AttemptRunner, abort
from coordination.queues.client.execution.child_setup import ParentResources, set_up_child
from coordination.queues.client.execution.shared_slots import SharedSlots
from coordination.queues.client.execution.watchdog import timeout_error
from coordination.queues.client.handlers import BOOKKEEPING_S, Handler
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.core.child_limits import ChildLimits
from coordination.queues.core.types import Settlement
from coordination.queues.stores.option_resolution import options_in_code
from coordination.runtime import clock
from coordination.runtime.children import (
    exit_handlers,
    inheritance,
    log_handlers,
    signal_actions,
    start_method,
)
from coordination.runtime.children.resident_memory import resident_kib
from coordination.runtime.children.spawner import InterpreterSpawner
from coordination.runtime.fork_server import ForkServer, flush_output
from coordination.runtime.shutdown import SIGNALS

logger = logging.getLogger(__name__)

DUMP_SIGNAL: Final = signal.SIGUSR1
DUMP_POLL_S, DUMP_POLLS_MAX = 0.05, 40
"""How long a child gets to write its stack before it is killed."""
DUMP_BYTES_MAX: Final = 4_000
INTERRUPT_SIGNAL: Final = signal.SIGUSR2
GRACE_S: Final = 5.0
"""How long an interrupted handler gets to clean up before its child is killed."""
RELAY_S: Final = 0.1
"""How often the parent passes on a running handler's report, and a request to interrupt it."""
EXIT_S: Final = 10.0
"""How long a stopping child gets to flush its logs and telemetry."""
READY_S: Final = 5.0
"""How long a worker takes no message while its new child calls the project's receivers."""

ChildStarter = ForkServer | InterpreterSpawner


class PoolBroken(CoordinationError, RuntimeError):
    """No child process can be started, so the consumer must stop."""


@contextmanager
def child_starter(queue: QueueHandle, handler: Handler) -> Iterator[ChildStarter]:
    """Yield the object that starts and kills children. Enter this before starting any thread."""
    if runtime.uses_greenlets():
        raise InvalidArgument(
            'pool="processes" cannot start under gevent, because each child would go on running '
            'the greenlets of its parent. Use pool="threads", or do not patch this process.'
        )
    if any(each.in_atomic_block for each in connections.all(initialized_only=True)):
        raise InvalidArgument(
            'pool="processes" cannot start inside atomic(), because the children would share its '
            "connection. In a test, use TransactionTestCase."
        )
    create = _fork_server if start_method.may_fork() else _spawner
    with closing(create(queue, handler)) as starter:
        yield starter


def _fork_server(queue: QueueHandle, handler: Handler) -> ChildStarter:
    connections.close_all()
    caches.close_all()
    with log_handlers.paused_listeners() as listeners:
        resources = ParentResources(
            listeners=listeners,
            threads=inheritance.project_threads(),
            connections=inheritance.open_connections(),
        )
        return ForkServer(partial(_run_child, queue, handler, resources))


def _spawner(queue: QueueHandle, handler: Handler) -> ChildStarter:
    main = partial(_run_spawned_child, queue, handler, options_in_code, tenants.current())
    project = ProjectSnapshot.capture()
    try:
        return InterpreterSpawner(main, set_up=project.restore, ignored=SIGNALS)
    except (pickle.PicklingError, AttributeError, TypeError) as error:
        raise InvalidArgument(
            'On this system, pool="processes" starts new interpreters, so it must pickle the '
            f"handler and any overridden settings: {error}. Define the handler at the top level of "
            'an importable module, or use pool="threads".'
        ) from error


class ChildRunner(AttemptRunner):
    """Runs the attempts of one worker thread in a child process, which it replaces as needed."""

    def __init__(self, handler: Handler, server: ChildStarter, limits: ChildLimits) -> None:
        super().__init__(handler)
        self._server = server
        self._limits = limits
        self._child: _Child | None = None
        self._stopper: threading.Thread | None = None
        """Waits for the exit of the child that was replaced last."""

    def run(self, attempt: HandlerAttempt) -> Settlement | None:
        """Also raises PoolBroken, before the handler has started."""
        child = self._live_child()
        try:
            outcome = child.run(attempt, is_interruptible=self._handler.is_interruptible)
        except TimeoutError:
            _, stack = child.kill(dumps_stack=True)
            error = attempt.interruption.error or timeout_error(attempt)
        except EOFError, OSError:
            ending, stack = child.kill()
            name = attempt.delivery.queue.name
            error = HandlerCrashed(f"The handler's process {ending}.", name=name)
        else:
            if child.was_interrupted:
                # An exception at an arbitrary point may leave broken state and subprocesses behind.
                self._child = None
                child.stop()
            return outcome
        self._child = None
        attempt.is_uncommitted = child.was_uncommitted
        if stack:
            error.add_note(stack)
        try:
            raise error  # only an error that was raised is recorded
        except type(error):
            return abort(self._handler, attempt, error)

    @property
    def is_spent(self) -> bool:
        return self._child is not None and self._child.reason_to_replace is not None

    def refresh(self) -> None:
        """Start a new child while the old one exits, which can take `EXIT_S`."""
        old, self._child = self._child, None
        assert old is not None
        logger.info("Replacing child process %s, because %s.", old.pid, old.reason_to_replace)
        self._join_stopper()  # or children that exit slowly would pile up
        self._stopper = runtime.start_thread(old.stop, "concord-child-exit", daemon=False)
        with suppress(PoolBroken, EOFError, OSError):  # the next attempt starts another child
            self._live_child().wait_while_idle(READY_S)

    def close(self) -> None:
        if self._child is not None:
            self._child.stop()
        self._join_stopper()
        super().close()

    def _join_stopper(self) -> None:
        if self._stopper is not None:
            self._stopper.join()

    def _live_child(self) -> _Child:
        if self._child is not None and self._child.has_exited():
            self._child.kill()  # for example, by the OOM killer; that must cost no attempt
            self._child = None
        if self._child is None:
            try:
                self._child = _Child(self._server, self._limits)
            except OSError as error:
                raise PoolBroken(f"Cannot start a process for the handler: {error}.") from error
        return self._child


class _Child:
    """The parent's end of one child process."""

    def __init__(self, server: ChildStarter, limits: ChildLimits) -> None:
        ours, theirs = socket.socketpair()
        with ours, theirs, tempfile.TemporaryFile() as dump, tempfile.TemporaryFile() as memory:
            self._slots = SharedSlots(memory.fileno())
            self._server = server
            self.pid = server.start([theirs.fileno(), dump.fileno(), memory.fileno()])
            self._channel, self._dump = _connection(ours.detach()), os.dup(dump.fileno())
        self._limits = limits
        self._tasks = 0
        self.reason_to_replace: str | None = None
        self.was_interrupted = False
        self.was_uncommitted = False
        """After `kill`, the last value of its attempt's `is_uncommitted`."""

    def has_exited(self) -> bool:
        try:
            while self.wait_while_idle(0):
                pass
        except EOFError, OSError:
            return True
        return False

    def wait_while_idle(self, timeout_s: float) -> bool:
        """Return whether the child has reported that it is ready, which it does once.

        Raises EOFError or OSError if it has exited.
        """
        if not self._channel.poll(timeout_s):
            return False
        _, warnings, memory_kib = self._channel.recv()
        self._note_ready(warnings, memory_kib)
        return True

    def _note_ready(self, warnings: list[str], memory_kib: int) -> None:
        for warning in warnings:
            _warn_once(warning)
        if self._limits.exceeds_memory(memory_kib):
            _warn_once(
                f"MAX_MEMORY_PER_CHILD is {self._limits.memory_kib} KiB, which is less than a new "
                "child process uses, so each child runs only one task. Raise the limit."
            )

    def run(self, attempt: HandlerAttempt, *, is_interruptible: bool) -> Settlement | None:
        """Raises TimeoutError if the child must be killed, and EOFError or OSError if it died."""
        delivery = attempt.delivery
        self._slots.report.clear()
        self._slots.is_uncommitted.clear()
        message = message_of(delivery)
        state = (attempt.attachment, attempt.outage, attempt.timeout_s)
        measures_memory = self._limits.memory_kib is not None
        self._channel.send((message, delivery.trusted_until, *state, measures_memory))
        due = _due(attempt, BOOKKEEPING_S)
        may_interrupt = False
        while True:
            if may_interrupt and clock.monotonic() >= due:
                attempt.interruption.request(timeout_error(attempt))
            if may_interrupt and attempt.interruption.error is not None:
                self._interrupt(attempt.interruption.error)
                may_interrupt = False
                due = clock.monotonic() + GRACE_S
            if not self._wait(attempt, due, is_interruptible=is_interruptible):
                if clock.monotonic() >= due and not may_interrupt:
                    raise TimeoutError
                continue
            match self._channel.recv():
                case "restart timeout", timeout_s, extra_s:
                    attempt.timeout_s = timeout_s
                    due = _due(attempt, extra_s)
                    may_interrupt = is_interruptible and not extra_s
                case "ready", warnings, memory_kib:
                    self._note_ready(warnings, memory_kib)
                case "settle", outcome:
                    self._channel.send(_settle_for_child(delivery, outcome))
                case "done", outcome, attachment, outage, ending, memory_kib:
                    self._tasks += 1
                    self.reason_to_replace = self._limits.reason_to_replace(
                        tasks=self._tasks, memory_kib=memory_kib
                    )
                    attempt.ending = ending
                    attempt.attachment = attachment
                    attempt.outage = outage
                    attempt.report = None  # the child has dealt with its last one
                    return outcome  # type: ignore[no-any-return]

    def _wait(self, attempt: HandlerAttempt, due: float, *, is_interruptible: bool) -> bool:
        """Wait for a message, at most until `due`. Return whether there is one."""
        wait_s = max(0, due - clock.monotonic())
        if not is_interruptible:
            return self._channel.poll(None if wait_s == math.inf else wait_s)
        has_message = self._channel.poll(min(wait_s, RELAY_S))
        if (report := self._slots.report.read()) is not None:
            attempt.set_report(report)
        return has_message

    def _interrupt(self, error: Exception) -> None:
        self.was_interrupted = True
        self._slots.interruption.write(error)
        with suppress(ProcessLookupError):  # the end of the channel reports that
            os.kill(self.pid, INTERRUPT_SIGNAL)

    def kill(self, *, dumps_stack: bool = False) -> tuple[str, str]:
        """Kill the child. Return how it ended, and its last stack if that is known."""
        try:
            if dumps_stack:
                self._dump_stack()
            code = self._server.kill(self.pid)
            ending = f"exited with status {code}"
            if code < 0:
                ending = f"was killed by signal {-code} ({signal.strsignal(-code)})"
        except OSError:  # the server has died, and cannot be asked
            with suppress(OSError):
                os.killpg(self.pid, signal.SIGKILL)
            ending = "ended"
        self._channel.close()
        self.was_uncommitted = bool(self._slots.is_uncommitted.read())
        self._slots.close()
        stack = os.pread(self._dump, DUMP_BYTES_MAX, 0).decode(errors="replace")
        os.close(self._dump)
        return ending, stack.strip()

    def _dump_stack(self) -> None:
        os.kill(self.pid, DUMP_SIGNAL)
        size = 0
        for _ in range(DUMP_POLLS_MAX):
            threading.Event().wait(DUMP_POLL_S)
            before, size = size, os.fstat(self._dump).st_size
            if 0 < before == size:
                return

    def stop(self) -> None:
        with suppress(EOFError, OSError):  # the child has exited
            self._channel.send(None)
            while self.wait_while_idle(EXIT_S):
                pass
            logger.warning(
                "Killing the handler's process %s, whose exit handlers have not finished "
                "within %g s. Its last logs and telemetry may be lost.",
                self.pid,
                EXIT_S,
            )
        self.kill()


def _due(attempt: HandlerAttempt, extra_s: float) -> float:
    if attempt.timeout_s is None:
        return math.inf
    return clock.monotonic() + attempt.timeout_s + extra_s


@cache
def _warn_once(warning: str) -> None:
    logger.warning("%s", warning)


def _settle_for_child(delivery: Delivery, outcome: Settlement) -> CoordinationError | None:
    try:
        delivery.queue._settle([delivery], [outcome])
    except CoordinationError as error:
        return error
    return None


def _connection(descriptor: int) -> Connection[Any, Any]:
    os.set_blocking(descriptor, True)  # gevent and socket.setdefaulttimeout() turn it off
    return Connection(descriptor)


# The child


def _run_spawned_child(
    queue: QueueHandle,
    handler: Handler,
    queue_options: dict[tuple[str, str], Any],
    selected: tenants.Tenants,
    *descriptors: int,
) -> None:
    application.import_projects_app()
    options_in_code.update(queue_options)
    nothing_inherited = ParentResources(listeners=(), threads={}, connections={})
    with tenants.activated(selected):
        _run_child(queue, handler, nothing_inherited, *descriptors)


def _run_child(
    queue: QueueHandle, handler: Handler, parent: ParentResources, *descriptors: int
) -> None:
    descriptor, dump, memory = descriptors
    channel = _connection(descriptor)
    # The parent notices a crash by the end of the channel, which no fork may therefore keep open.
    runtime.register(after_fork=channel.close)
    faulthandler.enable(dump, all_threads=False)
    faulthandler.register(DUMP_SIGNAL, dump, all_threads=False)
    signal_actions.reset_in_children([DUMP_SIGNAL])
    runtime.register(after_fork=faulthandler.disable)
    with exit_handlers.run_afterwards():
        # The parent logs the warnings, because this process's logging may need a missing thread.
        warnings = set_up_child(parent, queue=queue.name)
        channel.send(("ready", warnings, resident_kib()))
        _serve(queue, handler, channel, SharedSlots(memory))
    flush_output()  # the parent kills this process as soon as the channel closes


def _serve(
    queue: QueueHandle, handler: Handler, channel: Connection[Any, Any], slots: SharedSlots
) -> None:
    runner = AttemptRunner(handler)

    def restart_timeout(extra_s: float) -> None:
        channel.send(("restart timeout", attempt.timeout_s, extra_s))

    def interrupt(*_: object) -> None:
        if (error := slots.interruption.read()) is not None:
            _interrupt_handler(attempt, error)

    def settle(outcome: Settlement) -> None:
        # On RabbitMQ, only the process that reserved a message can settle it.
        channel.send(("settle", outcome))
        if (error := channel.recv()) is not None:
            raise error

    if handler.is_interruptible:
        signal.signal(INTERRUPT_SIGNAL, interrupt)
        signal_actions.reset_in_children([INTERRUPT_SIGNAL])
    with suppress(EOFError, ConnectionError):
        while True:
            while not channel.poll(KEEP_S):
                runner.check_connections()
            if (request := channel.recv()) is None:
                break
            message, trusted_until, attachment, outage, timeout_s, measures_memory = request
            attempt = HandlerAttempt(Delivery(queue, message, trusted_until=trusted_until))
            attempt.attachment = attachment
            attempt.outage = outage
            attempt.timeout_s = timeout_s
            attempt.share(report=slots.report.write, is_uncommitted=slots.is_uncommitted.write)
            attempt.progress.settle_through(settle)
            attempt.use_timer(restart_timeout)
            runner.check_connections()
            outcome = runner.run(attempt)
            flush_output()
            state = (attempt.attachment, attempt.outage, attempt.ending)
            memory_kib = resident_kib() if measures_memory else 0
            channel.send(("done", outcome, *state, memory_kib))
    runner.close()


def _interrupt_handler(attempt: HandlerAttempt, error: Exception) -> None:
    """Cancel the handler, or raise `error` in it. This runs in a signal handler."""
    attempt.interruption.request(error)
    if attempt.interruption.is_in_sync_call:
        for connection in connections.all(initialized_only=True):
            cancel_running_statement(connection)  # it would block the queries of the cleanup
        attempt.interruption.raise_error()
