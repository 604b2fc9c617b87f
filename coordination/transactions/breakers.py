"""This process's circuit breakers, one for each participant that fails, and their common reset.

Additions and publications name what they change, so each counter is a participant of its own. Those
of one store have a breaker together besides, for when the store is away: it opens when so many of
them have failed one after the other, and not when one fails again and again.

Each process has its own: what one of them cannot reach, another may. A person's "try all again now"
is a time in the coordinator's database; who is about to be refused looks, at most once a second,
whether it is younger than the failures.
"""

from __future__ import annotations

import random
import threading
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from coordination import clock, conf, runtime
from coordination.connections import database
from coordination.connections.database import UNREACHABLE, Statement, StatementRefused
from coordination.exceptions import UnknownParticipant
from coordination.kernel.breaker import Breaker, BreakerState, Sign, step
from coordination.transactions.branches.answer import (
    Busy,
    InDoubt,
    Later,
    NotDone,
    NotYet,
    Unanswered,
)
from coordination.transactions.participants import find
from coordination.transactions.types import Mode, Work

RESETS = "breakers"
LOOK_EVERY_MS = 1_000
KEPT_MAX = 1_000
"""One that is named with what it changes, such as one of a million counters, may fail once and
never be asked again."""
RESET_AGE = """
SELECT (extract(epoch FROM clock_timestamp() - updated_at) * 1000)::bigint
FROM concord_cursor WHERE name = %s"""
RESET = """
INSERT INTO concord_cursor AS c (name, seq, epoch) VALUES (%s, 1, '')
ON CONFLICT (name) DO UPDATE SET seq = c.seq + 1, updated_at = clock_timestamp()"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refused:
    """Why an attempt at a participant is not made, and when one will be."""

    name: str
    """Of the participant, or of the store that it has in common with others."""
    reason: str
    retry_ms: int


class Breakers:
    """Those of one process, by name; only those that have failed last take room."""

    def __init__(self) -> None:
        self._replace_lock()
        runtime.register(reset=self._replace_lock)
        self._failing: OrderedDict[str, tuple[Breaker, str]] = OrderedDict()
        self._blamed: dict[str, set[str]] = {}
        """By store, the participants that have failed since one of them answered."""
        self._look_at_ms = -LOOK_EVERY_MS

    def _replace_lock(self) -> None:
        self._lock = threading.Lock()

    @property
    def all_closed(self) -> bool:
        """Whether nobody has failed lately."""
        runtime.check_fork()
        return not self._failing

    def ask(self, names: Sequence[str], *, using: str) -> Refused | None:
        """None: go on with all of them, and tell of each what came of it.

        `using` is the coordinator's database alias.
        """
        if not any(name in self._failing for name in names):
            return None
        refused = self._ask(names)
        if refused is not None and self._was_reset(refused.name, using):
            self.succeeded(refused.name)
            return self.ask(names, using=using)
        return refused

    def failed(self, participant: str, reason: str, *, at: str | None = None) -> None:
        """It could not be reached, or did not answer in time; `at`: the store it shares."""
        with self._lock:
            self._fail(participant, reason)
            if at is not None and self._speaks_of_all(participant, at):
                self._fail(at, reason)

    def left(self, *names: str) -> None:
        """They were not tried after all."""
        with self._lock:
            for name in names:
                if name in self._failing:
                    breaker, why = self._failing[name]
                    after, _ = step(breaker, Sign.LEFT, now_ms=_now_ms(), uniform=0)
                    self._failing[name] = (after, why)

    def succeeded(self, *names: str) -> None:
        """They answered."""
        if any(name in self._failing for name in names):
            with self._lock:
                for name in names:
                    self._failing.pop(name, None)
                    self._blamed.pop(name, None)

    def clear(self) -> None:
        """Let all pass again."""
        with self._lock:
            self._failing.clear()
            self._blamed.clear()

    def _fail(self, name: str, reason: str) -> None:
        breaker, _ = self._failing.get(name, (Breaker(), ""))
        uniform = random.random()  # noqa: S311
        after, _ = step(breaker, Sign.FAILED, now_ms=_now_ms(), uniform=uniform)
        self._failing[name] = (after, reason)
        self._failing.move_to_end(name)
        if len(self._failing) > KEPT_MAX:
            forgotten, _ = self._failing.popitem(last=False)
            self._blamed.pop(forgotten, None)

    def _speaks_of_all(self, participant: str, store: str) -> bool:
        """Whether its failure says something of the store that is not known of itself."""
        breaker, _ = self._failing.get(store, (Breaker(), ""))
        if breaker.state is not BreakerState.CLOSED:
            return True
        blamed = self._blamed.setdefault(store, set())
        news = participant not in blamed
        blamed.add(participant)
        return news

    def _ask(self, names: Sequence[str]) -> Refused | None:
        now_ms, passing = _now_ms(), dict[str, tuple[Breaker, str]]()
        with self._lock:
            for name in names:
                if name not in self._failing or name in passing:
                    continue
                breaker, why = self._failing[name]
                after, passes = step(breaker, Sign.ASKED, now_ms=now_ms, uniform=0)
                if not passes:
                    # Nobody of them is tried, so none of them may be taken to be under way.
                    return _refused(name, breaker, why, now_ms)
                passing[name] = (after, why)
            self._failing.update(passing)
        return None

    def _was_reset(self, name: str, using: str) -> bool:
        """Whether a person wanted all to be tried again, since it began to fail."""
        now_ms = _now_ms()
        with self._lock:
            known = self._failing.get(name)
            if known is None or now_ms < self._look_at_ms:
                return known is None
            self._look_at_ms = now_ms + LOOK_EVERY_MS
        # Two lengths of time, so that no clock has to agree with another.
        reset_ms = _reset_age_ms(using)
        return reset_ms is not None and reset_ms < now_ms - known[0].since_ms


def asked(*works: Work) -> Refused | None:
    """None: go on, and `watched` tells what comes of it; else why none of them is to be tried."""
    if _process.all_closed:
        return None
    names = [name for work in works for name in names_of(work)]
    return _process.ask(names, using=conf.current().transactions.using)


@contextmanager
def watched(work: Work) -> Iterator[None]:
    """Tell this process's breakers whether the participant answers in this block."""
    try:
        yield
    except (NotDone, NotYet):
        _answered(work)
        raise
    except (InDoubt, Later, Unanswered, *UNREACHABLE) as error:
        _process.failed(_name(work), str(error), at=_shared(work))
        raise
    except UnknownParticipant:
        left(work)
        raise
    except (Busy, StatementRefused):
        _answered(work)
        raise
    _answered(work)


