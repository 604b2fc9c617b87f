"""Immutable rows that describe a lock and its history, built from records or feed messages.

Semaphores, elections and barriers use the same rows. Timestamps are milliseconds since the epoch on
the store's clock. The displayed state also depends on the current time, because a lease expires
without an event.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any, Final

from django.utils.translation import gettext as _
from django.utils.translation import pgettext_lazy

from coordination.locks.core.types import ResourceKind
from coordination.locks.observe.record_state import WaiterTimeouts
from coordination.locks.observe.records import REFUSED_COMMIT, LockGrant, LockRefusal
from coordination.security.redaction import redact, redact_text
from coordination.translatable import Text

from ..format import labels
from ..format.timestamps import epoch_ms, epoch_us
from ..limits import ENDING_MS, ENDING_SHARE
from ..lists.filters import FilterGrammar, FilterTerm, TimeSource
from ..lists.globs import matches_any_glob


class LockState(StrEnum):
    """The state that the pages display for a lock."""

    DISPUTED = "disputed"
    """An auditor found a violation that has not been acknowledged."""
    HELD = "held"
    HANDED = "handed"
    """The lock was granted to a waiter, which has not yet confirmed that it received the grant."""
    ENDING = "ending"
    """Held, but the lease is about to expire because the holder is not renewing it."""
    RAN_OUT = "ran_out"
    UNKNOWN = "unknown"
    """The displayed holders and waiters may be wrong, because events were lost since the lock's
    full state was last recorded.
    """
    FREE = "free"


IDLE_RANK: Final = 2
"""The list's last group: the locks without a holder, a waiter or a violation."""
LOCK_STATES: Final = tuple(state.value for state in LockState)
_KINDS: Final[dict[str, Text]] = {
    "lock": pgettext_lazy("kind of lock", "lock"),
    "semaphore": pgettext_lazy("kind of lock", "semaphore"),
    "election": pgettext_lazy("kind of lock", "election"),
    "barrier": pgettext_lazy("kind of lock", "barrier"),
}
LOCK_GRAMMAR: Final = FilterGrammar(
    keys=("state", "name", "owner", "queue", "store", "kind", "window"),
    choices={"state": LOCK_STATES, "kind": tuple(kind.value for kind in ResourceKind)},
    labels={"state": labels.state_labels(labels.LOCK_STATES), "kind": _KINDS},
    aliases={"holder": "owner", "waiters": "queue"},
    counts=("queue",),
    time=TimeSource(column="changed_at", attribute="changed_ms"),
)
_MODES: Final[dict[str, Text]] = {
    "exclusive": pgettext_lazy("lock mode", "exclusive"),
    "shared": pgettext_lazy("lock mode", "shared"),
    "permit": pgettext_lazy("lock mode", "permit"),
    "party": pgettext_lazy("lock mode", "party"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class LockClaimRow:
    """One holder or waiter of a lock."""

    id: str
    mode: str
    limit: int
    state: str
    owner: str
    context: str
    node: str
    metadata: Mapping[str, Any]
    token: int | None
    since_ms: int | None
    until_ms: int | None
    renewed_ms: int | None
    renewals: int
    waited_ms: int | None
    revoked_ms: int | None
    revoke_reason: str
    timeouts: WaiterTimeouts | None

    @classmethod
    def from_record(cls, data: Mapping[str, Any]) -> LockClaimRow:
        """Build the row from one entry of a record's `holders` or `waiters`."""
        return cls(
            id=data.get("id") or "",
            mode=data.get("mode") or "",
            limit=int(data.get("limit") or 1),
            state=data.get("state") or "",
            owner=data.get("owner") or "",
            context=data.get("context") or "",
            node=data.get("node") or "",
            metadata=redact(data.get("metadata") or {}),
            token=None if data.get("token") is None else int(data["token"]),
            since_ms=epoch_ms(data.get("since")),
            until_ms=epoch_ms(data.get("until")),
            renewed_ms=epoch_ms(data.get("renewed_at")),
            renewals=int(data.get("renewals") or 0),
            waited_ms=data.get("waited_ms"),
            revoked_ms=epoch_ms(data.get("revoked_at")),
            revoke_reason=data.get("revoke_reason") or "",
            timeouts=data.get("timeouts"),
        )

    @property
    def mode_label(self) -> Text:
        """The translated name of the mode in which the lock is held or requested, such as
        "shared".
        """
        return _MODES.get(self.mode, self.mode)

    @property
    def lease_ms(self) -> int | None:
        """The length of the lease, measured from its last renewal."""
        start_ms = self.renewed_ms or self.since_ms
        return None if self.until_ms is None or start_ms is None else self.until_ms - start_ms

    def to_json(self) -> dict[str, Any]:
        """Return the row as JSON data.

        The fencing token is sent as a string, because JavaScript would round such a large integer.
        """
        token = None if self.token is None else str(self.token)
        return asdict(self) | {"token": token, "lease_ms": self.lease_ms}


@dataclass(frozen=True, slots=True, kw_only=True)
class LockDisplayRow:
    """One lock as the pages display it. `seq` is its position in the live event feed."""

    key: str
    seq: int
    version: int
    store: str
    kind: str
    name: str
    holders: tuple[LockClaimRow, ...]
    waiters: tuple[LockClaimRow, ...]
    holding: int
    waiting: int
    owner: str
    token: int
    until_ms: int | None
    last_end: str
    changed_us: int
    hold_ms_p95: int | None
    disputed: str
    gap: bool

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> LockDisplayRow:
        """Build the row from a record's columns, with datetimes or ISO 8601 strings."""
        return cls(
            key=row["key"],
            seq=int(row["feed_seq"]),
            version=int(row["version"]),
            store=row["store"],
            kind=row["kind"],
            name=row["name"],
            holders=tuple(LockClaimRow.from_record(each) for each in row["holders"]),
            waiters=tuple(LockClaimRow.from_record(each) for each in row["waiters"]),
            holding=int(row["holding"]),
            waiting=int(row["waiting"]),
            owner=row["owner"],
            token=int(row["token"]),
            until_ms=epoch_ms(row["until"]),
            last_end=row["last_end"],
            changed_us=epoch_us(row["changed_at"]) or 0,
            hold_ms_p95=row["hold_ms_p95"],
            disputed=row["disputed"],
            gap=bool(row["gap"]),
        )

    @property
    def id(self) -> str:
        """The row's unique id within its list."""
        return self.key

    @property
    def fingerprint(self) -> object:
        """A value that changes whenever the displayed row changes.

        `version` is not enough: it stays the same when the lock is found to violate a guarantee.
        """
        return (self.version, self.disputed, self.gap)

    @property
    def sort_key(self) -> tuple[int, int, str, str]:
        """The sort key: locks with an open violation first, free locks last.

        Free locks are sorted by their last use, and the others by most waiters, then by name.
        """
        if self.disputed or self.holding or self.waiting:
            return (0 if self.disputed else 1, -self.waiting, self.name, self.key)
        return (IDLE_RANK, -self.changed_us, "", self.key)

    @property
    def changed_ms(self) -> int:
        """When a holder or waiter last changed, in epoch milliseconds."""
        return self.changed_us // 1000

    @property
    def kind_label(self) -> Text:
        """The translated name of the lock's kind: lock, semaphore, election or barrier."""
        return _KINDS.get(self.kind, self.kind)

    @property
    def tokens(self) -> list[str]:
        """The holders' fencing tokens."""
        return [str(each.token) for each in self.holders if each.token is not None]

    @property
    def lease_ms(self) -> int | None:
        """The total length, in milliseconds, of the lease that expires last among the holders. None
        if unknown.
        """
        leases = (each.lease_ms for each in self.holders if each.until_ms == self.until_ms)
        return max((lease for lease in leases if lease is not None), default=None)

    @property
    def first(self) -> LockClaimRow | None:
        """The first holder, or the first waiter if the lock is free."""
        return next(iter((*self.holders, *self.waiters)), None)

    @property
    def top_token(self) -> int:
        """The highest fencing token among the holders, or the last token issued if the lock is
        free.
        """
        return max((each.token or 0 for each in self.holders), default=self.token)

    @property
    def handed(self) -> bool:
        """Whether the lock was just granted to waiters, and none has yet confirmed receiving it."""
        return bool(self.holders) and all(each.state == "handed" for each in self.holders)

    @property
    def search_text(self) -> str:
        """The text that free-text filter terms are matched against."""
        claims = (*self.holders, *self.waiters)
        return " ".join((self.key, *(f"{c.owner} {c.context}" for c in claims))).casefold()

    @property
    def since_ms(self) -> int | None:
        """When the first holder, who is the oldest, acquired the lock."""
        return self.holders[0].since_ms if self.holders else None

    def held_ms(self, now_ms: int) -> int | None:
        """Return how long the first holder has held the lock, if it is known to be held."""
        if self.gap or self.since_ms is None or (self.until_ms or 0) <= now_ms:
            return None
        return max(0, now_ms - self.since_ms)

    def state_at(self, now_ms: int) -> LockState:
        """Return the state to display at `now_ms`."""
        if self.disputed:
            return LockState.DISPUTED
        if self.gap:
            return LockState.UNKNOWN
        if not self.holding or self.until_ms is None:
            return LockState.RAN_OUT if self.last_end == "expired" else LockState.FREE
        left_ms = self.until_ms - now_ms
        if left_ms <= 0:
            return LockState.RAN_OUT
        if self.handed:
            return LockState.HANDED
        lease_ms = self.lease_ms
        soon_ms = ENDING_MS if lease_ms is None else min(ENDING_MS, lease_ms * ENDING_SHARE)
        return LockState.ENDING if left_ms < soon_ms else LockState.HELD

    def matches_term(self, term: FilterTerm, now_ms: int) -> bool:
        """Return whether the row matches a filter term, ignoring the term's negation."""
        match term.key:
            case "state":
                return self.state_at(now_ms) in term.values
            case "store" | "kind":
                return getattr(self, term.key) in term.values
            case "name":
                return matches_any_glob(self.name, term.values)
            case "owner":
                return any(matches_any_glob(each.owner, term.values) for each in self.holders)
            case "queue":
                return term.accepts(self.waiting)
            case _:
                return any(value.casefold() in self.search_text for value in term.values)

    def to_json(self) -> dict[str, Any]:
        """Return the row as the list page receives it."""
        first = self.first
        return {
            "id": self.key,
            "seq": self.seq,
            "v": self.version,
            "store": self.store,
            "kind": self.kind,
            "kind_note": "" if self.kind == "lock" else self.kind_label,
            "name": self.name,
            "owner": self.owner,
            "owners": summarize_owners(self.holders),
            "since": self.since_ms,
            "holding": self.holding,
            "mode": first.mode if first else "",
            "limit": first.limit if first else None,
            "handed": self.handed,
            "token": str(self.token),
            "tokens": self.tokens,
            "until": self.until_ms,
            "lease": self.lease_ms,
            "waiting": self.waiting,
            "next": self.waiters[0].owner if self.waiters else "",
            "last_end": self.last_end,
            "changed": self.changed_us / 1000,  # fractional, to sort as the server does
            "p95": self.hold_ms_p95,
            "disputed": self.disputed,
            "gap": self.gap,
        }

    def to_detail_json(self) -> dict[str, Any]:
        """Return the row as the detail page receives it."""
        return self.to_json() | {
            "holders": [each.to_json() for each in self.holders],
            "waiters": [each.to_json() for each in self.waiters],
        }


def summarize_owners(claims: Iterable[LockClaimRow]) -> str:
    """Return the first owner and the number of others, such as `billing-1 +3`."""
    names = [each.owner for each in claims]
    return f"{names[0]} +{len(names) - 1}" if len(names) > 1 else "".join(names)


def lock_state_label(state: str, row: LockDisplayRow) -> Text:
    """Return the label of a lock's state, with its number of holders. Mirrored in
    `lock/state.js`.
    """
    label, first = labels.LOCK_STATES[state][0], row.first
    if row.kind == "barrier" and state == "free" and first is not None:
        return _("{waiting} of {limit} arrived").format(waiting=row.waiting, limit=first.limit)
    if state != "held" or first is None:
        return label
    if first.mode == "shared":
        return _("Held, shared ×{holding}").format(holding=row.holding)  # noqa: RUF001 - a count
    if first.mode == "permit":
        return _("Held, {holding} of {limit}").format(holding=row.holding, limit=first.limit)
    return label


@dataclass(frozen=True, slots=True, kw_only=True)
class LockGrantRow:
    """One grant of a lock in the lock's history."""

    token: int
    mode: str
    owner: str
    context: str
    requested_ms: int | None
    granted_ms: int
    until_ms: int
    renewals: int
    ended_ms: int | None
    ended: str
    actor: str
    reason: str
    omitted: int
    """How many grants shortly before this one are not listed."""

    @classmethod
    def from_record(cls, row: LockGrant) -> LockGrantRow:
        """Build the row from a `LockGrant` record."""
        ended_at = row.ended_at
        if ended_at is not None and row.ended == "expired":
            ended_at = min(ended_at, row.until)  # The store notices only at the next request.
        return cls(
            token=row.token,
            mode=row.mode,
            owner=row.owner,
            context=row.context,
            requested_ms=epoch_ms(row.asked_at),
            granted_ms=epoch_ms(row.granted_at) or 0,
            until_ms=epoch_ms(row.until) or 0,
            renewals=row.renewals,
            ended_ms=epoch_ms(ended_at),
            ended=row.ended,
            actor=row.actor,
            reason=redact_text(row.reason),
            omitted=row.omitted,
        )

    def end_at(self, now_ms: int) -> int | None:
        """Return when the grant ended, or None if it is still held.

        A lease past its expiry time counts as ended even if no event says so, because the store
        emits that event only when another caller requests the lock.
        """
        if self.ended_ms is not None:
            return self.ended_ms
        return self.until_ms if self.until_ms <= now_ms else None

    def status_at(self, now_ms: int) -> str:
        """Return `held`, `released`, `expired` or `forced`."""
        if self.ended_ms is not None:
            return self.ended or "released"
        return "expired" if self.until_ms <= now_ms else "held"

    def held_ms(self, now_ms: int) -> int | None:
        """Return how long the grant was held, or has been held so far. None is unknown."""
        if self.ended == "unseen":
            return None
        return max(0, (self.end_at(now_ms) or now_ms) - self.granted_ms)

    @property
    def waited_ms(self) -> int | None:
        """How long the holder waited for the grant."""
        return None if self.requested_ms is None else max(0, self.granted_ms - self.requested_ms)

    def to_json(self) -> dict[str, Any]:
        """Return the row as JSON data.

        The fencing token is sent as a string, because JavaScript would round such a large integer.
        """
        return {
            "token": str(self.token),
            "mode": self.mode,
            "owner": self.owner,
            "granted": self.granted_ms,
            "until": self.until_ms,
            "ended": self.ended_ms,
            "how": self.ended,
            "waited": self.waited_ms,
            "actor": self.actor,
            "reason": self.reason,
            "omitted": self.omitted,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRefusalRow:
    """An operation by a former holder that was rejected because its token was stale."""

    at_ms: int
    what: str
    token: int
    newer: int | None
    owner: str

    @classmethod
    def from_record(cls, row: LockRefusal) -> LockRefusalRow:
        """Build the row from a `LockRefusal` record."""
        return cls(
            at_ms=epoch_ms(row.at) or 0,
            what=row.what,
            token=row.token,
            newer=row.newer,
            owner=row.owner,
        )

    @property
    def verb(self) -> str:
        """The type of the rejected operation: `commit`, `release`, `renewal` or `write`."""
        if self.what.startswith(REFUSED_COMMIT):
            return "commit"
        return {"release": "release", "renewal": "renewal", "renew": "renewal"}.get(
            self.what, "write"
        )

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "at": self.at_ms,
            "what": self.what,
            "verb": self.verb,
            "token": str(self.token),
            "newer": None if self.newer is None else str(self.newer),
            "owner": self.owner,
        }
