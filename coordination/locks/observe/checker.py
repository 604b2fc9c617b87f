"""Checks the event history of a resource for violations of mutual exclusion. It does no I/O.

The checker reads the store's events in order and tracks the holders itself, so it can find bugs in
both the stores and the `LockRecord` rows. A request counts as a holder from its `lock.granted`
event until it is released, force-released or its lease expires. A ZooKeeper holder can also vanish
with its session; see `suspected_overlaps`.

If events are missing, the checker reports no violation until it knows the holders again. Only the
rule that fencing tokens must increase is always checked.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any

from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import checked_us, from_us, iso_to_us
from coordination.kernel.violations import Finding
from coordination.locks.core.events import NODE_DELETED, SESSION_BOUND, SESSION_ENDED
from coordination.locks.core.types import LockMode
from coordination.locks.observe.suspected_overlaps import SuspectedOverlap, confirmed_by, undecided

ENDINGS = {"lock.released": "released", "lock.expired": "expired", "lock.forced": "forced"}
IDS_REMEMBERED = 20
EXPIRED_STAYS_US = 600_000_000
"""How long an expired holder must stay in its store. Redis drops it silently after half an hour."""


class LockViolationKind(StrEnum):
    """The kinds of violation that the checker can find in a lock's event history."""

    OVERLAP = "overlap"
    """Two holders with conflicting modes held the resource at the same time."""
    TOKEN_REPEATED = "token_repeated"  # noqa: S105
    """The same token was issued twice."""
    TOKEN_FELL = "token_fell"  # noqa: S105
    """A grant got a lower fencing token than an earlier grant.

    Data that checks tokens could then reject the writes of the rightful lock holder.
    """
    AFTER_LOSS = "after_loss"
    """The store accepted a renewal or release from a holder whose grant had already ended."""
    STRAYED = "changed_aside"
    """A holder in the store differs from its recorded grant, or has none."""


@dataclass(slots=True)
class AuditedHold:
    """A lock holder, as the mutual exclusion checker tracks it.

    `effective` is False if the store has passed the lock to a waiter that has not confirmed it yet.
    Times use the store's clock. The field names are stored as JSON keys.
    """

    id: str
    token: int
    mode: str
    limit: int
    owner: str
    since_us: int
    until_us: int
    effective: bool


_COLUMNS = ("id", "token", "mode", "limit", "owner", "since_us", "until_us", "effective")
_OPTIONAL = ("at_us", "disputed_ids", "vanished_ids")


@dataclass(slots=True, kw_only=True)
class LockAuditCounts:
    """Counts of the lock events, such as grants and releases, that the checker has examined.

    The field names are stored as JSON keys in the check's result (the verdict).
    """

    grants: int = 0
    released: int = 0
    expired: int = 0
    forced: int = 0
    releases_refused: int = 0
    gaps: int = 0
    unreadable: int = 0
    last_grant_us: int = 0


