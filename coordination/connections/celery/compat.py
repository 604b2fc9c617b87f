"""The differences between Celery 5.5, 5.6 and 5.7, and between their versions of kombu.

Celery 5.6 also runs on kombu 5.7, so one library's version says nothing about the other's.
"""

import inspect
import logging
import select
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from traceback import walk_stack
from typing import Any, Final

import celery
from celery.canvas import _chain
from celery.utils.collections import ConfigurationView

from coordination.connections.celery import patches as celery_patches
from coordination.runtime import clock

logger = logging.getLogger(__name__)

_COPY_TRIES: Final = 10
_BEFORE_5_7: Final = celery.__version__.startswith(("5.5.", "5.6."))
CONSUMES_CREATED_QUEUES: Final = _BEFORE_5_7
"""Whether a worker without `--queues`, once it reconnects, consumes each queue that it sent to."""
SCHEDULES_BY_WALL_CLOCK: Final = _BEFORE_5_7
"""Whether beat miscalculates the next run across a daylight saving change."""


def is_set(app: Any, key: str) -> bool:
    """Return whether the project has set a Celery setting, under any of its names.

    Before 5.7, `value_set_for` overlooks old names and those with a namespace such as `CELERY_`.
    """
    conf, unset = app.conf.finalize(), object()
    without_defaults: Any = ConfigurationView({}, conf.maps[:-1], conf._keys, conf.prefix)
    return without_defaults.get(key, unset) is not unset


def eager_chain_steps(task_id: str) -> list[int]:
    """Return the index of the running step in each eager chain that has this id, innermost first.

    Such a chain gives its id to every step, and only its stack frame tells the steps apart.
    """
    indexes = []
    for frame, _ in walk_stack(inspect.currentframe()):
        if frame.f_code is not _chain.apply.__code__:
            continue
        variables = frame.f_locals
        options = {**variables["self"].options, **variables["options"]}
        if options.get("task_id") == task_id:
            indexes.append(_count_results(variables["last"]))
    return indexes


def _count_results(result: Any) -> int:
    count = 0
    while result is not None:
        count += 1
        result = result.parent
    return count


def override(app: Any, key: str, value: object) -> None:
    """Replace a Celery setting, even if the project has set it.

    Celery 5.5 prefers the name with a namespace such as `CELERY_` to any later change without it.
    """
    app.conf[key] = value
    if app.conf[key] is not value:
        app.conf[f"{app.namespace}_{key}".upper()] = value


def call_repeatedly(consumer: Any, interval_s: float, function: Callable[[], object]) -> None:
    """Call `function` now, at each interval, and when a ready worker has reconnected to its broker.

    Before 5.7, a worker drops all its timers when it loses the broker, and no signal reports that.
    """

    def start() -> Any:
        function()
        return consumer.timer.call_repeatedly(interval_s, function)

    timer = start()

    def restart() -> None:
        nonlocal timer
        timer.cancel()
        timer = start()

    celery_patches.after_each_reconnect(consumer, restart)


def held_requests(consumer: Any) -> list[Any]:
    """Return the due requests that a worker has prefetched, holds for a rate limit, or runs."""
    from celery.worker import state

    buckets = _copy(consumer.concord_buckets)
    limited = [request for bucket in buckets for request, _ in _copy(bucket.contents)]
    return [*limited, *{*_copy(state.reserved_requests), *_copy(state.active_requests)}]


def active_requests() -> list[Any]:
    """Return the requests that a worker is running."""
    from celery.worker import state

    return _copy(state.active_requests)


def consumed_queues(consumer: Any) -> list[str]:
    """Return a worker's queues. Before 5.7, `consume_from` also has those that it has sent to."""
    return [queue.name for queue in _copy(getattr(consumer.task_consumer, "queues", ()))]


def poll_delay_s(consumer: Any) -> float:
    """Return for how long the reply to a worker's BRPOP is overdue, or 0."""
    channel: Any = getattr(consumer.task_consumer, "channel", None)
    sent_at: float | None = getattr(channel, "_brpop_sent_at", None)
    timeout_s: float = getattr(channel, "brpop_timeout", 1)
    if sent_at is None or not timeout_s or not getattr(channel, "_in_poll", None):
        return 0.0
    return max(0.0, clock.monotonic() - sent_at - timeout_s)


