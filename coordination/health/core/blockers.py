"""Follows the PostgreSQL sessions that keep others waiting, and decides which are a problem."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final

from coordination.health import thresholds

_SQL_CLIENTS: Final = ("psql", "pgcli", "pgadmin", "dbeaver", "datagrip", "pycharm", "tableplus")
"""How the `application_name` begins of the programs into which people type SQL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingSession:
    """A session that waits for one of PostgreSQL's locks."""

    name: str
    """Its pid."""
    transaction: str
    blockers: Sequence[str]
    """The names of the sessions and prepared transactions that it waits for."""
    waited_ms: int
    table: str | None = None
    is_projects: bool = True
    is_concords: bool = False
    may_be_standby: bool = False
    """Whether it waits for a session's advisory lock, as a leader's successor does for days."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldingSession:
    """A session or prepared transaction that may hold locks.

    PostgreSQL hides the times of another role's session.
    """

    name: str
    """The session's pid, or the prepared transaction's name."""
    transaction: str
    """Changes with each transaction, so that contention for a row is not blamed on one session."""
    is_prepared: bool = False
    in_transaction: bool = True
    """Outside a transaction, a session can hold only advisory locks."""
    user: str | None = None
    application: str | None = None
    age_ms: int | None = None
    idle_ms: int | None = None


class BlockerHarm(IntEnum):
    """How much attention a blocker needs."""

    NONE = 0
    SUSPECTED = 1
    CERTAIN = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionBlocker:
    """The holder at the end of some chains of waits, and the project's sessions in them."""

    holder: HoldingSession
    waiters: Sequence[WaitingSession]
    """Those of the last sample that had any."""
    since_ms: int
    last_ms: int
    delayed: frozenset[str]
    """Some of the transactions that it has delayed, including those that have given up."""

    @property
    def blocked_ms(self) -> int:
        """For how long it has kept sessions waiting."""
        return self.last_ms - self.since_ms

    @property
    def tables(self) -> list[str]:
        """The tables that the sessions wait for, as far as PostgreSQL shows them."""
        return sorted({waiter.table for waiter in self.waiters if waiter.table})

    @property
    def harm(self) -> BlockerHarm:
        """Whether it is a problem. A batch that delays one or two requests is none."""
        if self.blocked_ms < thresholds.BLOCKED_MS:
            return BlockerHarm.NONE
        stops_concord = any(waiter.is_concords for waiter in self.waiters)
        if stops_concord or len(self.delayed) >= thresholds.PILED_SESSIONS:
            return BlockerHarm.CERTAIN
        idle_ms = self.holder.idle_ms
        is_idle = idle_ms is not None and idle_ms >= thresholds.BLOCKED_MS
        if is_idle and (self.holder.application or "").lower().startswith(_SQL_CLIENTS):
            return BlockerHarm.CERTAIN
        is_working = idle_ms is not None and not is_idle
        if is_working or not self.delayed:
            return BlockerHarm.NONE
        # A batch also looks idle while it computes or calls another service.
        is_forgotten = self.blocked_ms >= thresholds.FORGOTTEN_MS
        return BlockerHarm.CERTAIN if is_forgotten else BlockerHarm.SUSPECTED


def follow_blockers(
    earlier: Sequence[SessionBlocker],
    waiters: Sequence[WaitingSession],
    holders: Sequence[HoldingSession],
    now_ms: int,
) -> list[SessionBlocker]:
    """Return the blockers after a new sample.

    A statement may give up after some seconds, so a blocker outlasts a short gap between waits.
    """
    known = {blocker.holder.transaction: blocker for blocker in earlier}
    behind = _waiters_by_root(waiters)
    blockers = []
    for holder in holders:
        before = known.get(holder.transaction)
        if holder.name in behind:
            blockers.append(_with_sample(before, holder, behind[holder.name], now_ms))
        elif before and now_ms - before.last_ms < thresholds.BLOCKED_MS:
            blockers.append(replace(before, holder=holder))
    return blockers


def _with_sample(
    before: SessionBlocker | None,
    holder: HoldingSession,
    waiters: Sequence[WaitingSession],
    now_ms: int,
) -> SessionBlocker:
    delayed = {waiter.transaction for waiter in waiters if not waiter.may_be_standby}
    if before:
        delayed |= before.delayed
    return SessionBlocker(
        holder=holder,
        waiters=waiters,
        since_ms=before.since_ms if before else now_ms - _first_blocked_ms(holder, waiters),
        last_ms=now_ms,
        delayed=frozenset(sorted(delayed)[: thresholds.PILED_SESSIONS]),
    )


def _first_blocked_ms(holder: HoldingSession, waiters: Sequence[WaitingSession]) -> int:
    waits_ms = [waiter.waited_ms for waiter in waiters]
    piled = sum(ms > thresholds.PILED_WAIT_MS for ms in waits_ms)
    if piled >= thresholds.PILED_SESSIONS:  # This lets `doctor` see a pile-up in its only sample.
        return max(*waits_ms, holder.age_ms or 0)
    return max(waits_ms)


def _waiters_by_root(waiters: Sequence[WaitingSession]) -> dict[str, list[WaitingSession]]:
    waits_for = {waiter.name: waiter.blockers for waiter in waiters}
    behind: dict[str, list[WaitingSession]] = {}
    for waiter in waiters:
        if waiter.is_projects:
            for root in _roots(waiter.name, waits_for):
                behind.setdefault(root, []).append(waiter)
    return behind


def _roots(name: str, waits_for: Mapping[str, Sequence[str]]) -> set[str]:
    reached = {name}
    pending = [name]
    while pending:
        new = set(waits_for.get(pending.pop(), ())) - reached
        reached |= new
        pending += new
    return reached - waits_for.keys()
