"""The SQLite lock store, for a single host. It keeps locks in a file next to the database.

Each operation is one transaction whose logic runs in Python, and the host's clock decides when
leases expire. A released lock is handed directly to the first waiter, whose process is woken
through a named pipe, so waiters need not poll. Waiters are served in queue order and do not wait on
SQLite's file lock, which is held only briefly.
"""

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import random
from typing import Any

from coordination import registry
from coordination.connections.sqlite.sidecar import DEADLINE_MS
from coordination.connections.sqlite.wakeup_pipe import WakeupPipe, send_wakeup
from coordination.exceptions import CoordinationError
from coordination.kernel.settings.values import StoreSettings
from coordination.kernel.timestamps import from_us
from coordination.locks.core.types import (
    RESULT_TTL_MS,
    AcquiredLease,
    AcquireResult,
    Blocked,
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
from coordination.locks.stores.sqlite.lock_state import (
    SqliteClaim,
    SqliteLockState,
    replace_surrogates,
)
from coordination.locks.stores.sqlite.sidecar import sidecar_of
from coordination.runtime import clock
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.wakeup import Wakeup, WakeupRegistry

NO_LEASE_RETRY_MS = 60_000
"""The retry delay to return to a blocked caller if no holder's lease is due to expire.

Normally the delay is the time until the current lease expires.
"""
NO_PIPE_POLL_MS = 250
"""The time between heartbeats when a named pipe cannot be created."""
EVENTS_RETAINED = 100_000
CLEANUP_SHARE = 0.02
"""The probability that a call of `release()` also deletes expired rows from the lock file."""
ABANDONED_US = 60_000_000

CONTENDED = """
SELECT DISTINCT kind, name FROM claim WHERE state = 'waiting' AND until_us > ? ORDER BY kind, name
"""
HIGHEST = "SELECT token FROM clock"
RAISE = "UPDATE clock SET token = max(token, ?)"
ABANDONED = "SELECT DISTINCT kind, name FROM claim WHERE until_us <= ? LIMIT 100"
DELETE_EXPIRED_RESULTS = """
DELETE FROM answer WHERE (kind, name, call) IN
    (SELECT kind, name, call FROM answer WHERE until_us <= ? LIMIT 500)
"""
PRUNE_EVENTS = "DELETE FROM event WHERE position <= (SELECT max(position) FROM event) - ?"


class SqliteLocks:
    """Implements `LockStore` for a SQLite database."""

    joins_max = 2
    """All threads share one connection, so more new requests would only delay the other calls."""

    def __init__(self, settings: StoreSettings, *, node: str) -> None:
        limits: Mapping[str, Any] = settings.options
        self.alias = settings.alias
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self._settings = settings
        self._node = node
        self._wakeups = WakeupRegistry()
        self._sidecar = sidecar_of(settings)
        self._pipe = WakeupPipe(
            self._sidecar_path, on_notify=self._wakeups.notify, waiter_count=self._wakeups.__len__
        )

    def _sidecar_path(self) -> Path:
        return registry.sidecar_path(self._settings)

    def acquire(
        self, request: LockRequest, *, waiter_ttl_ms: int, deadline_ms: int | None = None
    ) -> AcquireResult:
        with self._open_lock(request.resource, deadline_ms) as lock:
            lock.remove_expired(spare=request.id if waiter_ttl_ms > 0 else None)
            own = lock.claim(request.id)
            was_queued = own is not None
            if own is None and lock.stored_result(request.id) is not None:
                return RequestFinished()
            if own is None or own.state is ClaimState.WAITING:
                own = self._queue(lock, request, own, waiter_ttl_ms=waiter_ttl_ms)
            elif own.state is ClaimState.HANDED:
                # This call confirms the handover, so the full lease starts now.
                own.state = ClaimState.HELD
                own.until_us = lock.now_us + request.ttl_ms * 1_000
                lock.save(own)
                lock.emit_claim("lock.granted", own)
            if own.state is ClaimState.HELD:
                if request.result_ttl_ms > RESULT_TTL_MS:
                    # An expired lease is remembered only briefly, so store the result now.
                    lock.save_result(
                        request.id, ReleaseResult.LOST, result_ttl_ms=request.result_ttl_ms
                    )
                return _lease(own, lock.now_us)
            position, ends_us = lock.summary(own.position)
            return Blocked(
                position=position if was_queued or waiter_ttl_ms > 0 else None,
                retry_after_ms=self._retry_ms(ends_us, lock.now_us),
            )

    def _queue(
        self,
        lock: SqliteLockState,
        request: LockRequest,
        own: SqliteClaim | None,
        *,
        waiter_ttl_ms: int,
    ) -> SqliteClaim:
        """Add the request to the queue, and grant it immediately if nothing blocks it."""
        if own is None:
            if request.mode is LockMode.PARTY:
                expected = next((each.limit for each in lock.first_waiters(1)), None)
                check_party_count(request, expected=expected, store=self.alias)
            lock.enqueue(request, waiter_ttl_ms=waiter_ttl_ms, pipe_name=self._pipe.name)
        elif waiter_ttl_ms > 0:
            lock.extend_waiter(request.id, ttl_ms=waiter_ttl_ms, pipe_name=self._pipe.name)
        lock.serve_queue(request)
        served = lock.claim(request.id)
        assert served is not None
        if own is None and served.state is ClaimState.WAITING:
            if waiter_ttl_ms > 0:
                lock.emit_claim("lock.waiting", served)
            else:
                lock.remove(served)
        return served

    def _retry_ms(self, ends_us: int | None, now_us: int) -> int:
        retry_ms = NO_LEASE_RETRY_MS if ends_us is None else -(-(ends_us - now_us) // 1_000)
        return retry_ms if self._pipe.is_available else min(retry_ms, NO_PIPE_POLL_MS)

    def heartbeat(
        self, waiters: Mapping[Resource, Sequence[str]], *, waiter_ttl_ms: int
    ) -> list[WaitersReply]:
        """Handle all resources in one transaction."""
        with self._transaction(None) as transaction:
            return [
                self._heartbeat(transaction.load(resource), ids, ttl_ms=waiter_ttl_ms)
                for resource, ids in waiters.items()
            ]

    def _heartbeat(self, lock: SqliteLockState, ids: Sequence[str], *, ttl_ms: int) -> WaitersReply:
        pipe_name = self._pipe.name
        to_wake = {
            id_ for id_ in ids if not lock.extend_waiter(id_, ttl_ms=ttl_ms, pipe_name=pipe_name)
        }
        ends_us = lock.blocked_until_us()
        if ends_us is None:
            lock.remove_expired()
            lock.serve_queue()
            _, ends_us = lock.summary()
        return WaitersReply(to_wake, self._retry_ms(ends_us, lock.now_us))

    def release(
        self,
        request: LockRequest,
        *,
        details: Mapping[str, Any] | None = None,
        deadline_ms: int | None = None,
    ) -> ReleaseResult:
        with self._open_lock(request.resource, deadline_ms) as lock:
            lock.remove_expired(spare=request.id)
            own, stored_result = lock.claim(request.id), lock.stored_result(request.id)
            if own is not None:
                waited = own.state is ClaimState.WAITING
                result = ReleaseResult.LEFT if waited else ReleaseResult.RELEASED
                lock.remove(own)
                event_type = "lock.gave_up" if waited else "lock.released"
                lock.emit(event_type, own, token=own.token, **(details or {}))
            elif stored_result in (ReleaseResult.RELEASED, ReleaseResult.LEFT):
                result = ReleaseResult(stored_result)
            else:
                result = ReleaseResult.LOST
                lock.emit("lock.release_refused", id=request.id)
            if result != stored_result:
                # Store the result, so that a delayed duplicate of the acquire call is not granted.
                lock.save_result(request.id, result, result_ttl_ms=request.result_ttl_ms)
            lock.serve_queue()
            if random() < CLEANUP_SHARE:  # noqa: S311
                self._cleanup(lock)
        return result

    def renew(
        self, requests: Sequence[LockRequest], *, deadline_ms: int | None = None
    ) -> list[Granted | CoordinationError | None]:
        """Restart all the leases in one transaction."""
        with self._transaction(deadline_ms) as transaction:
            return [self._renew(transaction.load(each.resource), each) for each in requests]

    def _renew(self, lock: SqliteLockState, request: LockRequest) -> Granted | None:
        lock.remove_expired()
        own = lock.claim(request.id)
        if own is None or own.state is ClaimState.WAITING:
            lock.serve_queue()
            return None
        revoked = own.revoked_at_us
        if revoked is None or lock.now_us < revoked:
            ends_us = lock.now_us + request.ttl_ms * 1_000
            # Never shorten a lease, because the holder may not receive this reply.
            own.until_us = max(own.until_us, ends_us if revoked is None else min(ends_us, revoked))
            lock.save(own)
            lock.emit("lock.renewed", own, token=own.token, until=own.until_us)
        return _lease(own, lock.now_us)

    def force_release(
        self, resource: Resource, *, call: str, result_ttl_ms: int, actor: str, reason: str
    ) -> list[int]:
        details = {"actor": replace_surrogates(actor), "reason": replace_surrogates(reason)}

        def force(deadline_ms: int) -> list[int]:
            with self._open_lock(resource, deadline_ms) as lock:
                if (stored_result := lock.stored_result(call)) is not None:
                    return [int(token) for token in stored_result.split()]
                lock.remove_expired()
                tokens = []
                for claim in lock.holders():
                    lock.remove(claim)
                    if claim.state is ClaimState.HELD:
                        lock.save_result(
                            claim.call, ReleaseResult.LOST, result_ttl_ms=RESULT_TTL_MS
                        )
                    lock.emit("lock.forced", claim, token=claim.token, **details)
                    tokens.append(claim.token or 0)
                lock.save_result(call, " ".join(map(str, tokens)), result_ttl_ms=result_ttl_ms)
                # Advance the token even if there are no waiters, so that the next holder gets a
                # greater one.
                lock.next_token()
                lock.serve_queue()
            return tokens

        return retry_if_unknown(force, deadline_ms=self.deadline_ms)

    def request_revoke(self, resource: Resource, *, grace_ms: int, actor: str, reason: str) -> int:
        details = {"actor": replace_surrogates(actor), "reason": replace_surrogates(reason)}
        with self._open_lock(resource) as lock:
            lock.remove_expired()
            holders = lock.holders()
            for claim in holders:
                claim.revoked_at_us = lock.now_us + grace_ms * 1_000
                lock.save(claim)
                lock.emit("lock.revoke_asked", claim, token=claim.token,
                          at_latest=claim.revoked_at_us, **details)  # fmt: skip
            lock.serve_queue()
        return len(holders)

    def info(self, resource: Resource) -> LockInfo:
        with self._open_lock(resource) as lock:
            return self._info(lock)

    def contended(self) -> list[LockInfo]:
        with self._transaction(None) as transaction:
            rows = transaction.db.execute(CONTENDED, (transaction.now_us,)).fetchall()
            return [
                self._info(transaction.load(Resource(ResourceKind(kind), name)))
                for kind, name in rows
            ]

    def highest_token(self) -> int:
        with self._transaction(None) as transaction:
            ((token,),) = transaction.db.execute(HIGHEST)
            return int(token)

    def raise_tokens(self, above: int) -> None:
        with self._transaction(None) as transaction:
            transaction.db.execute(RAISE, (above,))

    def accept_handover(
        self, _request: LockRequest, _message: bytes, _last_poll: LastPoll
    ) -> AcquiredLease | None:
        """Return None, because this store's notifications do not contain the lease."""
        return None

    @contextmanager
    def wakeup(self, request: LockRequest) -> Iterator[Wakeup]:
        with self._wakeups.register(request.id) as wakeup:
            if self._pipe.start():
                wakeup.notify()
            yield wakeup

    @contextmanager
    def _open_lock(
        self, resource: Resource, deadline_ms: int | None = None
    ) -> Iterator[SqliteLockState]:
        with self._transaction(deadline_ms) as transaction:
            yield transaction.load(resource)

    @contextmanager
    def _transaction(self, deadline_ms: int | None) -> Iterator[_LockTransaction]:
        with self._sidecar.transaction(deadline_ms or self.deadline_ms) as db:
            transaction = _LockTransaction(db, node=self._node)
            yield transaction
        # Notify after the commit, because a woken waiter reads the file immediately.
        for lock in transaction.locks:
            for name, call in lock.to_notify:
                if name == self._pipe.name:
                    self._wakeups.notify(call)
                else:
                    send_wakeup(self._sidecar.path, name, call)

    def _info(self, lock: SqliteLockState) -> LockInfo:
        unexpired = [each for each in lock.claims() if each.until_us > lock.now_us]
        holders = [each for each in unexpired if each.state is not ClaimState.WAITING]
        holders.sort(key=lambda each: each.token or 0)
        return LockInfo(
            resource=lock.resource,
            store=self.alias,
            at=from_us(lock.now_us),
            holders=tuple(each.to_claimant() for each in holders),
            waiters=tuple(
                each.to_claimant() for each in unexpired if each.state is ClaimState.WAITING
            ),
        )

    def _cleanup(self, lock: SqliteLockState) -> None:
        """Delete expired results, old events, and holders and waiters that expired long ago."""
        lock.db.execute(DELETE_EXPIRED_RESULTS, (lock.now_us,))
        lock.db.execute(PRUNE_EVENTS, (EVENTS_RETAINED,))
        long_ago = lock.now_us - ABANDONED_US
        for kind, name in lock.db.execute(ABANDONED, (long_ago,)).fetchall():
            abandoned = SqliteLockState(
                lock.db, Resource(ResourceKind(kind), name), lock.now_us, self._node
            )
            abandoned.remove_expired()
            abandoned.serve_queue()
            lock.to_notify += abandoned.to_notify


class _LockTransaction:
    """An open transaction and the locks that it has loaded."""

    def __init__(self, db: sqlite3.Connection, *, node: str) -> None:
        self.db = db
        self.now_us = clock.time_ns() // 1_000
        self.locks: list[SqliteLockState] = []
        self._node = node

    def load(self, resource: Resource) -> SqliteLockState:
        """Return the state of one lock."""
        lock = SqliteLockState(self.db, resource, self.now_us, self._node)
        self.locks.append(lock)
        return lock


def _lease(claim: SqliteClaim, now_us: int) -> Granted:
    return Granted(
        token=claim.token or 0,
        since_us=claim.since_us,
        until_us=claim.until_us,
        now_us=now_us,
        revoked_at_us=claim.revoked_at_us,
        index=claim.party_index,
    )
