"""The PostgreSQL lock store. Each operation is one SQL function that also records its event.

The store uses its own connections, never the caller's transaction. Otherwise a rollback would undo
the grant, and other callers could not even join the queue until the commit. The server's clock
decides when leases expire. A released lock is handed directly to the next waiter, whose process
gets a NOTIFY.
"""

import json
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import groupby
from types import MappingProxyType
from typing import Any

from coordination.connections.django_db import slow_waits
from coordination.connections.django_db.commit_guards import StoreSession
from coordination.connections.django_db.errors import StatementError
from coordination.connections.postgresql import listener
from coordination.connections.postgresql.kept_session import KeptSession
from coordination.connections.postgresql.pool import (
    CONNECT_MS,
    DEADLINE_MS,
    OPEN_MAX,
    PostgreSQLPool,
)
from coordination.connections.statements import Params, Row
from coordination.exceptions import CoordinationError, OutcomeUnknown
from coordination.kernel.settings.values import StoreSettings
from coordination.kernel.text_sanitizer import storable_json
from coordination.kernel.timestamps import from_us
from coordination.locks.core.types import (
    AcquiredLease,
    AcquireResult,
    Blocked,
    Claimant,
    ClaimState,
    Granted,
    LastPoll,
    LockInfo,
    LockMode,
    LockRequest,
    ReleaseResult,
    RequestFinished,
    Resource,
    ResourceKind,
    WaitersReply,
    check_party_count,
)
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.wakeup import Wakeup, WakeupRegistry

REQUEST_FINISHED, DEADLINE_PASSED, PARTY_COUNT_MISMATCH = "CL001", "CL002", "CL003"
"""The SQLSTATE codes that `concord_lock_acquire` raises."""
NO_LEASE_RETRY_MS = 60_000
"""The retry delay to return to a blocked caller if no holder's lease is due to expire.

Normally the delay is the time until the current lease expires.
"""
EXPIRED_RETRY_MS = 50
"""The retry delay behind an expired lease, which a committing transaction may have pinned."""
NO_LISTEN_POLL_MS = 500
"""The time between heartbeats while LISTEN is not delivering notifications."""

# Each reply that can start a grant says how to pin it, and whether the server can notice the end of
# this process. A project may run `migrate` under a lock, so those functions may not exist yet.
_SESSION = """
to_regproc('concord_lock_pin') IS NOT NULL, current_setting('role'), current_setting('search_path'),
to_regproc('concord_lock_attend') IS NOT NULL AND current_setting('concord.is_direct', true) = 'on'
"""
ACQUIRE = f"""
SELECT {_SESSION}, *
FROM concord_lock_acquire(
    p_kind => %(kind)s, p_name => %(name)s, p_call => %(call)s, p_mode => %(mode)s,
    p_capacity => %(limit)s, p_ttl_ms => %(ttl_ms)s, p_stay_ms => %(waiter_ttl_ms)s,
    p_patience_ms => %(deadline_ms)s, p_owner => %(owner)s, p_context => %(context)s,
    p_metadata => %(metadata)s, p_channel => %(channel)s, p_node => %(node)s)"""  # noqa: S608
RELEASE = """
SELECT concord_lock_release(
    p_kind => %(kind)s, p_name => %(name)s, p_call => %(call)s, p_kept_ms => %(result_ttl_ms)s,
    p_said => %(details)s, p_node => %(node)s)"""
RENEW = f"SELECT {_SESSION}, * FROM concord_lock_renew(%s,%s)"  # noqa: S608
REPORT_ALIVE = "SELECT concord_lock_report_alive(%s,%s)"
HEARTBEAT = "SELECT * FROM concord_lock_heartbeat(%s,%s)"
SERVE = "SELECT concord_lock_expire(%s,%s)"
FORCE = """
SELECT unnest(concord_lock_force(
    p_kind => %(kind)s, p_name => %(name)s, p_call => %(call)s, p_actor => %(actor)s,
    p_reason => %(reason)s, p_kept_ms => %(result_ttl_ms)s, p_node => %(node)s))"""
