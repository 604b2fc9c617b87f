"""A consumer's worker threads. Each takes messages from the buffer and runs their attempts."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from typing import Final

from coordination.connections.django_db.lifecycle import KEEP_S
from coordination.connections.thread_pools import bind_worker
from coordination.exceptions import CoordinationError, HandlerTimeout
from coordination.queues.client.activity import RunningAttempt, WorkerPool, activity
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.consumer_options import ConsumerOptions
from coordination.queues.client.execution.attempt_runner import AttemptRunner, abort
from coordination.queues.client.execution.process_pool import ChildRunner, ChildStarter, PoolBroken
from coordination.queues.client.execution.settler import MessageSettler
from coordination.queues.client.execution.stall_tracker import OverrunningThread
from coordination.queues.client.execution.watchdog import HandlerWatchdog
from coordination.queues.client.handlers import Handler
from coordination.queues.client.outage_memory import OutageMemory
from coordination.queues.client.postponement import hold_back_after
from coordination.queues.client.prefetch_buffer import PrefetchBuffer
from coordination.queues.core.attempt_pace import AttemptPace
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import Declaration, SettleAction, Settlement
from coordination.runtime import clock

logger = logging.getLogger(__name__)

STUCK_THREADS_MAX: Final = 16
"""How many more threads than `concurrency` may be stuck in handlers that have timed out."""
JOIN_S: Final = 0.1

RunAttempt = Callable[[], Settlement | None]


class _Replaced(Exception):
    """The attempt has timed out, and another thread has taken this one's place."""


class _AbandonableThread(threading.Thread):
    """A daemon thread, which does not pass that property on to the threads that a task starts."""

    _has_started = False

    def run(self) -> None:
        self._has_started = True
        super().run()

    @property
    def daemon(self) -> bool:  # type: ignore[override]
        return not (self._has_started and threading.current_thread() is self)


