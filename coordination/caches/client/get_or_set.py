"""`get_or_set` with stampede protection: of all callers that miss a key, only one computes it.

Within a process, the first caller requests a lease from Redis and the others wait for that caller.
Across processes, one gets the lease and the others wait for the notification of its write. A caller
that reads a value shortly before it expires may recompute it early. The longer the computation
takes, the more likely that is (A. Vattani et al., "Optimal probabilistic cache stampede
prevention", 2015).

The logic is a generator of steps, so that sync and async callers share it.
"""

import inspect
import logging
import math
import random
import secrets
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextvars import ContextVar
from functools import partial
from types import MappingProxyType
from typing import Any, NamedTuple

from coordination.caches.client.delete_on_commit import has_pending_deletion
from coordination.caches.client.querysets import evaluate_querysets
from coordination.caches.client.serialization import is_unreadable
from coordination.caches.client.tiers import InFlightComputation, Tiers
from coordination.caches.core.types import LocalCopy
from coordination.caches.stores.redis.compute_leases import LeaseStatus
from coordination.caches.stores.redis.store import ABSENT
from coordination.connections.django_db import snapshots
from coordination.connections.thread_pools import has_sync_caller, run_in_orm_thread
from coordination.exceptions import CoordinationError, DecryptionFailed
from coordination.runtime import clock, deadlines, hand_overs
from coordination.runtime.waits import cleanup_ms
from coordination.runtime.wakeup import Latch
from coordination.security.encryption import for_logging
from coordination.security.failures import FailureSite, capture

logger = logging.getLogger(__name__)

POLL_S = 0.05
"""How often a `get_or_set` caller polls Redis while another process computes the value.

Normally a change notification ends the wait. Polling covers a lost notification.
"""
DURATIONS_MAX = 50_000

_own_leases: ContextVar[Mapping[tuple[str, bytes], str]] = ContextVar(
    "get_or_set leases", default=MappingProxyType({})
)
"""The lease token of each computation that the current code is part of, by cache and key."""


class RedisCall(NamedTuple):
    """A step that the `get_or_set` generator yields to have a blocking Redis call executed."""

    call: Callable[[], Any]


class CleanupCall(NamedTuple):
    """Like `RedisCall`, but the call is executed even if the caller's task is cancelled again."""

    call: Callable[[], Any]


class TransactionCall(NamedTuple):
    """A step that the `get_or_set` generator yields to inspect the caller's open transactions.

    Its result is None if the caller cannot have any.
    """

    call: Callable[[], Any]


class WaitFor(NamedTuple):
    """A step that the `get_or_set` generator yields to wait up to `seconds` for `done`."""

    done: Latch
    seconds: float


class ComputeValue(NamedTuple):
    """A step that the `get_or_set` generator yields to have the caller's `default` function
    called.
    """


GetOrSetSteps = Generator[
    RedisCall | CleanupCall | TransactionCall | WaitFor | ComputeValue, Any, Any
]


class FillRequest(NamedTuple):
    """The arguments of one `get_or_set` call."""

    name: bytes
    display_key: object
    ttl_ms: int | None
    previous: LocalCopy | None = None
    """The unexpired value that is being recomputed early, if any."""


class StoredResult(NamedTuple):
    """A computed value that Redis has accepted, in the form that later reads return."""

    value: Any