def prefetch_count(consumer: Any) -> int:
    """Return how many unacknowledged messages a worker may have, or 0 if there is no limit."""
    return int(getattr(consumer.qos, "value", None) or consumer.initial_prefetch_count or 0)


def revoked_ids() -> set[str]:
    """Return the ids of the tasks that this worker knows to be revoked."""
    from celery.worker import state

    return {str(id_) for id_ in _copy(state.revoked)}


def forget_revoked(task_id: str) -> None:
    """Remove an id from `revoked_ids`."""
    from celery.worker import state

    state.revoked.discard(task_id)


def is_shutting_down() -> bool:
    """Return whether this worker has been told to stop."""
    from celery.worker import state

    # These hold an exit status, which is 0 after SIGTERM.
    flags: tuple[object, ...] = state.should_stop, state.should_terminate
    return any(flag is not None and flag is not False for flag in flags)


def is_terminating() -> bool:
    """Return whether this worker is in a cold shutdown."""
    from celery.worker import state

    return bool(state.should_terminate)


def _copy(items: Iterable[Any]) -> list[Any]:
    """List a collection that the worker's own thread may be changing."""
    for _ in range(_COPY_TRIES - 1):
        with suppress(RuntimeError):
            return list(items)
    return list(items)


def ignored_outcome() -> Any:
    """Return what a tracer returns for a task that raises `Ignore`, which is only acknowledged."""
    from celery.app import trace
    from celery.exceptions import Ignore

    module: Any = trace
    try:
        raise Ignore
    except Ignore as ignore:
        info = module.TraceInfo(module.IGNORED, ignore)
        return module.trace_ok_t(module.ExceptionInfo(internal=True), info, 0.0, None)


def read_outcome(outcome: Any) -> tuple[str, BaseException | None]:
    """Return the state in which a tracer has left its task, and the exception, if any."""
    info = outcome.info
    return ("SUCCESS", None) if info is None else (info.state, info.retval)


def has_stored_success(request: Any) -> bool:
    """Return whether the task of a dead process counts as successful, which needs Celery 5.7."""
    return bool(getattr(request, "_success_was_stored", bool)())


class RedisPollWatchdog:
    """Makes a worker reconnect if its poll of a Redis broker gets no reply, as kombu 5.7 does."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self._channel: Any = None

    @classmethod
    def start(cls, sender: Any, **_: Any) -> None:
        """Receive the signal `worker_ready`, and watch the worker unless kombu does."""
        if not hasattr(sender.connection.transport.cycle, "maybe_check_brpop_health"):
            call_repeatedly(sender, 1.0, cls(sender).check)

    def check(self) -> None:
        """Shut the poll's socket down if its reply is overdue by the `health_check_interval`."""
        if (channel := getattr(self._consumer.task_consumer, "channel", None)) is None:
            return
        if channel is not self._channel:
            self._channel = channel
            celery_patches.time_poll_requests(channel)
        sock = getattr(channel._in_poll, "_sock", None)
        limits_s = getattr(channel, "brpop_timeout", 1), channel.health_check_interval
        waited_s = clock.monotonic() - channel._brpop_sent_at
        if sock is None or not all(limits_s) or waited_s < sum(limits_s):
            return
        poll = select.poll()
        poll.register(sock, select.POLLIN)
        if not poll.poll(0):  # a busy worker leaves the reply unread
            logger.warning("The Celery broker has not replied for %g s.", sum(limits_s))
            # Celery reads an EOF and reconnects. After `disconnect()`, kombu would stop polling.
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)


def daylight_saving_problem(app: Any) -> str | None:
    """Describe how this Celery would miscalculate the app's periodic tasks, or return None."""
    if not SCHEDULES_BY_WALL_CLOCK:
        return None
    year = (datetime.now(UTC) + timedelta(weeks=week) for week in range(53))
    if len({moment.astimezone(app.timezone).utcoffset() for moment in year}) == 1:
        return None
    return (
        f"Celery {celery.__version__} can repeat or delay periodic tasks when daylight saving "
        f"changes in {app.timezone}. Celery 5.7 does not."
    )
