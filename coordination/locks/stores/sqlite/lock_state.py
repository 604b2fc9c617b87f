"""The SQLite schema, and the state of one lock while a transaction changes it.

Transactions are serialized, so the code here can assume that it runs alone. Times and tokens are
microseconds on the host's clock.
"""

import json
import sqlite3
from collections.abc import Callable
from dataclasses import dataclass, field, fields
from operator import attrgetter
from types import MappingProxyType

from coordination.kernel.timestamps import from_us
from coordination.locks.core import grant_rules
from coordination.locks.core.types import (
    BARRIER_PASS_TTL_MS,
    Claimant,
    ClaimState,
    LockMode,
    LockRequest,
    Resource,
)

HANDOVER_TTL_MS = 1_500
"""How long a waiter that was handed the lock has to confirm it before losing its turn.

Callers that pass a barrier get `BARRIER_PASS_TTL_MS` instead, because they block no other caller.
"""
LOST_RESULT_TTL_MS = 20_000
"""How long the store remembers that a holder's lease expired, so that a later call for the same
request learns that the lock was lost.
"""

# Stored names: `answer.said` is the result of a finished request, `bell` is the name of a waiter's
# pipe, and `place` is the index of a barrier party.
SCHEMA = (
    """
CREATE TABLE clock (token INTEGER NOT NULL);
INSERT INTO clock VALUES (0);
CREATE TABLE claim (
    kind TEXT, name TEXT, call TEXT, position INTEGER NOT NULL, mode TEXT NOT NULL,
    capacity INTEGER NOT NULL, state TEXT NOT NULL, token INTEGER, since_us INTEGER NOT NULL,
    until_us INTEGER NOT NULL, revoked_at_us INTEGER, place INTEGER NOT NULL, owner TEXT NOT NULL,
    context TEXT NOT NULL, metadata TEXT NOT NULL, bell TEXT NOT NULL,
    PRIMARY KEY (kind, name, call)
) WITHOUT ROWID;
CREATE INDEX claim_until ON claim (until_us);
CREATE TABLE answer (
    kind TEXT, name TEXT, call TEXT, said TEXT NOT NULL, until_us INTEGER NOT NULL,
    PRIMARY KEY (kind, name, call)
) WITHOUT ROWID;
CREATE INDEX answer_until ON answer (until_us);
CREATE TABLE event (
    position INTEGER PRIMARY KEY, kind TEXT NOT NULL, object TEXT NOT NULL, name TEXT NOT NULL,
    at_us INTEGER NOT NULL, node TEXT NOT NULL, actor TEXT NOT NULL, data TEXT NOT NULL
)""",
)
"""One script for each schema version, each upgrading from the version before."""


@dataclass(slots=True, kw_only=True)
class SqliteClaim:
    """A request that holds the lock or waits for it. The fields are in the order of the columns."""

    call: str
    position: int
    mode: LockMode
    limit: int
    state: ClaimState
    token: int | None = None
    since_us: int
    until_us: int
    revoked_at_us: int | None = None
    party_index: int = 0
    owner: str
    context: str
    metadata: str
    pipe_name: str

    def to_claimant(self) -> Claimant:
        """Convert this holder or waiter to the `Claimant` that `info()` returns."""
        revoked = self.revoked_at_us
        return Claimant(
            id=self.call,
            mode=self.mode,
            limit=self.limit,
            state=self.state,
            owner=self.owner,
            token=self.token,
            since=from_us(self.since_us),
            until=from_us(self.until_us),
            context=self.context,
            metadata=MappingProxyType(json.loads(self.metadata)),
            revoked_at=None if revoked is None else from_us(revoked),
        )