class GetOrSet:
    """The logic of `get_or_set` for one cache, shared by sync and async callers.

    It yields each blocking step (call Redis, wait, compute the value) for the caller to execute.
    """

    def __init__(self, tiers: Tiers) -> None:
        self._tiers = tiers
        self._leases = tiers.leases
        snapshots.track_transactions()

    def steps(self, request: FillRequest) -> GetOrSetSteps:
        """Yield the steps that read or compute a value, and return the value."""
        name = request.name
        if has_pending_deletion(self._tiers, name):
            return (yield ComputeValue())
        copy = self._tiers.local_copy(name) or (yield RedisCall(lambda: self._find(name)))
        is_nested = self._own_lease(name) is not None
        if copy is not None and (is_nested or not self._should_recompute_early(name, copy)):
            return self._value_of(copy)
        if copy is None and request.ttl_ms == 0:
            return (yield from self._newer_value_or((yield ComputeValue()), request))
        if is_nested:  # it would wait for itself
            return (yield from self._compute_or_wait(request, InFlightComputation()))
        return (yield from self._handle_miss(request._replace(previous=copy)))

    def _own_lease(self, name: bytes) -> str | None:
        """Return the lease token if the caller is itself part of the key's computation."""
        return _own_leases.get().get((self._tiers.values.channel, name))

    def _find(self, name: bytes) -> LocalCopy | None:
        """Return the cached value, or None on a miss.

        A value that cannot be decrypted or deserialized is deleted and counts as a miss. A
        write-back cache raises the error instead, because deleting the value would lose data.
        """
        try:
            return self._tiers.find(name)
        except Exception as error:
            if not is_unreadable(error) or not self._tiers.values.is_recomputable:
                raise
            logger.warning(
                "The cached value of %r cannot be deserialized; recomputing it",
                name,
                exc_info=error if isinstance(error, DecryptionFailed) else for_logging(error),
            )
            self._tiers.delete_many([name])
            return None

    def _should_recompute_early(self, name: bytes, copy: LocalCopy) -> bool:
        """Decide at random whether to recompute a cached value now, before it expires.

        This prevents a stampede at expiry. The probability rises as the expiry approaches, and with
        the time that this process last took to compute the value.
        """
        duration_s = self._tiers.compute_durations.get(name)
        if duration_s is None:
            return False
        uniform = 1.0 - random.random()  # noqa: S311  not used for security
        return clock.monotonic() - duration_s * math.log(uniform) >= copy.expires

    def _handle_miss(self, request: FillRequest) -> GetOrSetSteps:
        """Yield the steps that handle a cache miss, and return the value.

        Only one caller per process asks Redis for the lease that permits computing the value. The
        process's other callers wait for that caller.
        """
        flights, own_flight = self._tiers.in_flight, InFlightComputation()
        registered = flights.items()
        try:
            while (flight := flights.setdefault(request.name, own_flight)) is not own_flight:
                if (previous := (yield from self._servable_copy(request))) is not None:
                    return self._value_of(previous)
                yield WaitFor(flight.done, self._tiers.options.lease_ms / 1000)
                if flight.error is not None:
                    raise flight.error
                # Read the cache, not the other caller's result: the key may have changed since.
                copy = yield RedisCall(lambda: self._find(request.name))
                if copy is not None:
                    return self._value_of(copy)
                if not flight.done.is_set or not flight.is_stored:
                    return (yield from self._compute_or_wait(request, InFlightComputation()))
            return (yield from self._compute_or_wait(request, own_flight))
        except Exception as error:
            own_flight.error = error
            raise
        finally:
            # Compared as a pair, without a call after which a signal handler could raise.
            if (request.name, own_flight) in registered:
                del flights[request.name]
            own_flight.done.set()

    def _compute_or_wait(self, request: FillRequest, flight: InFlightComputation) -> GetOrSetSteps:
        """Compute the value, or wait for the caller that is already computing it.

        Redis decides which, by granting the key's lease to only one caller at a time.
        """
        name, tiers = request.name, self._tiers
        number = None if request.previous is None else request.previous.number
        while True:
            token = secrets.token_hex(8)
            acquire = partial(
                self._leases.acquire,
                name,
                token=token,
                lease_ms=tiers.options.lease_ms,
                previous=number,
            )
            try:
                lease = yield RedisCall(acquire)
                token = lease.token
                if lease.status in (LeaseStatus.ACQUIRED, LeaseStatus.BYPASS):
                    flight.is_stored = lease.status is LeaseStatus.ACQUIRED
                    return (yield from self._compute(request, token, flight))
            except BaseException as error:
                # Otherwise other callers would wait for a value that is never written.
                if not isinstance(error, GeneratorExit):
                    yield from self._release_lease(name, token, error)
                raise
            if lease.status is LeaseStatus.HELD_BY_OTHER and (own := self._own_lease(name)):
                return (yield from self._compute(request, own, flight))
            if (previous := (yield from self._servable_copy(request))) is not None:
                return self._value_of(previous)
            if lease.status is LeaseStatus.HELD_BY_OTHER:
                notified = tiers.near.change_waiters.setdefault(name, Latch())
                yield WaitFor(notified, min(POLL_S, lease.remaining_ms / 1000))
                tiers.near.change_waiters.pop(name, None)
            copy = yield RedisCall(lambda: self._find(name))
            if copy is not None:
                return self._value_of(copy)

    def _compute(
        self, request: FillRequest, token: str, flight: InFlightComputation
    ) -> GetOrSetSteps:
        name, previous = request.name, request.previous
        started_at = clock.monotonic()
        try:
            value = yield from self._call_default(name, token)
        except Exception as error:
            if previous is None:
                raise
            yield from self._release_lease(name, token)
            # The caller gets the cached value, and so never sees the exception.
            key = name.decode(errors="replace")
            step = f"Early recomputation of {key}"
            site = FailureSite(object="cache", name=self._tiers.name, part=key, step=step)
            yield CleanupCall(partial(capture, error, site, log=logger))
            return self._value_of(previous)
        if len(self._tiers.compute_durations) >= DURATIONS_MAX:
            self._tiers.compute_durations.clear()
        self._tiers.compute_durations[name] = clock.monotonic() - started_at
        if token:
            flight.is_stored = yield from self._has_read_current_rows(name)
            if not flight.is_stored:
                yield from self._release_lease(name, token)
            elif stored := (yield RedisCall(lambda: self._store_result(request, value, token))):
                return stored.value
        return (yield from self._newer_value_or(value, request))

    def _call_default(self, name: bytes, token: str) -> GetOrSetSteps:
        hand_overs.mark()  # the lease is a lock, and the computation may read other values
        outer = _own_leases.get()
        try:
            _own_leases.set({**outer, (self._tiers.values.channel, name): token})
            return (yield ComputeValue())
        finally:
            _own_leases.set(outer)

    def _newer_value_or(self, unstored: Any, request: FillRequest) -> GetOrSetSteps:
        """Return the value that was written during the computation, as Django does, or `unstored`.

        Callers that race to create a value, such as a random token, then agree on it.
        """
        name, previous = request.name, request.previous
        if has_pending_deletion(self._tiers, name):
            return unstored
        hand_overs.mark()  # that write's notification may not have arrived
        copy = yield RedisCall(lambda: self._find(name))
        if copy is None or (previous is not None and copy.number == previous.number):
            return unstored
        return self._value_of(copy)

    def _has_read_current_rows(self, name: bytes) -> GetOrSetSteps:
        """Return whether the caller's transactions saw the rows of the key's latest invalidation.

        The lease detects only later invalidations, but a snapshot can be older than the lease.
        """

        def read_at() -> float | None:
            is_uncommitted = has_pending_deletion(self._tiers, name)
            return -math.inf if is_uncommitted else snapshots.oldest_snapshot()

        since = yield TransactionCall(read_at)
        if since is None:
            return True
        return not (yield RedisCall(lambda: self._leases.may_have_changed(name, since=since)))

    def _store_result(self, request: FillRequest, value: Any, token: str) -> StoredResult | None:
        is_stored = self._tiers.write(
            request.name,
            value,
            ttl_ms=request.ttl_ms,
            display_key=request.display_key,
            only_if=ABSENT if request.previous is None else str(request.previous.number),
            lease=token,
        )
        return StoredResult(self._tiers.codec.as_read(value)) if is_stored else None

    def _release_lease(
        self, name: bytes, token: str, cause: BaseException | None = None
    ) -> GetOrSetSteps:
        """Release the lease, if there is one. `cause` is the exception that ends the call."""

        def release() -> None:
            until = clock.monotonic() + cleanup_ms(cause) / 1000
            deadlines.run(partial(self._leases.release, name, token), until=until)

        try:
            if token:
                yield CleanupCall(partial(deadlines.run_cleanup, release))
        except CoordinationError as error:
            logger.warning(
                "Could not release the get_or_set lease of %r; it will expire: %s", name, error
            )

    def _servable_copy(self, request: FillRequest) -> GetOrSetSteps:
        """Return the key's old value to serve while another caller recomputes it, or None.

        The value may have expired up to SERVE_STALE_FOR ago, but has not been overwritten or
        deleted.
        """
        if request.previous is not None:
            return request.previous
        serve_stale_s = self._tiers.options.serve_stale_ms / 1000
        if not serve_stale_s:
            return None
        find = partial(self._tiers.recently_expired, request.name, within_s=serve_stale_s)
        return (yield RedisCall(find))

    def _value_of(self, copy: LocalCopy) -> Any:
        return self._tiers.codec.value_of(copy)