@dataclass(slots=True)
class LockAuditState:
    """What the mutual exclusion checker has learned about one lock from the events so far.

    This includes its holders and latest fencing token. The field names are stored as JSON keys.
    """

    key: str
    version: int = 0
    era: int = 0
    token: int = 0
    """The most recently issued token."""
    floor: int = 0
    """The lock's next fencing token must be greater than this number, normally the latest token.

    After events were lost (`known` is False), this number stays as it is. A lost event may have
    given a waiter a lower token, which shows up only later, when the waiter accepts the lock.
    Raising the number would wrongly report that token as a violation.
    """
    known: bool = True
    """Whether `holds` is known to list every holder of the lock. False after events were lost."""
    found: int = 0
    """The number of violations found so far."""
    holds: dict[str, AuditedHold] = field(default_factory=dict)
    suspected: list[SuspectedOverlap] = field(default_factory=list)
    at_us: int = 0
    """The time of the latest event."""
    disputed_ids: list[str] = field(default_factory=list)
    """The latest holders that were reported as changed or added outside Concord."""
    vanished_ids: list[str] = field(default_factory=list)
    """The latest holders whose ZooKeeper session was presumed to have ended."""
    lost: dict[str, int] = field(default_factory=dict, compare=False)

    def drop(self, *, effective: bool) -> None:
        """Remove the entries of `holds` whose `effective` flag has the given value.

        True removes the actual lock holders. False removes the waiters that the store offered the
        lock to and that have not confirmed it yet.
        """
        values = {id_: each for id_, each in self.holds.items() if each.effective is not effective}
        self.holds = values

    def missing_from(self, stored_ids: Container[str], *, now_us: int) -> list[str]:
        """Return the ids of the holders that the store should still have, but does not."""
        return [
            id_
            for id_, hold in self.holds.items()
            if hold.effective
            and hold.until_us > now_us - EXPIRED_STAYS_US
            and id_ not in stored_ids
            and id_ not in self.disputed_ids
        ]

    def as_json(self) -> dict[str, Any]:
        """Return this lock's audit state as JSON values, without `key` and `version`."""
        return {
            "era": self.era,
            "token": self.token,
            "floor": self.floor,
            "known": self.known,
            "found": self.found,
            "holds": [
                {column: getattr(hold, column) for column in _COLUMNS}
                for hold in self.holds.values()
            ],
            **({"suspected": [asdict(each) for each in self.suspected]} if self.suspected else {}),
            **{name: value for name in _OPTIONAL if (value := getattr(self, name))},
        }

    @classmethod
    def from_json(cls, key: str, version: int, data: Mapping[str, Any]) -> LockAuditState:
        """Rebuild the state from the output of `as_json()`."""
        holds = {each["id"]: AuditedHold(**each) for each in data["holds"]}
        values = {name: data[name] for name in ("era", "token", "floor", "known", "found")}
        values |= {name: data[name] for name in _OPTIONAL if name in data}
        suspected = [SuspectedOverlap(**each) for each in data.get("suspected", ())]
        return cls(key, version, holds=holds, suspected=suspected, **values)


def check_event(state: LockAuditState, event: StoreEvent, counts: LockAuditCounts) -> list[Finding]:
    """Check a lock's next event, update `state` and `counts`, and return any violations.

    An event that was already checked is ignored. The first event may have any version number,
    because older events may have been pruned.
    """
    if event.version <= state.version and event.at_us <= state.at_us:
        return []
    # PostgreSQL starts again at version 1 once a lock's row and record have both been pruned.
    went_back = 1 < event.version <= state.version
    if went_back:
        state.lost["locks"] = 1
    era = event.data.get("era", 0)
    is_first = state.version == 0
    if not is_first and (went_back or event.version > state.version + 1 or era != state.era):
        counts.gaps += 1
        state.known = False
        state.drop(effective=True)
        state.suspected = []
    if is_first and (era or event.version > 1 or event.kind == "lock.resynced"):
        state.known = False  # Earlier events were pruned, or the shard lost them.
    state.version, state.era, state.at_us = event.version, era, max(state.at_us, event.at_us)
    try:
        violations = _confirmed_overlaps(state, event) if state.suspected else []
        violations += _RULES.get(event.kind, _ignore)(state, event, counts)
    except KeyError, TypeError, ValueError, OverflowError:
        counts.unreadable += 1
        state.known = False
        return []
    if state.suspected:
        state.suspected = undecided(state.suspected, state.holds)
    findings = []
    for kind, summary, evidence in violations:
        state.found += 1
        findings.append(
            Finding(
                key=state.key,
                ordinal=state.found,
                kind=kind,
                sentence=summary,
                evidence={"version": event.version, "at": event.at.isoformat(), **evidence},
            )
        )
    return findings


_Violation = tuple[LockViolationKind, str, dict[str, Any]]


def _ignore(
    _state: LockAuditState, _event: StoreEvent, _counts: LockAuditCounts
) -> list[_Violation]:
    return []


def _hold(event: StoreEvent, *, effective: bool) -> AuditedHold:
    data = event.data
    token, limit, owner = (
        int(data["token"]),
        int(data.get("limit", 1)),
        data.get("who", data)["owner"],
    )
    until_us = checked_us(int(data["until"]))
    return AuditedHold(
        data["id"], token, data["mode"], limit, owner, event.at_us, until_us, effective
    )


def _handed(state: LockAuditState, event: StoreEvent, _counts: LockAuditCounts) -> list[_Violation]:
    claim = _hold(event, effective=False)
    # Some stores issue the token only when the handover is confirmed.
    violations = _check_token(state, claim) if claim.token else []
    state.holds[claim.id] = claim
    return violations