_COLUMNS = (
    "call, position, mode, capacity, state, token, since_us, until_us, revoked_at_us, place, "
    "owner, context, metadata, bell"
)
_NAMES = tuple(each.name for each in fields(SqliteClaim))
_values: Callable[[SqliteClaim], tuple[object, ...]] = attrgetter(*_NAMES)
_MARKS = ", ".join("?" * (2 + len(_NAMES)))
_SELECT = f"SELECT {_COLUMNS} FROM claim WHERE kind = ? AND name = ?"  # noqa: S608
SELECT_CLAIMS = f"{_SELECT} ORDER BY position"
SELECT_CLAIM = f"{_SELECT} AND call = ?"
SELECT_HOLDERS = f"{_SELECT} AND state <> 'waiting' ORDER BY position"
SELECT_QUEUE = f"{_SELECT} AND state = 'waiting' ORDER BY position LIMIT ?"
SELECT_EXPIRED = f"{_SELECT} AND until_us <= ? ORDER BY position"
SUMMARY = """
SELECT count(*) FILTER (WHERE state = 'waiting' AND position <= ?3),
    min(until_us) FILTER (WHERE state <> 'waiting')
FROM claim WHERE kind = ?1 AND name = ?2
"""
EXTEND_WAITER = """
UPDATE claim SET until_us = ?, bell = ?
WHERE kind = ? AND name = ? AND call = ? AND state = 'waiting'
"""
BLOCKED_UNTIL = """
SELECT min(until_us) FILTER (WHERE state <> 'waiting' AND mode = 'exclusive')
FROM claim WHERE kind = ? AND name = ? GROUP BY name HAVING min(until_us) > ?
"""
POSITION_MAX = 2**63 - 1
SAVE = f"INSERT OR REPLACE INTO claim (kind, name, {_COLUMNS}) VALUES ({_MARKS})"  # noqa: S608
REMOVE = "DELETE FROM claim WHERE kind = ? AND name = ? AND call = ?"
SELECT_RESULT = "SELECT said FROM answer WHERE kind = ? AND name = ? AND call = ? AND until_us > ?"
SAVE_RESULT = """
INSERT INTO answer VALUES (?, ?, ?, ?, ?) ON CONFLICT (kind, name, call) DO UPDATE SET
    said = excluded.said, until_us = max(until_us, excluded.until_us)
"""
NEXT_TOKEN = "UPDATE clock SET token = max(?, token + 1) RETURNING token"  # noqa: S105
LAST_POSITION = "SELECT coalesce(max(position), 0) FROM event"
INSERT_EVENT = """
INSERT INTO event (kind, object, name, at_us, node, actor, data)
VALUES (:kind, :object, :name, :at_us, :node, :actor, :data)
"""