REVOKE = """
SELECT concord_lock_revoke(
    p_kind => %(kind)s, p_name => %(name)s, p_grace_ms => %(grace_ms)s, p_actor => %(actor)s,
    p_reason => %(reason)s, p_node => %(node)s)"""
RAISE = "SELECT concord_lock_raise(%s)"
HIGHEST = """
SELECT greatest((SELECT max(token) FROM concord_lock), (SELECT max(token) FROM concord_lock_floor))
"""
_COLUMNS = """
n.us, l.kind, l.name, c.call, c.mode, c.capacity, c.state, c.token, c.since_us, c.until_us,
c.owner, c.context, c.metadata, c.revoked_at_us"""
INFO = f"""
SELECT {_COLUMNS} FROM (SELECT concord_now_us() AS us) n
LEFT JOIN (concord_lock l JOIN concord_lock_claim c ON c.lock_id = l.id)
    ON l.kind = %s AND l.name = %s AND c.until_us > n.us
ORDER BY c.token, c.position"""  # noqa: S608
CONTENDED = f"""
SELECT {_COLUMNS} FROM (SELECT concord_now_us() AS us) n
JOIN concord_lock_claim c ON c.until_us > n.us
    AND c.lock_id IN (SELECT w.lock_id FROM concord_lock_claim w
                      WHERE w.state = 'waiting' AND w.until_us > n.us)
JOIN concord_lock l ON l.id = c.lock_id
ORDER BY l.kind, l.name, c.token, c.position"""  # noqa: S608