def run_steps(steps: GetOrSetSteps, default: Callable[[], Any]) -> Any:
    """Run the `get_or_set` steps in the current thread and return the value."""
    send, result = steps.send, None
    while True:
        try:
            # One `try` covers the whole loop, so that the steps also see a signal handler's error.
            while True:
                try:
                    step = send(result)
                except StopIteration as stop:
                    return stop.value
                send = steps.send
                match step:
                    case RedisCall(call) | CleanupCall(call) | TransactionCall(call):
                        result = call()
                    case WaitFor(done, seconds):
                        done.wait(seconds)
                        result = None
                    case ComputeValue():
                        result = default()
        except BaseException as error:
            if inspect.getgeneratorstate(steps) == inspect.GEN_CLOSED:
                raise
            send, result = steps.throw, error


async def arun_steps(
    steps: GetOrSetSteps,
    default: Callable[[], Any],
    run_blocking: Callable[[Callable[[], Any]], Awaitable[Any]],
    run_cleanup: Callable[[Callable[[], Any]], Awaitable[Any]],
) -> Any:
    """Run the `get_or_set` steps in the event loop. The two functions execute the Redis calls."""
    send, result = steps.send, None
    while True:
        try:
            step = send(result)
        except StopIteration as stop:
            return stop.value
        send = steps.send
        try:
            match step:
                case RedisCall(call):
                    result = await run_blocking(call)
                case CleanupCall(call):
                    result = await run_cleanup(call)
                case TransactionCall(call):
                    result = await run_in_orm_thread(call) if has_sync_caller() else None
                case WaitFor(done, seconds):
                    await done.wait_async(seconds)
                    result = None
                case ComputeValue():
                    result = default()
                    if inspect.isawaitable(result):
                        result = await result
                    await evaluate_querysets([result])
        except BaseException as error:  # noqa: BLE001  the steps raise it again
            send, result = steps.throw, error