def _granted(state: LockAuditState, event: StoreEvent, counts: LockAuditCounts) -> list[_Violation]:
    hold = _hold(event, effective=True)
    claim = state.holds.pop(hold.id, None)
    has_new_token = claim is None or claim.effective or claim.token != hold.token
    violations = _check_token(state, hold) if has_new_token else []
    conflicting = [
        other
        for other in state.holds.values()
        # A lease expires on time, even if the store recorded no event for that.
        if other.until_us > hold.since_us
        and other.effective
        and not _may_overlap(hold, other, state)
    ]
    if conflicting and event.data.get(SESSION_BOUND):
        needed = hold.limit if hold.mode == LockMode.PERMIT else 1
        holder_ids = [each.id for each in conflicting]
        state.suspected.append(SuspectedOverlap(asdict(hold), holder_ids, needed))
    elif conflicting:
        violations.append(_overlap(hold, conflicting[0]))
    if not state.known and hold.mode == LockMode.EXCLUSIVE:
        # An exclusive holder is the only holder, so the state is known again.
        state.known, state.floor = True, state.token
        state.drop(effective=False)
    state.holds[hold.id] = hold
    counts.grants += 1
    counts.last_grant_us = max(counts.last_grant_us, hold.since_us)
    return violations


def _confirmed_overlaps(state: LockAuditState, event: StoreEvent) -> list[_Violation]:
    return [
        _overlap(AuditedHold(**each.grant), state.holds[event.data["id"]])
        for each in confirmed_by(event, state.suspected)
    ]


def _overlap(hold: AuditedHold, other: AuditedHold) -> _Violation:
    summary = (
        f"{hold.owner} acquired the lock (token {hold.token}) at {_time(hold.since_us)} "
        f"while {other.owner} held it (token {other.token})"
    )
    return LockViolationKind.OVERLAP, summary, {"holds": [_interval(other), _interval(hold)]}


def _check_token(state: LockAuditState, hold: AuditedHold) -> list[_Violation]:
    before = state.floor
    state.token = max(state.token, hold.token)
    if state.known:
        state.floor = state.token
    if hold.token > before:
        return []
    evidence = {"holds": [_interval(hold)], "token": hold.token, "last": before}
    if hold.token == before:
        summary = f"token {hold.token} was issued a second time, to {hold.owner}"
        return [(LockViolationKind.TOKEN_REPEATED, summary, evidence)]
    summary = f"{hold.owner} got token {hold.token} after the higher token {before} had been issued"
    return [(LockViolationKind.TOKEN_FELL, summary, evidence)]


def _may_overlap(hold: AuditedHold, other: AuditedHold, state: LockAuditState) -> bool:
    """Return whether the new holder `hold` may share the resource with the holder `other`."""
    modes = {hold.mode, other.mode}
    if LockMode.PARTY in modes:
        return True  # A barrier does not exclude anyone.
    if modes == {LockMode.SHARED}:
        return True
    if modes == {LockMode.PERMIT}:
        active = [
            each
            for each in state.holds.values()
            if each.effective and each.until_us > hold.since_us
        ]
        return len(active) < hold.limit
    return False


def _renewed(
    state: LockAuditState, event: StoreEvent, _counts: LockAuditCounts
) -> list[_Violation]:
    hold = state.holds.get(event.data["id"])
    violations = _check_still_holder(state, event, hold, "renewed")
    if hold is not None:
        hold.until_us = int(event.data["until"])
    return violations


def _grant_ended(
    state: LockAuditState, event: StoreEvent, counts: LockAuditCounts
) -> list[_Violation]:
    how = ENDINGS[event.kind]
    hold = state.holds.pop(event.data["id"], None)
    violations = _check_still_holder(state, event, hold, how) if how == "released" else []
    if hold is not None and hold.effective:
        setattr(counts, how, getattr(counts, how) + 1)
    id_, reason = event.data["id"], event.data.get("reason") if how == "expired" else None
    if reason == SESSION_ENDED and hold is not None:
        state.vanished_ids = [*state.vanished_ids, id_][-IDS_REMEMBERED:]
    elif reason == NODE_DELETED and (hold is not None or id_ in state.vanished_ids):
        state.lost["locks"] = 1
    return violations


