"""Circuit breakers for failing participants, kept per process.

Each counter and queue in a transaction counts as its own participant. Those in one store also share
a breaker for the store. The store's breaker opens when several different participants fail in a
row, but not when one participant fails repeatedly.

Breakers are per process because one process may reach a server that another cannot. An operator's
"retry all" stores a timestamp in the coordinator's database. Before a process rejects a call, it
checks (at most once a second) whether that timestamp is newer than the failures.
"""

from __future__ import annotations

import random
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from coordination import conf, runtime
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, Statement, StatementError
from coordination.exceptions import UnknownParticipant
from coordination.kernel.circuit_breaker import Breaker, BreakerEvent, BreakerState, step
from coordination.runtime import clock
from coordination.transactions.core.types import BranchWork, Mode
from coordination.transactions.errors import (
    BranchBusy,
    InDoubt,
    RetryLater,
    ServiceNotReady,
    StepFailed,
    StoreUnresponsive,
)
from coordination.transactions.participants.registry import find

RESETS = "breakers"
RESET_POLL_MS = 1_000
TRACKED_MAX = 1_000
"""The maximum number of failing participants that a process tracks.

This limits memory: each counter is its own participant, and any of a million counters may fail once
and never be used again.
"""
RESET_AGE = """
SELECT (extract(epoch FROM clock_timestamp() - updated_at) * 1000)::bigint
FROM concord_cursor WHERE name = %s"""
RESET = """
INSERT INTO concord_cursor AS c (name, seq, epoch) VALUES (%s, 1, '')
ON CONFLICT (name) DO UPDATE SET seq = c.seq + 1, updated_at = clock_timestamp()"""


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenCircuit:
    """An open circuit breaker: why it blocks calls to a participant, and when to retry."""

    name: str
    """The circuit breaker's name: that of a participant, or of a store whose counters and queues
    share one breaker.
    """
    reason: str
    retry_ms: int


class ParticipantBreakers:
    """This process's circuit breakers, which suspend calls to failing participants.

    They are stored by name, and only for participants whose last call failed.
    """

    def __init__(self) -> None:
        self._replace_lock()
        runtime.register(reset=self._replace_lock)
        self._failing: OrderedDict[str, tuple[Breaker, str]] = OrderedDict()
        self._failed_by_store: dict[str, set[str]] = {}
        """For each store, the participants that have failed since the last success there."""
        self._next_reset_poll_ms = -RESET_POLL_MS

    def _replace_lock(self) -> None:
        self._lock = runtime.mutex()

    @property
    def all_closed(self) -> bool:
        """Return whether no participant has failed recently."""
        runtime.check_fork()
        return not self._failing

    def check(self, names: Sequence[str], *, using: str) -> OpenCircuit | None:
        """Return the open circuit breaker among `names`, or None if all of them allow a call.

        If the result is None, the caller must report how the call went, with `record_success` or
        `record_failure`. If it makes no call, it must call `release_probe` instead. `using` is the
        coordinator's database, which is read to see whether an operator has reset the breakers.
        """
        if not any(name in self._failing for name in names):
            return None
        open_circuit = self._check(names)
        if open_circuit is not None and self._was_reset(open_circuit.name, using):
            self.record_success(open_circuit.name)
            return self.check(names, using=using)
        return open_circuit

    def record_failure(self, participant: str, reason: str, *, store: str | None = None) -> None:
        """Record that a participant was unreachable or timed out.

        If the participant is a counter or queue, the failure may also count against its store's
        circuit breaker, whose name is `store`.
        """
        with self._lock:
            self._fail(participant, reason)
            if store is not None and self._implicates_store(participant, store):
                self._fail(store, reason)

    def release_probe(self, *names: str) -> None:
        """Tell the circuit breakers `names` that a call that `check` allowed was not made.

        A half-open breaker allows one trial call at a time, and can now allow the next.
        """
        with self._lock:
            for name in names:
                if name in self._failing:
                    breaker, last_error = self._failing[name]
                    updated, _ = step(breaker, BreakerEvent.SKIPPED, now_ms=_now_ms(), uniform=0)
                    self._failing[name] = (updated, last_error)

    def record_success(self, *names: str) -> None:
        """Record a successful call, which closes the circuit breakers `names`."""
        if any(name in self._failing for name in names):
            with self._lock:
                for name in names:
                    self._failing.pop(name, None)
                    self._failed_by_store.pop(name, None)

    def clear(self) -> None:
        """Close every circuit breaker, so that calls to all participants are allowed again."""
        with self._lock:
            self._failing.clear()
            self._failed_by_store.clear()

    def _fail(self, name: str, reason: str) -> None:
        breaker, _ = self._failing.get(name, (Breaker(), ""))
        uniform = random.random()  # noqa: S311
        updated, _ = step(breaker, BreakerEvent.FAILED, now_ms=_now_ms(), uniform=uniform)
        self._failing[name] = (updated, reason)
        self._failing.move_to_end(name)
        if len(self._failing) > TRACKED_MAX:
            evicted, _ = self._failing.popitem(last=False)
            self._failed_by_store.pop(evicted, None)

    def _implicates_store(self, participant: str, store: str) -> bool:
        """Return whether a participant's failure also counts against its store's circuit breaker.

        While the store's breaker is closed, only the first failure of each participant counts.
        """
        breaker, _ = self._failing.get(store, (Breaker(), ""))
        if breaker.state is not BreakerState.CLOSED:
            return True
        failed = self._failed_by_store.setdefault(store, set())
        is_new = participant not in failed
        failed.add(participant)
        return is_new

    def _check(self, names: Sequence[str]) -> OpenCircuit | None:
        now_ms, passing = _now_ms(), dict[str, tuple[Breaker, str]]()
        with self._lock:
            for name in names:
                if name not in self._failing or name in passing:
                    continue
                breaker, last_error = self._failing[name]
                updated, passes = step(breaker, BreakerEvent.REQUESTED, now_ms=now_ms, uniform=0)
                if not passes:
                    # None of them will be tried, so none may be marked as probing.
                    return _open_circuit(name, breaker, last_error, now_ms)
                passing[name] = (updated, last_error)
            self._failing.update(passing)
        return None

    def _was_reset(self, name: str, using: str) -> bool:
        """Return whether an operator reset all breakers since calls to `name` began to fail.

        If this process has already cleared the breaker's failures, return True without a query.
        Otherwise query the coordinator's database, at most once per `RESET_POLL_MS`. Return False
        if it is too soon for another query.
        """
        now_ms = _now_ms()
        with self._lock:
            known = self._failing.get(name)
            if known is None or now_ms < self._next_reset_poll_ms:
                return known is None
            self._next_reset_poll_ms = now_ms + RESET_POLL_MS
        # Compare two durations, so that the clocks do not have to agree.
        reset_ms = _reset_age_ms(using)
        return reset_ms is not None and reset_ms < now_ms - known[0].since_ms


