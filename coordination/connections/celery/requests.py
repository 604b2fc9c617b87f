"""What a Celery worker's main process needs to hold a request back, follow it, or return it."""

import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from celery.exceptions import TimeLimitExceeded, WorkerLostError
from celery.worker import state
from kombu.transport import virtual

from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import patches as celery_patches

_PROCESS_EXITS: Final = (WorkerLostError, SystemExit, KeyboardInterrupt)
_TAG_SEPARATOR: Final = "#concord"
"""Separates a consumer's first tag from the number of its replacement."""


@dataclass(slots=True)
class PoolOutcome:
    """What the pool has said about a request, beyond the task's own result."""

    error: str = ""
    """The class of the error with which the pool has cut the task off, if Celery reports it."""
    is_process_lost: bool = False
    is_requeued: bool = False


class LoopWakeup:
    """Lets any thread make a worker's event loop call a function. Only kombu 5.7 could do that."""

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        self._hub: Any = None

    def register(self, hub: Any) -> None:
        """Join the loop, which drops its readers whenever it loses the broker."""
        hub.add_reader(self._reader.fileno(), self._on_readable)
        self._hub = hub

    def set(self) -> None:
        """Have the function called soon."""
        with suppress(OSError):  # a full buffer wakes the loop too
            self._writer.send(b".")

    def close(self) -> None:
        """Leave the loop."""
        if self._hub is not None and self._reader.fileno() in self._hub.readers:
            self._hub.remove_reader(self._reader.fileno())
        self._reader.close()
        self._writer.close()

    def _on_readable(self) -> None:
        with suppress(OSError):
            self._reader.recv(4_096)
        self._callback()


def is_fed_by_blocking_calls(consumer: Any) -> bool:
    """Return whether a consumer waits for its pool, instead of prefetching on an event loop."""
    return consumer.hub is None or type(consumer.pool).__module__ == "celery.concurrency.solo"


def pool_size(consumer: Any) -> int:
    """Return how many tasks a pool can run at once, without processes that start or retire."""
    pool, inner = consumer.pool, consumer.pool._pool
    if pool.is_green:  # before 5.7, gevent's `num_processes` counts only the busy greenlets
        return int(getattr(inner, "size", pool.limit))
    if (ready := getattr(inner, "_fileno_to_inq", None)) is None:
        return max(1, int(pool.num_processes or 0))
    if not (limit := inner._maxtasksperchild):
        return len(ready)
    counters = (inner._on_ready_counters.get(process.pid) for process in list(ready.values()))
    return sum(counter is None or counter.get_obj().value < limit for counter in counters)


def has_started(request: Any) -> bool:
    """Return whether the pool has accepted a request."""
    return request.time_start is not None


def has_lost_its_process(request: Any) -> bool:
    """Return whether the prefork pool has noticed the death of a request's process."""
    job = request._apply_result and request._apply_result()
    return bool(getattr(job, "_worker_lost", None))


def is_forgotten(consumer: Any, request: Any) -> bool:
    """Return whether prefork will never report on a request, as after a reconnect before 5.7."""
    jobs = getattr(consumer.pool._pool, "_cache", None)
    job = request._apply_result and request._apply_result()
    return jobs is not None and (job is None or job._job not in jobs)


def has_live_process(consumer: Any, request: Any) -> bool:
    """Return whether the prefork pool still has the process that has accepted a request."""
    return any(process.pid == request.worker_pid for process in consumer.pool._pool._pool)


def follow(request: Any, on_outcome: Callable[[PoolOutcome], None], *, acks: bool) -> None:
    """Call `on_outcome` once, after Celery has dealt with the end of a request in the pool.

    With `acks`, the message is acknowledged at the start, even if its task has `acks_late`.
    """
    follower = _RequestFollower(request, on_outcome)
    wrappers: dict[str, Callable[..., Any]] = {
        "execute_using_pool": follower.execute,
        "on_success": follower.succeed,
        "on_failure": follower.fail,
        "on_timeout": follower.time_out,
        "reject": follower.reject,
    }
    if acks:
        wrappers["on_accepted"] = follower.accept
    follower.unwrap = celery_patches.wrap_request_methods(request, wrappers)