@dataclass(slots=True)
class SqliteLockState:
    """Reads and changes the holders and waiters ("claims") of one lock inside a transaction.

    The methods load only the claims that they need, because a queue may be long.
    """

    db: sqlite3.Connection
    resource: Resource
    now_us: int
    node: str
    to_notify: list[tuple[str, str]] = field(default_factory=list)
    """The waiters to wake after the commit, each as its process's named pipe and its request id."""

    @property
    def _key(self) -> tuple[str, str]:
        return self.resource.kind.value, self.resource.name

    def _select(self, sql: str, *params: object) -> list[SqliteClaim]:
        return [claim_from_row(row) for row in self.db.execute(sql, (*self._key, *params))]

    def claims(self) -> list[SqliteClaim]:
        """Return all holders and waiters, in order of arrival."""
        return self._select(SELECT_CLAIMS)

    def claim(self, call: str) -> SqliteClaim | None:
        """Return the holder or waiter with this request id, or None."""
        return next(iter(self._select(SELECT_CLAIM, call)), None)

    def holders(self) -> list[SqliteClaim]:
        """Return the holders, in order of arrival."""
        return self._select(SELECT_HOLDERS)

    def first_waiters(self, count: int) -> list[SqliteClaim]:
        """Return up to `count` waiters from the head of the queue."""
        return self._select(SELECT_QUEUE, count)

    def summary(self, up_to_position: int = POSITION_MAX) -> tuple[int, int | None]:
        """Return the number of waiters, and the earliest expiry of a holder's lease (or None).

        Waiters whose queue position is greater than `up_to_position` are not counted.
        """
        ((waiters, expiry_us),) = self.db.execute(SUMMARY, (*self._key, up_to_position))
        return waiters, expiry_us

    def blocked_until_us(self) -> int | None:
        """Return when the exclusive holder's lease expires, or None if the lock may need updating.

        The result is None if there is no exclusive holder, or if any holder or waiter has expired.
        Only then does the caller need to remove expired requests and offer the lock to waiters.
        """
        row = self.db.execute(BLOCKED_UNTIL, (*self._key, self.now_us)).fetchone()
        return None if row is None else row[0]

    def extend_waiter(self, call: str, *, ttl_ms: int, pipe_name: str) -> bool:
        """Restart the TTL of a waiter. Return False if this request is not waiting."""
        until_us = self.now_us + ttl_ms * 1_000
        return self.db.execute(EXTEND_WAITER, (until_us, pipe_name, *self._key, call)).rowcount > 0

    def remove_expired(self, *, spare: str | None = None) -> None:
        """Remove holders whose lease expired and waiters whose heartbeats stopped.

        The waiter with the request id `spare` stays, because it is the caller and so is alive.
        """
        for claim in self._select(SELECT_EXPIRED, self.now_us):
            if claim.call == spare and claim.state is ClaimState.WAITING:
                continue
            self.remove(claim)
            if claim.state is ClaimState.WAITING:
                self.emit("lock.gave_up", claim)
                continue
            if claim.state is ClaimState.HELD:
                self.save_result(claim.call, "lost", result_ttl_ms=LOST_RESULT_TTL_MS)
            self.emit("lock.expired", claim, token=claim.token, state=claim.state)

    def enqueue(self, request: LockRequest, *, waiter_ttl_ms: int, pipe_name: str) -> SqliteClaim:
        """Add a request to the end of the queue."""
        ((last,),) = self.db.execute(LAST_POSITION)
        claim = SqliteClaim(
            call=request.id,
            position=last + 1,
            mode=request.mode,
            limit=request.limit,
            state=ClaimState.WAITING,
            since_us=self.now_us,
            until_us=self.now_us + max(1, waiter_ttl_ms) * 1_000,
            owner=replace_surrogates(request.owner),
            context=replace_surrogates(request.context),
            metadata=request.metadata,
            pipe_name=pipe_name,
        )
        self.save(claim)
        return claim

    def serve_queue(self, caller: LockRequest | None = None) -> None:
        """Grant the lock to the waiters at the head of the queue that can have it now.

        `caller` is the request that runs this transaction. If it is one of those waiters, it holds
        the lock immediately. The other waiters are woken and must confirm that they take the lock.
        """
        holders: list[SqliteClaim] | None = None
        while group := self.first_waiters(1):
            (head,) = group
            if head.mode is LockMode.PARTY:
                if self.summary()[0] < head.limit:
                    return
                group = self.first_waiters(head.limit)
            else:
                holders = self.holders() if holders is None else holders
                if not grant_rules.compatible(head, holders):
                    return
                holders.append(head)
            for party_index, claim in enumerate(group):
                claim.party_index = party_index
                self._grant(claim, caller)
                self.save(claim)
            if head.mode is LockMode.EXCLUSIVE:
                return

    def _grant(self, claim: SqliteClaim, caller: LockRequest | None) -> None:
        claim.token = self.next_token()
        claim.since_us = self.now_us
        if caller is not None and claim.call == caller.id:
            claim.state = ClaimState.HELD
            claim.until_us = self.now_us + caller.ttl_ms * 1_000
            self.emit_claim("lock.granted", claim)
        else:
            claim.state = ClaimState.HANDED
            claim_ms = BARRIER_PASS_TTL_MS if claim.mode is LockMode.PARTY else HANDOVER_TTL_MS
            claim.until_us = self.now_us + claim_ms * 1_000
            self.emit_claim("lock.handed", claim)
            self.to_notify.append((claim.pipe_name, claim.call))

    def save(self, claim: SqliteClaim) -> None:
        """Write a holder or waiter to the `claim` table."""
        self.db.execute(SAVE, (*self._key, *_values(claim)))

    def remove(self, claim: SqliteClaim) -> None:
        """Delete a holder or waiter."""
        self.db.execute(REMOVE, (*self._key, claim.call))

    def next_token(self) -> int:
        """Issue a fencing token that is greater than all earlier ones."""
        ((token,),) = self.db.execute(NEXT_TOKEN, (self.now_us,))
        return int(token)

    def stored_result(self, call: str) -> str | None:
        """Return the result that was saved when the request with the id `call` finished.

        Return None if there is no such result or it has expired.
        """
        row = self.db.execute(SELECT_RESULT, (*self._key, call, self.now_us)).fetchone()
        return None if row is None else str(row[0])

    def save_result(self, call: str, result: str, *, result_ttl_ms: int) -> None:
        """Save a finished request's result for `result_ttl_ms`, so that a retry gets the same
        result.
        """
        self.db.execute(
            SAVE_RESULT, (*self._key, call, result, self.now_us + result_ttl_ms * 1_000)
        )

    def emit_claim(self, kind: str, claim: SqliteClaim) -> None:
        """Record an event that carries the full details of a holder or waiter."""
        self.emit(
            kind,
            claim,
            token=claim.token,
            mode=claim.mode,
            limit=claim.limit,
            until=claim.until_us,
            context=claim.context,
            metadata=json.loads(claim.metadata),
        )

    def emit(self, kind: str, claim: SqliteClaim | None = None, **data: object) -> None:
        """Append an event to the `event` table."""
        payload = data if claim is None else {"id": claim.call, "owner": claim.owner, **data}
        object_type, name = self._key
        row = {
            "kind": kind,
            "object": object_type,
            "name": name,
            "at_us": self.now_us,
            "node": self.node,
            "actor": str(payload.get("actor") or ""),
            "data": json.dumps(payload),
        }
        self.db.execute(INSERT_EVENT, row)


def claim_from_row(row: tuple[object, ...]) -> SqliteClaim:
    """Build a holder or waiter from a row of the `claim` table."""
    values = dict(zip(_NAMES, row, strict=True))
    values["mode"], values["state"] = (
        LockMode(str(values["mode"])),
        ClaimState(str(values["state"])),
    )
    return SqliteClaim(**values)  # type: ignore[arg-type]


def replace_surrogates(text: str) -> str:
    """Replace lone surrogates, which SQLite cannot store."""
    return text.encode(errors="replace").decode()