def _check_still_holder(
    state: LockAuditState, event: StoreEvent, hold: AuditedHold | None, action: str
) -> list[_Violation]:
    """Report a violation if a client renewed or released a lock that it no longer held."""
    if hold is not None and hold.until_us > event.at_us:
        return _check_same_token(state, event, hold)
    if not state.known and (hold is None or not hold.effective):
        return []  # The request may have acquired the lock during the gap.
    who = f"a former holder (token {event.data.get('token', 0)})" if hold is None else hold.owner
    why = "its grant had ended" if hold is None else f"its lease expired at {_time(hold.until_us)}"
    summary = f"{action} at {_time(event.at_us)} by {who} although {why}"
    evidence = {"holds": [] if hold is None else [_interval(hold)], "id": event.data.get("id")}
    return [(LockViolationKind.AFTER_LOSS, summary, evidence)]


def _check_same_token(
    state: LockAuditState, event: StoreEvent, hold: AuditedHold
) -> list[_Violation]:
    """Report a holder whose token was changed, even if it was held too briefly to be compared."""
    token = event.data.get("token")
    if not token or token == hold.token or not hold.effective or hold.id in state.disputed_ids:
        return []
    state.disputed_ids = [*state.disputed_ids[-IDS_REMEMBERED:], hold.id]
    summary = f"the token of {hold.owner} was changed from {hold.token} to {token} outside Concord"
    return [(LockViolationKind.STRAYED, summary, {"holds": [_interval(hold)], "token": token})]


def _release_rejected(
    _state: LockAuditState, _event: StoreEvent, counts: LockAuditCounts
) -> list[_Violation]:
    counts.releases_refused += 1
    return []


def _resynced(
    state: LockAuditState, event: StoreEvent, _counts: LockAuditCounts
) -> list[_Violation]:
    holds = [_hold_from_snapshot(each) for each in event.data["holders"]]
    if state.known:
        holds = [hold for each in holds if (hold := _as_recorded(state, each))]
        missing = state.missing_from({each.id for each in holds}, now_us=event.at_us)
        if event.data.get(SESSION_BOUND):
            state.vanished_ids = [*state.vanished_ids, *missing][-IDS_REMEMBERED:]
        else:
            holds += [state.holds[id_] for id_ in missing]  # The next comparison reports them.
    state.holds = {each.id: each for each in holds}
    tokens = [each.token for each in holds if each.id not in state.disputed_ids]
    state.token = max([state.token, int(event.data.get("token") or 0), *tokens])
    state.known, state.floor = True, max(state.floor, state.token)
    return []


def _as_recorded(state: LockAuditState, stored: AuditedHold) -> AuditedHold | None:
    """Return what a history without gaps says about a holder in a snapshot.

    Trusting the snapshot would hide an added or changed holder from the next comparison.
    """
    if not stored.effective or stored.id in state.disputed_ids:
        return stored
    recorded = state.holds.get(stored.id)
    return recorded if recorded is None or recorded.effective else stored


def _hold_from_snapshot(data: Mapping[str, Any]) -> AuditedHold:
    return AuditedHold(
        id=data["id"],
        token=data["token"],
        mode=data["mode"],
        limit=data["limit"],
        owner=data["owner"],
        since_us=iso_to_us(data["since"]),
        until_us=iso_to_us(data["until"]),
        effective=data["state"] == "held",
    )


def _interval(hold: AuditedHold) -> dict[str, Any]:
    return {
        "owner": hold.owner,
        "token": hold.token,
        "mode": hold.mode,
        "limit": hold.limit,
        "since": from_us(hold.since_us).isoformat(),
        "until": from_us(hold.until_us).isoformat(),
    }


def _time(us: int) -> str:
    return from_us(us).strftime("%H:%M:%S.%f")


_RULES: dict[str, Callable[[LockAuditState, StoreEvent, LockAuditCounts], list[_Violation]]] = {
    "lock.handed": _handed,
    "lock.granted": _granted,
    "lock.renewed": _renewed,
    "lock.released": _grant_ended,
    "lock.expired": _grant_ended,
    "lock.forced": _grant_ended,
    "lock.release_refused": _release_rejected,
    "lock.resynced": _resynced,
}