class PostgresLocks:
    """Implements `PresenceStore` for a PostgreSQL database."""

    joins_max = OPEN_MAX // 2
    """New requests leave half of the pool's connections to holders and waiters."""

    def __init__(self, settings: StoreSettings, *, node: str) -> None:
        limits: Mapping[str, Any] = settings.options
        self.alias = settings.alias
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self._node = f"{self.alias} {node}"
        self._using = settings.using
        self.pinning_session: StoreSession | None = None
        self._wakeups = WakeupRegistry()
        self._pool = PostgreSQLPool(
            settings.using, store=self.alias, connect_ms=limits.get("connect_ms", CONNECT_MS)
        )
        self._listener = listener.subscribe(settings.using, self._wakeups)

    def acquire(
        self, request: LockRequest, *, waiter_ttl_ms: int, deadline_ms: int | None = None
    ) -> AcquireResult:
        params = {
            "kind": request.resource.kind,
            "name": request.resource.name,
            "call": request.id,
            "mode": request.mode,
            "limit": request.limit,
            "ttl_ms": request.ttl_ms,
            "waiter_ttl_ms": waiter_ttl_ms,
            "deadline_ms": deadline_ms or self.deadline_ms,
            "owner": request.owner,
            "context": request.context,
            "metadata": storable_json(request.metadata),
            "channel": self._listener.channel,
            "node": self._node if request.grace_ms is None else f"{self._node} {request.grace_ms}",
        }
        try:
            (row,), kept = self._run_attending(ACQUIRE, params, [request], deadline_ms)
        except StatementError as error:
            if error.sqlstate == REQUEST_FINISHED:
                return RequestFinished()
            if error.sqlstate == PARTY_COUNT_MISMATCH:
                check_party_count(request, expected=int(str(error)), store=self.alias)
            # The lock was not granted. The deadline has passed, so report this like any other
            # timeout.
            raise OutcomeUnknown(
                f"{request.resource}: the acquire passed its deadline while waiting "
                f"for the lock's database row. Try again. PostgreSQL reported: {error}.",
                name=request.name,
                store=self.alias,
            ) from error
        presence, status, *lease = self._without_session(row, kept)
        if status == "held":
            return _parse_lease(lease, request, presence)
        _, _, until, now, _, _ = lease
        if until is not None and until <= now:
            self._report_pin()
        return Blocked(
            position=1 if status == "waiting" else None, retry_after_ms=self._retry_ms(until, now)
        )

    def _without_session(self, row: Row, kept: KeptSession | None) -> Row:
        """Note the columns of `_SESSION`. Return the process's presence, and the other columns."""
        can_pin, role, search_path, is_present = row[:4]
        self.pinning_session = StoreSession(self._using, role, search_path) if can_pin else None
        return (kept if is_present else None, *row[4:])

    def _report_pin(self) -> None:
        """Have an abandoned commit finished, in case that is what keeps an expired lease."""
        slow_waits.report(self._using, started=-math.inf)

    def _retry_ms(self, until_us: int | None, now_us: int) -> int:
        retry_ms = NO_LEASE_RETRY_MS
        if until_us is not None:
            retry_ms = -(-(until_us - now_us) // 1_000) if until_us > now_us else EXPIRED_RETRY_MS
        # Without notifications, a handover must be noticed well before it expires.
        return retry_ms if self._listener.is_receiving else min(retry_ms, NO_LISTEN_POLL_MS)

    def heartbeat(
        self, waiters: Mapping[Resource, Sequence[str]], *, waiter_ttl_ms: int
    ) -> list[WaitersReply]:
        """Run one SQL statement, and a second one if a lease has expired."""
        calls = [
            {"kind": resource.kind, "name": resource.name, "calls": ids}
            for resource, ids in waiters.items()
        ]
        rows = self._run(HEARTBEAT, (json.dumps(calls), waiter_ttl_ms), urgent=True)
        expired = [lock_id for lock_id, until, now, _ in rows if until is not None and until <= now]
        if expired:
            self._run(SERVE, (f"{{{','.join(map(str, expired))}}}", self._node))
            self._report_pin()
        return [
            WaitersReply(set(json.loads(ids)) if ids else (), self._retry_ms(until, now))
            for _, until, now, ids in rows
        ]

    def release(
        self,
        request: LockRequest,
        *,
        details: Mapping[str, Any] | None = None,
        deadline_ms: int | None = None,
    ) -> ReleaseResult:
        params = {
            "kind": request.resource.kind,
            "name": request.resource.name,
            "call": request.id,
            "result_ttl_ms": request.result_ttl_ms,
            "details": json.dumps(details or {}),
            "node": self._node,
        }
        ((status,),) = self._run(RELEASE, params, deadline_ms=deadline_ms)
        return ReleaseResult(str(status))

    def renew(
        self, requests: Sequence[LockRequest], *, deadline_ms: int | None = None
    ) -> list[Granted | CoordinationError | None]:
        renewals = [
            {
                "n": number,
                "kind": each.resource.kind,
                "name": each.name,
                "call": each.id,
                "ttl_ms": each.ttl_ms,
                "grace_ms": each.grace_ms,
                "process": self._listener.channel,
            }
            for number, each in enumerate(requests)
        ]
        params = (json.dumps(renewals), self._node)
        rows, kept = self._run_attending(RENEW, params, requests, deadline_ms, urgent=True)
        held = {
            number: _parse_lease(lease, requests[number], presence)
            for presence, number, *lease in (self._without_session(row, kept) for row in rows)
        }
        return [held.get(number) for number in range(len(requests))]

    def report_alive(self, requests: Sequence[LockRequest], *, deadline_ms: int) -> list[object]:
        params = (self._listener.channel, requests[0].grace_ms)
        _, kept = self._run_attending(REPORT_ALIVE, params, requests, deadline_ms, urgent=True)
        return [kept] * len(requests)

    def force_release(
        self, resource: Resource, *, call: str, result_ttl_ms: int, actor: str, reason: str
    ) -> list[int]:
        params = {
            "kind": resource.kind,
            "name": resource.name,
            "call": call,
            "actor": actor,
            "reason": reason,
            "result_ttl_ms": result_ttl_ms,
            "node": self._node,
        }
        rows = retry_if_unknown(
            lambda deadline_ms: self._run(FORCE, params, deadline_ms=deadline_ms),
            deadline_ms=self.deadline_ms,
        )
        return [token for (token,) in rows]

    def request_revoke(self, resource: Resource, *, grace_ms: int, actor: str, reason: str) -> int:
        params = {
            "kind": resource.kind,
            "name": resource.name,
            "grace_ms": grace_ms,
            "actor": actor,
            "reason": reason,
            "node": self._node,
        }
        ((count,),) = self._run(REVOKE, params)
        return int(count)

    def info(self, resource: Resource) -> LockInfo:
        return self._info(resource, self._run(INFO, (resource.kind, resource.name)))

    def contended(self) -> list[LockInfo]:
        rows = self._run(CONTENDED)
        return [
            self._info(Resource(ResourceKind(kind), str(name)), list(claims))
            for (kind, name), claims in groupby(rows, key=lambda row: (row[1], row[2]))
        ]

    def highest_token(self) -> int:
        ((token,),) = self._run(HIGHEST)
        return int(token or 0)

    def raise_tokens(self, above: int) -> None:
        self._run(RAISE, (above,))

    def accept_handover(
        self, _request: LockRequest, _message: bytes, _last_poll: LastPoll
    ) -> AcquiredLease | None:
        """Return None, because this store's notifications do not contain the lease."""
        return None

    @contextmanager
    def wakeup(self, request: LockRequest) -> Iterator[Wakeup]:
        """Also start listening for NOTIFY."""
        with self._wakeups.register(request.id) as wakeup:
            self._listener.start()
            yield wakeup

    def _run(
        self, sql: str, params: Params = (), *, deadline_ms: int | None = None, urgent: bool = False
    ) -> list[Row]:
        return self._pool.rows(
            sql, params, deadline_ms=deadline_ms or self.deadline_ms, urgent=urgent
        )

    def _run_attending(
        self,
        sql: str,
        params: Params,
        requests: Sequence[LockRequest],
        deadline_ms: int | None,
        *,
        urgent: bool = False,
    ) -> tuple[list[Row], KeptSession | None]:
        """Run a statement that marks its session as this process's, if a request has `grace_ms`."""
        keeps = any(each.grace_ms for each in requests)
        deadline_ms = deadline_ms or self.deadline_ms
        return self._pool.rows_keeping(sql, params, deadline_ms, urgent=urgent, keeps=keeps)

    def _info(self, resource: Resource, rows: Sequence[Row]) -> LockInfo:
        claimants = list(_claimants(rows))
        return LockInfo(
            resource=resource,
            store=self.alias,
            at=from_us(rows[0][0]),
            holders=tuple(each for each in claimants if each.state is not ClaimState.WAITING),
            waiters=tuple(each for each in claimants if each.state is ClaimState.WAITING),
        )


def _parse_lease(columns: Sequence[Any], request: LockRequest, presence: object) -> Granted:
    token, since, until, now, revoked, position = columns
    return Granted(
        token=token,
        since_us=since,
        until_us=until,
        now_us=now,
        revoked_at_us=revoked,
        index=position,
        presence=None if request.grace_ms is None else presence,
    )


def _claimants(rows: Iterable[Row]) -> Iterator[Claimant]:
    for _now, kind, _name, call, mode, capacity, state, token, since, until, *rest in rows:
        if kind is None:
            continue  # there are no claims, and this row only carries the server's time
        owner, context, metadata, revoked = rest
        yield Claimant(
            id=str(call),
            mode=LockMode(str(mode)),
            limit=capacity,
            state=ClaimState(str(state)),
            owner=str(owner),
            token=token,
            since=from_us(since),
            until=from_us(until),
            context=str(context),
            metadata=MappingProxyType(json.loads(str(metadata))),
            revoked_at=None if revoked is None else from_us(int(revoked)),
        )