def check(*works: BranchWork) -> OpenCircuit | None:
    """Return the open circuit breaker that blocks these branches, or None if they may run.

    If the result is None, run each branch inside `with track(work)`, so that its breaker learns the
    result.
    """
    if _process_breakers.all_closed:
        return None
    names = [name for work in works for name in breaker_names(work)]
    return _process_breakers.check(names, using=conf.current().transactions.using)


@contextmanager
def track(work: BranchWork) -> Iterator[None]:
    """Update the circuit breaker of the branch's participant from how the `with` block ends.

    An unreachable or unresponsive participant counts as a failure. A participant that responds
    counts as a success, even if it responds with an error.
    """
    try:
        yield
    except StepFailed, ServiceNotReady:
        record_success(work)
        raise
    except (InDoubt, RetryLater, StoreUnresponsive, *UNREACHABLE) as error:
        _process_breakers.record_failure(_name(work), str(error), store=_store_breaker_name(work))
        raise
    except UnknownParticipant:
        release_probe(work)
        raise
    except BranchBusy, StatementError:
        record_success(work)
        raise
    record_success(work)


def release_probe(work: BranchWork) -> None:
    """Tell a branch's circuit breakers that the branch was not run, although `check` allowed it.

    A half-open breaker allows one trial call at a time, and can now allow the next.
    """
    if not _process_breakers.all_closed:
        _process_breakers.release_probe(*breaker_names(work))


def record_success(work: BranchWork) -> None:
    """Close the circuit breakers of a branch whose participant has responded."""
    if not _process_breakers.all_closed:
        _process_breakers.record_success(*breaker_names(work))


def clear() -> None:
    """Close every circuit breaker of this process, so that all participants can be called."""
    _process_breakers.clear()


def reset_all(using: str) -> None:
    """Close the circuit breakers of every process, so that failing participants are tried again.

    The reset is saved in the database `using`, where other processes read it. Raises the errors of
    `database.run`.
    """
    database.run(using, Statement(RESET, (RESETS,)))
    clear()


def breaker_names(work: BranchWork) -> tuple[str, ...]:
    """Return the names of the circuit breakers that can block a transaction branch.

    These are its participant's breaker and, for a counter or queue, the breaker of its store.
    """
    shared = _store_breaker_name(work)
    return (_name(work),) if shared is None else (_name(work), shared)


def _name(work: BranchWork) -> str:
    # A branch that is finished without a known participant depends only on its database.
    return work.participant or f"database {work.using}"


def _store_breaker_name(work: BranchWork) -> str | None:
    """Return the breaker name of a counter's or queue's store, or None for other participants."""
    known = find(work.participant)
    if known is None or known.route is None or work.decryption_error:
        return None
    # An XA branch can be finished without its arguments, so use its database.
    return f"database {work.using}" if work.mode is Mode.XA else f"store {work.args['store']}"


def _reset_age_ms(using: str) -> int | None:
    try:
        rows = database.rows(using, RESET_AGE, (RESETS,))
    except (StatementError, *UNREACHABLE):
        return None
    return rows[0][0] if rows else None


def _open_circuit(name: str, breaker: Breaker, last_error: str, now_ms: int) -> OpenCircuit:
    retry_ms = max(0, breaker.until_ms - now_ms)
    since_s, retry_s = (now_ms - breaker.since_ms) / 1000, retry_ms / 1000
    probing = "a trial call is in progress" if breaker.state is BreakerState.PROBING else ""
    when = probing or f"it will be tried again in {retry_s:.0f} s"
    reason = f"{name} has been unavailable for {since_s:.0f} s ({last_error[:200]}); {when}"
    return OpenCircuit(name=name, reason=reason, retry_ms=retry_ms)


def _now_ms() -> int:
    return int(clock.monotonic() * 1000)


_process_breakers = ParticipantBreakers()