class _RequestFollower:
    def __init__(self, request: Any, on_outcome: Callable[[PoolOutcome], None]) -> None:
        self._request = request
        self._unfinished = [on_outcome]
        self._outcome = PoolOutcome()
        self.unwrap: Callable[[], None] = lambda: None

    def execute(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        try:
            job = method(*args, **kwargs)
        except BaseException:  # as for a task that was revoked at the last moment
            self._finish()
            raise
        # A thread or greenlet calls no callback if the tracer itself raises an exception.
        if hasattr(job, "f"):
            job.f.add_done_callback(self._finish)
        elif hasattr(job, "link"):
            job.link(self._finish)
        return job

    def accept(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        self._request.acknowledge()
        method(*args, **kwargs)

    def succeed(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        try:
            return method(*args, **kwargs)
        finally:
            self._finish()

    def fail(self, method: Callable[..., Any], exc_info: Any, *args: Any, **kwargs: Any) -> Any:
        error = exc_info.exception
        if type(error).__name__ == "ExceptionWithTraceback":
            error = error.exc
        if not kwargs.get("return_ok"):
            self._outcome.error = type(error).__name__[:255]
            self._outcome.is_process_lost = isinstance(error, _PROCESS_EXITS)
        return self.succeed(method, exc_info, *args, **kwargs)

    def time_out(self, method: Callable[..., Any], soft: bool, timeout: float) -> Any:
        if soft:
            return method(soft, timeout)
        self._outcome.error = TimeLimitExceeded.__name__
        return self.succeed(method, soft, timeout)

    def reject(self, method: Callable[..., Any], requeue: bool = False) -> Any:
        self._outcome.is_requeued = requeue
        return method(requeue=requeue)

    def _finish(self, _job: object = None) -> None:
        try:
            on_outcome = self._unfinished.pop()
        except IndexError:
            return
        self.unwrap()
        request = self._request
        is_cold_shutdown = celery_compat.is_terminating()
        if request._already_cancelled or request._already_revoked or is_cold_shutdown:
            self._outcome.error = ""
        on_outcome(self._outcome)


def forget(request: Any) -> None:
    """Remove a request that will not start from the worker's lists, but no other with its id."""
    state.reserved_requests.discard(request)
    by_id: dict[str, Any] = state.requests
    if by_id.get(request.id) == request:
        del by_id[request.id]


def possible_queues(consumer: Any, request: Any, *, paused: Iterable[Any]) -> list[Any]:
    """Return the queue from which a request has come, if the worker still consumes from it.

    Only RabbitMQ names it. On another broker, all queues qualify if the route fits none.
    """
    route, consumed = request.message.delivery_info, consumer.task_consumer
    if tag := route.get("consumer_tag"):
        first_tags = {name: _first_tag(active) for name, active in consumed._active_tags.items()}
        return [queue for queue in consumed.queues if first_tags.get(queue.name) == _first_tag(tag)]
    known = [*consumed.queues, *paused]
    names = {q.name for q in known if _receives(q, route.get("exchange"), route.get("routing_key"))}
    return [queue for queue in consumed.queues if not names or queue.name in names]


def _first_tag(tag: str) -> str:
    return tag.partition(_TAG_SEPARATOR)[0]


def _receives(queue: Any, exchange: str | None, key: str | None) -> bool:
    if not exchange:
        return bool(queue.name == key)
    return any(
        getattr(binding.exchange, "name", None) == exchange
        and (binding.routing_key == key or binding.exchange.type != "direct")
        for binding in (queue, *queue.bindings)
    )


def prefetch_one_more(consumer: Any) -> bool:
    """Raise a worker's prefetch count. Return False if it is unlimited or at its maximum."""
    before = consumer.qos.value
    return bool(consumer.qos.increment_eventually() > before)


def subscribe(consumer: Any, queue: Any) -> None:
    """Make a worker consume from a queue."""
    with _own_prefetch_count(consumer):
        consumer.task_consumer.add_queue(queue)
        consumer.task_consumer.consume()


def resubscribe(consumer: Any, queue: Any) -> None:
    """Replace a queue's RabbitMQ consumer, so that kept messages no longer fill its prefetch."""
    consumed = consumer.task_consumer
    with _own_prefetch_count(consumer):
        if (old_tag := celery_patches.detach_consumer_tag(consumed, queue.name)) is None:
            return
        first_tag, _, number = old_tag.partition(_TAG_SEPARATOR)
        new_tag = f"{first_tag}{_TAG_SEPARATOR}{int(number or 0) + 1}"
        # In this order, because an `auto_delete` queue ends with its last consumer.
        consumed._basic_consume(queue, new_tag, no_ack=consumed.no_ack, nowait=False)
        consumed.channel.basic_cancel(old_tag)


@contextmanager
def _own_prefetch_count(consumer: Any) -> Iterator[None]:
    """Suspend a raised count. Without global prefetch, a new consumer would have it for good."""
    consumer.qos.set(consumer.initial_prefetch_count)
    yield
    consumer.qos.update()


def is_return_counted(request: Any) -> bool:
    """Return whether RabbitMQ has counted a return of the message towards a delivery limit."""
    return bool((request.message.headers or {}).get("x-delivery-count"))


def awaits_redis_poll(consumer: Any) -> bool:
    """Return whether a worker's event loop waits for a BRPOP. It runs callbacks before the next."""
    return consumer.hub is not None and bool(
        getattr(consumer.task_consumer.channel, "_in_poll", None)
    )


def return_to_front(request: Any) -> None:
    """Put a request's message back at the head of its queue. Redis's own requeue uses the tail."""
    message = request.message
    if not getattr(message.channel, "ack_emulation", False):
        request.reject(requeue=True)
        return
    qos = message.channel.qos
    qos.restore_by_tag(message.delivery_tag)
    virtual.QoS.ack(qos, message.delivery_tag)  # only here: another worker may have it already
    request.acknowledged = True