class Workers:
    """Keeps `concurrency` threads working, and replaces one whose handler has timed out."""

    declared: Declaration
    """The queue's options when the last batch was reserved."""

    def __init__(
        self,
        handler: Handler,
        options: ConsumerOptions,
        server: ChildStarter | None,
        buffer: PrefetchBuffer[HandlerAttempt],
        settler: MessageSettler,
    ) -> None:
        """With a `server`, the handlers run in its child processes."""
        self._handler, self._options, self._server = handler, options, server
        self._buffer, self._settler = buffer, settler
        self._threads: set[threading.Thread] = set()
        self._stuck: list[OverrunningThread] = []
        self._pool = WorkerPool(threads=options.workers, has_timeout=options.timeout is not None)
        self._outages = OutageMemory()
        self._numbers = count()
        self._watchdog = None
        if server is None and (options.timeout is not None or handler.is_interruptible):
            self._watchdog = HandlerWatchdog(self._replace)
        self.failure: CoordinationError | None = None
        """Why the consumer cannot go on."""

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the threads during the block, which must close the buffer. Then wait for them."""
        with ExitStack() as stack:
            if self._watchdog is not None:
                stack.enter_context(self._watchdog.running())
            stack.callback(self._settler.stalls.record_overruns, ())
            stack.callback(self._join)
            stack.callback(self._buffer.close)  # in case a thread cannot be started
            for _ in range(self._options.workers):
                self._start()
            yield

    def report_overruns(self) -> None:
        """Update what health knows about the threads that have outlived their timeout."""
        self._settler.stalls.record_overruns(self._stuck)

    def send_acks(self) -> None:
        """Ack the messages whose handlers have finished."""
        with self._buffer.sending_acks() as finished:
            self._settler.ack(finished)

    def _start(self, timed_out: tuple[HandlerAttempt, RunAttempt] | None = None) -> None:
        # Use plain threads: a child process forked in an executor's thread exits with a failure
        # status.
        # Without a timeout on the queue, the process's exit waits for the threads of a task.
        has_own_timeouts_only = self._watchdog is not None and self._options.timeout is None
        kind = _AbandonableThread if has_own_timeouts_only else threading.Thread
        thread = kind(
            target=bind_worker(partial(self._serve, timed_out)),
            name=f"concord-consumer-{next(self._numbers)}",
            daemon=True if self._watchdog else None,  # a stuck one must not block the exit
        )
        thread.start()
        self._threads.add(thread)

    def _join(self) -> None:
        while alive := [each for each in self._threads.copy() if each.is_alive()]:
            alive[0].join(JOIN_S)

    def _replace(
        self, thread: threading.Thread, attempt: HandlerAttempt, error: HandlerTimeout
    ) -> None:
        self._start((attempt, partial(self._abort, attempt, error)))
        self._threads.discard(thread)
        queue = attempt.delivery.queue
        newest = OverrunningThread(thread, self._handler.label(attempt.delivery), clock.monotonic())
        self._stuck = [stuck for stuck in (*self._stuck, newest) if stuck.thread.is_alive()]
        if len(self._stuck) > self._options.workers + STUCK_THREADS_MAX:
            self.failure = HandlerTimeout(
                f"{queue}: {len(self._stuck)} handlers have timed out and still run, and "
                "only a restart frees their threads. Give their calls a time limit, or use "
                'pool="processes".',
                name=queue.name,
            )

    def _abort(self, attempt: HandlerAttempt, error: HandlerTimeout) -> Settlement | None:
        outcome = abort(self._handler, attempt, error)
        hold_back_after(attempt, error, atomic=self._handler.atomic)
        return outcome

    def _serve(self, timed_out: tuple[HandlerAttempt, RunAttempt] | None) -> None:
        runner = AttemptRunner(self._handler)
        if self._server is not None:
            runner = ChildRunner(self._handler, self._server, self._options.child_limits)
        try:
            if timed_out is not None:
                self._work_through(runner, self._conclude(runner, *timed_out, is_timed=False))
            while not self._buffer.is_closed():
                attempt = self._buffer.wait_for_message(KEEP_S)
                runner.check_connections()
                if attempt is not None:
                    self._work_through(runner, attempt)
        except _Replaced:
            pass
        finally:
            runner.close()

    def _work_through(self, runner: AttemptRunner, attempt: HandlerAttempt | None) -> None:
        """Handle messages until the buffer has no next one, then send the acks."""
        run = runner.run if self._watchdog is None else partial(self._run_timed, runner)
        while attempt is not None:
            attempt = self._conclude(runner, attempt, partial(run, attempt))
        self._buffer.wait_for_batch()
        self._buffer.send_acks_in_turn(self.send_acks)
        if runner.is_spent and not self._buffer.is_closed():
            runner.refresh()  # while this worker counts as busy, no message is reserved for it
        self._buffer.mark_idle()

    def _run_timed(self, runner: AttemptRunner, attempt: HandlerAttempt) -> Settlement | None:
        assert self._watchdog is not None
        self._watchdog.begin(attempt)
        try:
            return runner.run(attempt)
        finally:
            if not self._watchdog.end(attempt):
                raise _Replaced

    def _conclude(
        self,
        runner: AttemptRunner,
        attempt: HandlerAttempt,
        run: RunAttempt,
        *,
        is_timed: bool = True,
    ) -> HandlerAttempt | None:
        """Settle a message as `run` decides. Return this worker's next message, if any."""
        delivery = attempt.delivery
        is_last = is_last_attempt(self.declared, delivery.attempts)
        started = clock.monotonic()
        attempt.pace = AttemptPace(started)
        activity.running[delivery] = RunningAttempt(self._handler, attempt, started, self._pool)
        if is_timed:
            attempt.timeout_s = self._options.timeout
            self._outages.recall(attempt, self._handler)
            if delivery.suspect:
                activity.record_expired_lease(self._handler, delivery)
        try:
            outcome = run()
        except _Replaced:
            raise
        except PoolBroken as error:
            self.failure, outcome = error, Settlement(delivery.receipt, SettleAction.RELEASE)
        except Exception:
            logger.exception(
                "%r could not be acked or nacked and will be delivered again", delivery
            )
            outcome = None
        ended = clock.monotonic()
        attempt.run_s = ended - started
        attempt.pause_s = attempt.pace.longest_pause_until(ended)
        self._outages.remember(attempt, self._handler, outcome)
        waits = outcome is not None and outcome.action is SettleAction.ACK and not is_last
        if outcome is None:
            self._settler.drop([attempt])
        elif not waits:
            self._settler.settle([attempt], [outcome])
        activity.running.pop(delivery, None)
        return self._buffer.finish(
            attempt,
            needs_ack=waits,
            # Last attempts are never prefetched, so a run of them must not raise the prefetch.
            handler_s=clock.monotonic() - started if is_timed and not is_last else None,
            takes_next=not runner.is_spent,
        )