def left(work: Work) -> None:
    """Tell that it was not tried after all."""
    if not _process.all_closed:
        _process.left(*names_of(work))


def _answered(work: Work) -> None:
    if not _process.all_closed:
        _process.succeeded(*names_of(work))


def clear() -> None:
    """Let this process try all again."""
    _process.clear()


def reset_all(using: str) -> None:
    """Let every process try all participants again; raises what `database.run` does."""
    database.run(using, Statement(RESET, (RESETS,)))
    clear()


def names_of(work: Work) -> tuple[str, ...]:
    """Of the breakers that all have to let it pass."""
    shared = _shared(work)
    return (_name(work),) if shared is None else (_name(work), shared)


def _name(work: Work) -> str:
    # What is ended without knowing whose it is depends on its database alone.
    return work.participant or f"database {work.using}"


def _shared(work: Work) -> str | None:
    """The store of a participant that is named with what it changes there; None of others."""
    known = find(work.participant)
    if known is None or known.place is None:
        return None
    # What is prepared in a database may be ended without its arguments being known.
    return f"database {work.using}" if work.mode is Mode.XA else f"store {work.args['store']}"


def _reset_age_ms(using: str) -> int | None:
    try:
        rows = database.run(using, Statement(RESET_AGE, (RESETS,)))[0].rows
    except (StatementRefused, *UNREACHABLE):
        return None
    return rows[0][0] if rows else None


def _refused(name: str, breaker: Breaker, why: str, now_ms: int) -> Refused:
    retry_ms = max(0, breaker.until_ms - now_ms)
    since_s, retry_s = (now_ms - breaker.since_ms) / 1000, retry_ms / 1000
    now = "it is being tried just now" if breaker.state is BreakerState.PROBING else ""
    when = now or f"it is tried again in {retry_s:.0f} s"
    reason = f"{name} is unavailable since {since_s:.0f} s ({why[:200]}); {when}"
    return Refused(name=name, reason=reason, retry_ms=retry_ms)


def _now_ms() -> int:
    return int(clock.monotonic() * 1000)


_process = Breakers()
